"""The render task against a cluster: when it updates the file, and when it keeps the old one."""

from __future__ import annotations

import asyncio
import json
import socket
import threading
from pathlib import Path

import pytest

from coord.agent import addresses
from coord.agent.render import task
from coord.agent.supervisor import NamedTask, Supervisor
from coord.agent.tasks import Report, Task
from coord.cli.agent.config import load
from coord.model.acl import ALL
from coord.model.errors import ConfigError, ConnectionLostError
from coord_client import Acl, connect, digest_id
from coord_client.discovery import Service
from tests.support.rendering import Renderer, wait_until

IDS = "{{ instances('web') | map(attribute='id') | join }}"
VALUE = "{{ get('/value') }}"


@pytest.fixture
def dest(tmp_path):
    """A path that a shell would split and expand."""
    return tmp_path / "my $file.conf"


def instance(client, name, service="web", **fields):
    """An instance whose port depends on its one-letter id."""
    fields.setdefault("address", "127.0.0.1")
    return Service(client, service, id=name, port=ord(name), **fields)


async def test_the_file_is_updated_when_a_znode_that_the_template_reads_changes(client, dest):
    """This includes paths that depend on other znodes, and znodes that do not exist yet."""
    text = (
        "{% set dir = get('/which', '/none') %}"
        "{% for name in children(dir) %}{{ name }}={{ get(dir ~ '/' ~ name) }} {% endfor %}"
    )
    for path, data in {"/a": b"", "/a/x": b"1", "/b": b"", "/b/y": b"2"}.items():
        await client.create(path, data)
    async with Renderer(client, dest, text) as renderer:
        await renderer.wait_said("rendered")
        await client.create("/which", b"/a")
        await renderer.wait_text("x=1 ")
        await client.set("/which", b"/b")
        await renderer.wait_text("y=2 ")
        await client.transaction().set("/b/y", b"3").create("/b/z", b"4").commit()
        await renderer.wait_text("y=3 z=4 ")
        await client.delete("/b/y")
        await renderer.wait_text("z=4 ")
    assert not renderer.said("not_rendered")


async def test_a_private_child_does_not_stop_the_rendering(client, dest):
    text = "{% for name in children('/c') %}{{ get('/c/' ~ name) }}{% endfor %}"
    await client.create("/c/a", b"1", make_parents=True)
    await client.create("/c/key", b"2", acl=[Acl(ALL, "digest", digest_id("ops", "x"))])
    async with Renderer(client, dest, text) as renderer:
        await renderer.wait_text("1")
        await client.set("/c/a", b"3")
        await renderer.wait_text("3")


async def test_a_template_that_lists_all_services_tracks_their_healthy_instances(client, dest):
    text = "{% for s in services() %}{% for i in instances(s) %}{{ s }}.{{ i.id }} {% endfor %}"
    async with Renderer(client, dest, text + "{% endfor %}", coalesce_s=0.02) as renderer:
        async with instance(client, "a"), instance(client, "b", "db") as second:
            await renderer.wait_text("db.b web.a ")
            await second.set_health(False, "down")
            await renderer.wait_text("web.a ")
        await renderer.wait_text("")


async def test_a_service_without_instances_is_reported(client, dest):
    """The service name may be misspelled in the template."""
    async with instance(client, "a"):
        renderer = Renderer(client, dest, IDS + IDS.replace("web", "wbe"))
        await renderer.once()
    assert renderer.said("no_instances") == ["service wbe has no instances under /services"]


@pytest.mark.slow
async def test_a_burst_of_changes_causes_one_reload(client, dest):
    """Coalescing waits for a pause, so the file goes straight to the last value."""
    await client.create("/value", b"start")
    async with Renderer(client, dest, VALUE, coalesce_s=1, reload="true") as renderer:
        await renderer.wait_said("reloaded")
        await asyncio.gather(*(client.set("/value", b"%d" % n) for n in range(20)))
        await renderer.wait_text("19")
        await renderer.wait_said("reloaded", 2)
    assert len(renderer.said("rendered")) == 2


async def test_reloads_respect_the_minimum_interval(client, dest):
    """The first reload is not delayed. A change during the interval is applied when the interval
    ends.
    """
    await client.create("/value", b"a")
    async with Renderer(client, dest, VALUE, reload="true", reload_interval_s=3600) as renderer:
        await renderer.wait_said("reloaded")
        await client.set("/value", b"b")
        await asyncio.sleep(0.2)
        assert (dest.read_text(), len(renderer.said("reloaded"))) == ("a", 1)
    async with Renderer(client, dest, VALUE, reload="true", reload_interval_s=0.2) as renderer:
        await renderer.wait_said("reloaded")
        await client.set("/value", b"c")
        await renderer.wait_said("reloaded", 2)
        assert dest.read_text() == "c"


async def test_constant_changes_do_not_starve_the_file(client, dest):
    """Coalescing has an upper limit."""
    await client.create("/value", b"0")
    async with Renderer(client, dest, VALUE, coalesce_s=0.05) as renderer:
        number = 0
        while len(renderer.said("rendered")) < 2:
            number += 1
            await client.set("/value", b"%d" % number)
    assert dest.read_text() != "0"


@pytest.mark.slow
@pytest.mark.parametrize("check", ["grep good {}", "grep good *.conf"], ids=["before", "in-place"])
async def test_a_failed_check_keeps_the_last_good_file(client, dest, monkeypatch, check):
    """Nothing is reloaded, the check's output is reported, and the next good value is used."""
    monkeypatch.chdir(dest.parent)
    await client.create("/value", b"bad")
    settings = {"check": f"{check} || {{ echo no good; exit 3; }}", "reload": "cat *.conf >> log"}
    with pytest.raises(ConfigError, match="the check command exited with 3: no good"):
        await Renderer(client, dest, VALUE, **settings).once()
    assert not list(dest.parent.iterdir())

    await client.set("/value", b"good1")
    assert await Renderer(client, dest, VALUE, **settings).once() == 0
    await client.set("/value", b"bad")
    async with Renderer(client, dest, VALUE, **settings) as renderer:
        await renderer.wait_said("not_rendered")
    assert dest.read_text() == "good1"
    async with Renderer(client, dest, VALUE, **settings) as renderer:
        await renderer.wait_said("not_rendered")
        await client.set("/value", b"good2")
        await renderer.wait_said("reloaded")
    assert (dest.parent / "log").read_text() == "good1good2"


async def test_the_old_file_is_restored_if_the_check_is_cancelled_or_coord_crashes(client, dest):
    dest.write_text("old")
    async with Renderer(client, dest, "new", check="sleep 100") as renderer:
        await renderer.wait_text("new")
        left_by_crash = {path: path.read_bytes() for path in dest.parent.glob("*.conf*")}
    assert dest.read_text() == "old"

    for path, data in left_by_crash.items():
        path.write_bytes(data)
    with pytest.raises(ConfigError, match=r"did not finish within 0\.01 s"):
        await Renderer(client, dest, "new", check="sleep 100", command_timeout_s=0.01).once()
    assert dest.read_text() == "old"


async def test_a_failed_reload_is_retried_until_it_succeeds_even_after_a_restart(
    client, dest, monkeypatch
):
    monkeypatch.chdir(dest.parent)
    reload = "test -e up || exit 7; echo x >> log"
    assert await Renderer(client, dest, "text", reload=reload).once() == 7
    async with Renderer(client, dest, "text", reload=reload) as renderer:
        assert "exited with 7" in await renderer.wait_said("reload_failed")
        (dest.parent / "up").touch()
        await renderer.wait_said("reloaded")
    assert await Renderer(client, dest, "text", reload=reload).once() == 0
    assert (dest.parent / "log").read_text() == "x\n"


@pytest.mark.parametrize(("data", "text"), [(b"1\0", "1\0"), ("é".encode("utf-16"), "é")])
async def test_a_value_is_utf16_only_if_it_has_a_byte_order_mark(client, dest, data, text):
    await client.create("/value", data)
    assert await Renderer(client, dest, VALUE).once() == 0
    assert dest.read_bytes() == text.encode()


async def test_a_template_error_keeps_the_file_until_the_data_is_fixed(client, dest):
    await client.create("/value", b'{"n": 1}')
    async with Renderer(client, dest, "\n{{ (get('/value') | from_json).n }}") as renderer:
        await renderer.wait_text("\n1")
        await client.set("/value", b"{")
        assert "t.j2, line 2: the value is not JSON" in await renderer.wait_said("not_rendered")
        assert dest.read_text() == "\n1"
        await client.set("/value", b'{"n": 2}')
        await renderer.wait_text("\n2")


async def test_an_outage_keeps_the_file(cluster, dest):
    """A renderer that starts during the outage waits; a single run fails."""
    dest.write_text("old")
    cluster.kill_all()
    async with connect(cluster.hosts, background=True, request_timeout_s=0.2) as client:
        with pytest.raises(ConnectionLostError):
            await Renderer(client, dest, IDS).once()
        async with Renderer(client, dest, "new" + IDS) as renderer:
            await renderer.wait_said("not_rendered")
            assert dest.read_text() == "old"
            cluster.heal()
            await renderer.wait_text("new")


@pytest.mark.slow
@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
async def test_instances_that_are_lost_all_at_once_are_retained_for_a_limited_time(
    cluster, client, dest, is_running
):
    """This holds whether or not the renderer was running at the time of the loss."""
    async with connect(cluster.hosts) as owner:
        for name in "abc":
            await instance(owner, name).start()
        async with Renderer(client, dest, IDS) as renderer:
            await renderer.wait_text("abc")
            if is_running:
                await cluster.expire(client)
                await owner.close()
                await renderer.wait_said("retaining")
                status = renderer.report.hooks.status
                await wait_until(lambda: status().summary.endswith("lost instances of web"))
    await Renderer(client, dest, IDS).once()
    assert dest.read_text() == "abc"

    async with instance(client, "a"), Renderer(client, dest, IDS, retain_s=0.2) as renderer:
        await renderer.wait_said("retaining")
        await renderer.wait_text("a")


async def test_a_damaged_state_file_is_reported_and_ignored(client, dest):
    for junk in ("{", "[1]", '{"selections": [{"service": "a b"}]}'):
        dest.with_name(f".{dest.name}.coord-state").write_text(junk)
        renderer = Renderer(client, dest, "ok" + IDS)
        assert await renderer.once() == 0
        assert renderer.said("state_ignored")


async def test_service_records_cannot_inject_text_into_the_file(client, dest):
    """Records with unsafe text are left out, and a check's output never reaches the template."""
    bad = "x;\n}$(id)"
    async with instance(client, "a") as good:
        await good.set_health(True, bad)
        for name, fields in {"b": {"address": bad}, "c": {"tags": [bad]}, "d;$(id)": {}}.items():
            record = {"address": "127.0.0.1", "port": 1} | fields
            await client.create(f"/services/web/{name}", json.dumps(record).encode())
        await client.create("/services/e;$(id)")
        renderer = Renderer(client, dest, IDS + "{{ services() }}{{ instances('web') }}")
        await renderer.once()
    assert dest.read_text().startswith("a['web']")
    assert "$" not in dest.read_text()
    assert len(renderer.said("ignored")) == 3


async def test_resolved_host_names_are_updated_when_dns_changes(client, dest, monkeypatch):
    """A name that stops resolving keeps its address, also after a restart."""
    zone = {"a.test": ["::1", "127.0.0.2"]}

    def getaddrinfo(host, *_):
        if host not in zone:
            raise socket.gaierror
        return [(0, 0, 0, "", (ip, 0)) for ip in zone[host]]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(addresses, "REFRESH_S", 0.01)
    text = "{{ resolve('a.test') }} {{ resolve('a.test', 6) }} {{ resolve('b.test') }}"
    async with Renderer(client, dest, text) as renderer:
        await renderer.wait_text("127.0.0.2 ::1 None")
        zone["b.test"] = ["127.0.0.3"]
        del zone["a.test"]
        await renderer.wait_text("127.0.0.2 ::1 127.0.0.3")
    zone.clear()
    await Renderer(client, dest, text).once()
    assert dest.read_text() == "127.0.0.2 ::1 127.0.0.3"


async def test_rendering_to_a_symlink_replaces_its_target_and_keeps_the_mode(client, dest):
    real = dest.with_name("real")
    real.touch(0o640)
    dest.symlink_to(real)
    await Renderer(client, dest, "text").once()
    assert (dest.is_symlink(), real.read_text(), real.stat().st_mode & 0o777) == (
        True, "text", 0o640,
    )  # fmt: skip


async def test_cancellation_leaves_nothing_running(cluster, client, dest):
    """The task is cancelled while the template's thread waits for an unreachable cluster."""
    cluster.kill_all()
    before = asyncio.all_tasks()
    async with Renderer(client, dest, IDS):
        await wait_until(lambda: any(t.get_name() == "coord-cache" for t in asyncio.all_tasks()))
    await wait_until(lambda: asyncio.all_tasks() <= before)
    await asyncio.get_running_loop().shutdown_default_executor()
    cluster.heal()
    assert not dest.exists()


async def test_the_first_file_includes_the_instances_that_the_same_agent_registers(
    client, tmp_path, monkeypatch
):
    """A first file without them would take the site down until the next reload."""
    monkeypatch.setattr(task, "OWN_INSTANCES_WAIT_S", 600)
    (tmp_path / "t.j2").write_text(IDS)
    common = 'address = "h", port = 1, drain_time = 0, interval = "0.2s", check_timeout = 600'
    (tmp_path / "agent.toml").write_text(f"""
        render = [{{ template = "t.j2", dest = "out", coalesce = 0 }}]
        register = [
            {{ name = "web", id = "a", address = "h", port = 1, drain_time = 0 }},
            {{ name = "web", id = "b", check_cmd = "true", {common} }},
            {{ name = "web", id = "c", check_cmd = "false", {common} }},
            {{ name = "web", id = "d", root = "/elsewhere", check_cmd = "true", {common} }},
            {{ name = "unread", check_cmd = "sleep 600", {common} }},
        ]""")
    written = []

    def on_event(event):
        if event.name == "rendered":
            written.append((tmp_path / "out").read_text())

    agent = Supervisor(lambda _: Report(on_event))
    agent.apply(client, load(tmp_path / "agent.toml", {}).tasks)
    try:
        await wait_until(lambda: written)
    finally:
        agent.stop()
        await agent.wait_stopped(client)
    assert written == ["ab"]


async def test_a_local_instance_that_never_registers_is_omitted_after_a_timeout(
    client, dest, monkeypatch
):
    """If the renderer waited forever, the other instances would get no requests."""
    monkeypatch.setattr(task, "OWN_INSTANCES_WAIT_S", 0.05)
    async with instance(client, "a"):
        await Renderer(client, dest, IDS, own_instances=(instance(client, "b").instance,)).once()
    assert dest.read_text() == "a"


@pytest.mark.slow
@pytest.mark.parametrize("in_place", [False, True])
@pytest.mark.parametrize("foreign", [None, "mine"], ids=["deleted", "changed"])
async def test_a_file_changed_externally_is_reported_as_failing_until_a_refresh(
    client, dest, foreign, in_place
):
    """Refreshing an intact file does not run the reload command."""
    async with Renderer(client, dest, "ours", reload="true", in_place=in_place) as renderer:
        await renderer.wait_said("reloaded")
        dest.unlink()
        if foreign:
            dest.write_text(foreign)
        await renderer.report.hooks.inspect()
        status = renderer.report.hooks.status()
        assert (status.state, status.ok) == ("failing", False)
        assert renderer.state == "failing", "asking for the status started a repair"
        for _ in range(2):
            renderer.report.hooks.refresh()
            await wait_until(lambda: renderer.state == "current")
            assert (dest.read_text(), len(renderer.said("reloaded"))) == ("ours", 2)


@pytest.mark.slow
@pytest.mark.parametrize("command", ["echo more >> out", "mv out live"])
async def test_the_reload_command_may_change_the_file(client, tmp_path, monkeypatch, command):
    """If that counted as an external change, the task would be "failing" forever."""
    monkeypatch.chdir(tmp_path)
    async with Renderer(client, tmp_path / "out", "ours", reload=command) as renderer:
        await renderer.wait_said("reloaded")
        await renderer.report.hooks.inspect()
        assert renderer.state == "current"
        renderer.dest.write_text("mine")
        await renderer.report.hooks.inspect()
        assert renderer.state == "failing"


@pytest.mark.slow
@pytest.mark.parametrize("is_edited", [False, True])
async def test_a_shared_reload_command_may_change_every_file(
    client, tmp_path, monkeypatch, is_edited
):
    """A reload for one file must neither make the other file's task fail nor hide an
    external edit.
    """
    monkeypatch.chdir(tmp_path)
    wait = "if [ -e second ]; then touch running; while [ -e running ]; do sleep 0.05; done; fi"
    command, running = f"echo more >> first; {wait}", tmp_path / "running"
    async with Renderer(client, tmp_path / "first", "ours", reload=command) as first:
        await first.wait_said("reloaded")
        if is_edited:
            first.dest.write_text("mine")
        async with Renderer(client, tmp_path / "second", "ours", reload=command) as second:
            await wait_until(running.exists)
            if inspection := first.report.hooks.inspect():
                await inspection
            assert is_edited or first.state == "current"
            running.unlink()
            await second.wait_said("reloaded")
        await first.report.hooks.inspect()
        assert first.state == ("failing" if is_edited else "current")


@pytest.mark.slow
async def test_a_hung_mount_does_not_block_the_status(client, dest, monkeypatch):
    """A blocking stat() would stall the event loop, which also renews virtual IP addresses."""
    tasks = Supervisor(lambda _: Report(lambda _: None))
    settings = task.RenderSettings(template="t.j2", text="ours", dest=dest)
    tasks.apply(client, [NamedTask("render out", Task(task.run, settings, frozenset()))])
    recovered, blocked, real_stat = threading.Event(), [], Path.stat

    def stat(path, **options):
        if path == dest:
            assert threading.current_thread() is not threading.main_thread()
            blocked.append(path)
            recovered.wait()
        return real_stat(path, **options)

    try:
        await wait_until(lambda: tasks.tasks[0].status.state == "current")
        dest.unlink()
        monkeypatch.setattr(Path, "stat", stat)
        await asyncio.gather(tasks.wait_inspected(), tasks.wait_inspected())
        assert tasks.tasks[0].status.ok
        recovered.set()
        await wait_until(lambda: not tasks.tasks[0].status.ok)
        assert len(blocked) == 1
    finally:
        monkeypatch.setattr(Path, "stat", real_stat)
        recovered.set()
        tasks.stop()
        await tasks.wait_stopped(client)
