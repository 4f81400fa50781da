"""Files that share a reload command, and changes that arrive during a reload."""

from __future__ import annotations

import asyncio
import contextlib
import urllib.request
from pathlib import Path

import pytest

from coord.agent.render.interval import ReloadInterval
from coord.agent.render.task import RenderSettings
from tests.support.cluster.processes import free_port
from tests.support.rendering import Renderer, wait_until

RELOAD = "echo $(cat a b) >> loaded; while test -e busy; do sleep 0.01; done; test ! -e broken"
"""Records what the program has read. The files ``busy`` and ``broken`` delay it and fail it."""
HAPROXY = """
frontend web
    mode http
    timeout client 9s
    bind 127.0.0.1:PORT
{% for n in range(3000) %}
    acl slows_the_reload path_reg ^/{{ n }}(a|b)+$
{% endfor %}
    http-request return content-type text/plain lf-string "{{ get('/a') }} %[str(key),map(b)]"
"""
NGINX = """
daemon off; pid pid; events {}
http {
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    include b;
    server { listen 127.0.0.1:PORT; return 200 "{{ get('/a') }} $v{{ get('/a') }}"; }
}
"""


@pytest.fixture(autouse=True)
async def _start(client, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    await client.transaction().create("/a", b"0").create("/b", b"0").commit()


def renderer(client, name, text=None, **settings):
    """A renderer of the file ``name``, by default with the value of the znode of that name."""
    settings = {"reload": RELOAD, "coalesce_s": 0.1} | settings
    return Renderer(client, Path(name), text or f"{{{{ get('/{name}') }}}}", **settings)


async def change(client, a, b):
    """Set both znodes at once."""
    await client.transaction().set("/a", b"%d" % a).set("/b", b"%d" % b).commit()


def loaded():
    """What each reload has read."""
    return Path("loaded").read_text().splitlines() if Path("loaded").exists() else []


async def wait_current(text, *renderers):
    """Wait until the program has read ``text`` and the renderers have nothing left to do."""
    await wait_until(lambda: text in loaded() and all(it.state == "current" for it in renderers))


async def test_files_are_written_together_and_reloaded_once(client):
    """With one reload for each file, HAProxy would ignore the second reload."""
    async with renderer(client, "a") as a, renderer(client, "b") as b:
        await wait_current("00", a, b)
        await change(client, 1, 1)
        await wait_current("11", a, b)
    assert loaded() == ["00", "11"]
    assert (a.said("reloaded"), b.said("reloaded")) == (["reloaded a"] * 2, ["reloaded b"] * 2)


async def test_a_change_during_a_reload_triggers_another_reload(client):
    async with renderer(client, "a") as a, renderer(client, "b") as b:
        await wait_current("00", a, b)
        Path("busy").touch()
        await client.set("/a", b"1")
        await wait_until(lambda: "10" in loaded())
        assert a.state == "updating"
        await change(client, 2, 2)
        await wait_until(lambda: b.state == "updating")
        Path("busy").unlink()
        await wait_current("22", a, b)
    assert loaded() == ["00", "10", "22"]


async def test_the_longest_reload_interval_applies_to_all_files_and_after_a_restart(client):
    """The program may still be busy with a reload that another file or process triggered."""
    async with renderer(client, "a", reload_interval_s=3600) as a, renderer(client, "b") as b:
        await b.wait_said("reloaded")
        await client.set("/b", b"1")
        await asyncio.sleep(0.3)
        assert (b.state, loaded()) == ("updating", ["00"])
        a.task.cancel()
    async with renderer(client, "b", reload_interval_s=3600) as b:
        await asyncio.sleep(0.3)
        assert (b.state, loaded()) == ("waiting", ["00"])


async def test_the_reload_interval_is_enforced_without_a_state_directory(monkeypatch):
    """A container's home directory may be read-only."""
    monkeypatch.setenv("STATE_DIRECTORY", "/dev/null/state")
    interval = ReloadInterval("reload")
    async with interval.turn(3600):
        pass
    assert interval.left_s(3600)


@pytest.mark.slow
@pytest.mark.parametrize("check", ["grep -v 9 {}", "grep -v 9 b"], ids=["before", "in-place"])
async def test_a_file_that_fails_its_check_is_not_loaded_and_does_not_block_others(client, check):
    """A reload for one file must not read another file that is in place only to be checked."""
    async with renderer(client, "a") as a, renderer(client, "b", check=check) as b:
        await wait_current("00", a, b)
        await change(client, 1, 9)
        await wait_current("10", a)
        assert (b.state, a.said("not_rendered")) == ("failing", [])
        await client.set("/b", b"2")
        await wait_current("12", a, b)
    assert loaded() == ["00", "10", "12"]


async def test_files_that_are_valid_only_together_are_accepted(client):
    """An example is an upstream and the file that refers to it. If each were checked against the
    old version of the other, both would fail forever.
    """
    a, b = (renderer(client, name, check="cmp a b") for name in "ab")
    async with a, b:
        await wait_current("00", a, b)
        await client.set("/a", b"1")
        await a.wait_said("not_rendered")
        await client.set("/b", b"1")
        await wait_current("11", a, b)
    assert loaded() == ["00", "11"]


async def test_a_failed_reload_fails_all_files_and_is_retried_once_after_a_restart(client):
    Path("broken").touch()
    async with renderer(client, "a") as a, renderer(client, "b") as b:
        await b.wait_said("reload_failed")
        assert (a.state, b.state) == ("failing", "failing")
    Path("broken").unlink()
    Path("loaded").unlink()
    async with renderer(client, "a") as a, renderer(client, "b") as b:
        await wait_current("00", a, b)
    assert loaded() == ["00"]


@pytest.mark.parametrize("removed", [0, 1])
async def test_cancelling_one_task_during_a_shared_reload_does_not_block_the_other(client, removed):
    """The cancelled task may be the one that runs the command for both files."""
    Path("busy").touch()
    async with renderer(client, "a") as a, renderer(client, "b") as b:
        await wait_until(loaded)
        (a, b)[removed].task.cancel()
        Path("busy").unlink()
        await (b, a)[removed].wait_said("reloaded")


async def test_a_file_shares_reloads_after_its_reload_command_is_changed_to_match(client):
    """SIGHUP changes the command without restarting the task."""
    async with renderer(client, "a") as a, renderer(client, "b", reload="touch other") as b:
        await asyncio.gather(a.wait_said("reloaded"), b.wait_said("reloaded"))
        assert b.report.hooks.reload(RenderSettings(**b.settings | {"reload": RELOAD}))
        await wait_until(lambda: b.state == "current")
        for name in "loaded", "other":
            Path(name).unlink()
        await change(client, 1, 1)
        await wait_current("11", a, b)
    assert (loaded(), Path("other").exists()) == (["11"], False)


async def test_a_task_that_waits_for_a_shared_reload_adopts_a_new_template(client):
    """Otherwise SIGHUP would be reported as applied, but the file would keep its old template until
    the next change.
    """
    async with renderer(client, "a") as a, renderer(client, "b", coalesce_s=0) as b:
        await wait_current("00", a, b)
        Path("busy").touch()
        await client.set("/a", b"1")
        await wait_until(lambda: "10" in loaded())
        await client.set("/b", b"1")
        await wait_until(lambda: b.state == "updating")
        await client.sync()  # The task of b gets to run meanwhile.
        assert b.report.hooks.reload(RenderSettings(**b.settings | {"text": "new"}))
        Path("busy").unlink()
        await wait_current("1new", a, b)


@pytest.mark.integration
@pytest.mark.parametrize(
    "tool", [pytest.param(tool, marks=pytest.mark.needs(tool)) for tool in ("haproxy", "nginx")]
)
async def test_haproxy_and_nginx_load_the_latest_version_of_both_files(client, tool):
    """Their reload commands return before the reload is done. The two nginx files are valid only
    together.
    """
    nginx, port = "nginx -p . -e error.log -c a", free_port()
    texts, start, checks, reload = {
        "haproxy": (
            (HAPROXY, "key {{ get('/b') }}\n"),
            "haproxy -W -f a -p pid",
            (None, None),
            "kill -USR2 $(cat pid)",
        ),
        "nginx": (
            (NGINX, "map $host $v{{ get('/b') }} { default {{ get('/b') }}; }"),
            nginx,
            (f"{nginx} -t",) * 2,
            f"{nginx} -s reload",
        ),
    }[tool]
    files = {name: text.replace("PORT", str(port)) for name, text in zip("ab", texts, strict=True)}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def served():
        with contextlib.suppress(OSError), opener.open(f"http://127.0.0.1:{port}") as reply:
            return reply.read().decode()

    for name, text in files.items():
        await renderer(client, name, text, reload=None).once()
    async with contextlib.AsyncExitStack() as stack:
        program = await asyncio.create_subprocess_exec(*start.split())
        stack.push_async_callback(program.wait)
        stack.callback(program.terminate)
        await wait_until(lambda: served() == "0 0")
        for (name, text), check in zip(files.items(), checks, strict=True):
            settings = {"check": check, "reload": reload, "reload_interval_s": 2}
            await stack.enter_async_context(renderer(client, name, text, **settings))
        for number, pause_s in (1, 0.02), (2, 0.3):
            await client.set("/b", b"%d" % number)
            await asyncio.sleep(pause_s)
            await client.set("/a", b"%d" % number)
            await wait_until(lambda n=number: served() == f"{n} {n}")
