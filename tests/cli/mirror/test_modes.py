"""The permissions of the files that ``coord mirror pull`` and ``coord render`` create."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest
from click.testing import CliRunner

from coord.cli.common import exits
from coord.cli.mirror.directory import Options
from coord.cli.mirror.transfer import Pull
from coord.cli.root import root
from coord.model.acl import ALL, OPEN, Acl
from coord.model.errors import OperationTimeoutError
from coord_client import Client, TreeCache, connect, sync
from tests.cli.mirror.running import once, write
from tests.support.client.helpers import until

OWN = [Acl(ALL, "auth", "")]


@pytest.fixture(autouse=True)
def ann(coord_cluster, tmp_path, monkeypatch):
    """The owner of a protected folder, which holds a secret and a public value."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COORD_HOSTS", coord_cluster.hosts)
    monkeypatch.setenv("COORD_AUTH", "digest:ann:pw")
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path / "state"))
    Path("out").mkdir()
    umask = os.umask(0o002)
    with sync.connect(coord_cluster.hosts, auth=[("digest", "ann:pw")]) as client:
        client.create("/m", acl=OWN)
        client.create("/m/key", b"secret")
        client.create("/m/site", b"public", acl=OPEN)
        yield client
    os.umask(umask)


def modes():
    return {it.name: it.stat().st_mode & 0o777 for it in Path("out").iterdir()}


def render(text, *flags, code=0):
    Path("t.j2").write_text(text)
    arguments = ["render", "t.j2", "out/conf", "--once", *flags]
    result = CliRunner().invoke(root, arguments, catch_exceptions=False)
    assert result.exit_code == code, result.output


@pytest.mark.parametrize(
    ("flags", "key", "site"),
    [("", 0o600, 0o664), ("--in-place", 0o600, 0o664), ("--mode 640", 0o640, 0o640)],
)
def test_pull_makes_only_the_file_of_a_protected_value_private(flags, key, site):
    once(f"pull /m out {flags}")
    assert modes() == {"key": key, "site": site}


def test_pull_keeps_the_mode_of_an_existing_file_and_gives_it_to_the_backup(ann):
    write("out", {"site": b"old"})
    Path("out/site").chmod(0o640)
    ann.set_acl("/m/site", OWN)
    once("pull /m out")
    ann.set("/m/key", b"rotated")

    once("pull /m out --backup")

    assert modes() == {"key": 0o600, "key.bak": 0o600, "site": 0o640}


@pytest.mark.parametrize(
    ("text", "flags", "mode"),
    [
        ("{{ get('/m/site') }} {{ get('/m/key') }}", [], 0o600),
        ("{% for it in children('/m') %}{{ get('/m/' ~ it) }}{% endfor %}", [], 0o600),
        ("{{ get('/m/key') }}", ["--in-place", "--check", "true"], 0o600),
        ("{{ get('/m/key') }}", ["--mode", "640"], 0o640),
        ("{{ get('/m/site') }}", [], 0o644),
        ("{% if 'new' in children('/m') %}{{ get('/m/new') }}{% endif %}.", [], 0o600),
        ("{{ get('/m/site/none', '') }} {{ get('/none/a/b', '') }}", [], 0o644),
        ("{{ get('/m/none', '') }}", [], 0o600),
        ("{{ children('/m/site') }}", [], 0o644),
        ("{{ get('/none', '') }} {{ get('/m/none/a/b', '') }}", [], 0o600),
    ],
)
def test_render_makes_a_new_file_with_a_protected_value_private(text, flags, mode):
    render(text, *flags)
    assert modes() == {"conf": mode}


@pytest.mark.parametrize(("chroot", "mode"), [("/m/none", 0o600), ("/none", 0o644)])
def test_the_ancestor_of_an_absent_znode_can_be_above_the_chroot(coord_cluster, chroot, mode):
    render("{{ get('/key', '') }}", "--hosts", coord_cluster.hosts + chroot)
    assert modes() == {"conf": mode}


@pytest.mark.parametrize(
    ("owner", "umask", "mode"),
    [("{}:{}", 0o022, 0o640), (":{1}", 0o022, 0o640), ("{}", 0o022, 0o600), (":{1}", 0o077, 0o600)],
)
def test_a_group_that_the_owner_option_names_may_read_a_protected_value(owner, umask, mode):
    os.umask(umask)
    owner = owner.format(os.getuid(), os.getgid())
    once(f"pull /m out --exclude site --owner {owner}")
    render("{{ get('/m/key') }}", "--owner", owner)
    assert modes() == {"key": mode, "conf": mode}


def test_the_writers_own_group_cannot_read_a_file_that_is_meant_for_another(monkeypatch):
    seen, fchown = set(), os.fchown

    def record(fd, *ids):
        seen.add(os.fstat(fd).st_mode & 0o777)
        fchown(fd, *ids)

    monkeypatch.setattr(os, "fchown", record)
    once(f"pull /m out --owner :{os.getgid()}")
    assert (seen, modes()) == ({0o600}, {"key": 0o640, "site": 0o664})


def test_protected_service_instances_do_not_make_a_rendered_file_private(ann):
    ann.create("/services", acl=OWN)
    with ann.service("web", id="a", address="127.0.0.1", port=80):
        render("{{ instances('web', unhealthy=True) | map(attribute='id') | join }}")
    assert (Path("out/conf").read_text(), modes()["conf"]) == ("a", 0o644)


def test_render_keeps_the_mode_of_an_existing_file():
    render("{{ get('/m/site') }}")
    render("{{ get('/m/key') }}")
    assert (Path("out/conf").read_text(), modes()) == ("secret", {"conf": 0o644})


def test_no_temporary_file_of_a_secret_is_readable_by_others(monkeypatch):
    seen, renamed = set(), os.replace

    def replace(source, target, *, src_dir_fd=None, **more):
        if ".coord-tmp-" in str(source):
            seen.add(os.stat(source, dir_fd=src_dir_fd).st_mode & 0o777)
        renamed(source, target, src_dir_fd=src_dir_fd, **more)

    monkeypatch.setattr(os, "replace", replace)
    once("pull /m out --exclude site")
    render("{{ get('/m/key') }}", "--check", "test -s {}")
    render("x{{ get('/m/key') }}", "--check", "true", "--backup")
    assert seen == {0o600}


def test_a_public_value_that_changes_while_its_acl_is_read_keeps_the_usual_mode(ann, monkeypatch):
    ann.set_acl("/m/site", OPEN)
    get_acl = Client.get_acl

    async def set_then_get_acl(client, path):
        await client.set(path, b"newer")
        return await get_acl(client, path)

    monkeypatch.setattr(Client, "get_acl", set_then_get_acl)
    once("pull /m out")
    render("{{ get('/m/site') }}")
    assert modes() == {"key": 0o600, "site": 0o664, "conf": 0o644}


def test_no_file_is_created_while_the_cluster_does_not_answer_for_its_acl(monkeypatch):
    async def time_out(_client, _path):
        raise OperationTimeoutError("no reply", definite=True)

    monkeypatch.setattr(Client, "get_acl", time_out)
    once("pull /m out", code=exits.UNAVAILABLE)
    render("{{ get('/m/key') }}", code=exits.UNAVAILABLE)
    assert not modes()


def test_pull_repairs_files_during_an_outage_with_their_former_readers(coord_cluster):
    async def copy(pull):
        return [step async for step in pull.apply((await pull.prepare()).steps)]

    async def repair():
        async with (
            connect(coord_cluster.hosts, auth=[("digest", "ann:pw")]) as client,
            TreeCache(client, "/m") as cache,
        ):
            pull = Pull(client, cache, Path("out"), Options())
            assert not await copy(pull)
            await asyncio.to_thread(coord_cluster.kill_all)
            await until(lambda: cache.is_stale)
            for name in ("key", "site"):
                Path("out", name).unlink()
            try:
                await copy(pull)
            finally:
                await asyncio.to_thread(coord_cluster.heal)

    once("pull /m out")
    asyncio.run(repair())
    assert modes() == {"key": 0o600, "site": 0o664}
