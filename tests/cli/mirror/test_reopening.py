"""``coord mirror push`` creates no znode more open than it was when it was deleted."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from coord.cli.mirror.directory import Options
from coord.cli.mirror.transfer import Push
from coord.model import requests as rq
from coord.model.acl import ALL, Acl
from coord.model.errors import NoNodeError
from coord_client import TreeCache, connect, sync
from tests.cli.mirror.running import once, write

OWN = [Acl(ALL, "auth", "")]
ANN = [("digest", "ann:pw")]


@pytest.fixture(autouse=True)
def ann(coord_cluster, tmp_path, monkeypatch):
    """The owner of a secret in an open folder."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COORD_HOSTS", coord_cluster.hosts)
    monkeypatch.setenv("COORD_AUTH", "digest:ann:pw")
    write("in", {"key": b"secret", "site": b"public"})
    with sync.connect(coord_cluster.hosts, auth=ANN) as client:
        client.create("/m")
        client.create("/m/key", b"secret", acl=OWN)
        yield client


@pytest.mark.parametrize("login", ["digest:ann:pw", "digest:bob:pw"])
def test_a_deleted_secret_is_skipped_until_its_znode_exists(ann, monkeypatch, login):
    """Bob may not read the last ACL."""
    ann.delete("/m/key")
    with monkeypatch.context() as patch:
        patch.setenv("COORD_AUTH", login)
        said = once("push in /m", code=1).stderr
    assert "skipping key: /m/key would be more open" in said
    assert ann.children("/m") == ["site"]

    ann.create("/m/key", acl=OWN)
    once("push in /m")
    assert ann.get("/m/key").data == b"secret"


@pytest.mark.parametrize(
    ("path", "chroot", "named"),
    [
        ("/m", "", "skipping vault: /m/vault would"),
        ("/", "/m", "skipping vault: /vault would"),
        ("/m/vault/a/b", "", "skipping in: /m/vault would"),
        ("/", "/m/vault/a", "skipping in: /m/vault (above the chroot) would"),
    ],
)
def test_nothing_is_created_in_a_deleted_protected_folder(ann, coord_cluster, path, chroot, named):
    write("in", {"vault/new": b"secret"})
    ann.create("/m/vault", acl=OWN)
    ann.delete("/m/vault")
    said = once(f"push in {path} --hosts {coord_cluster.hosts}{chroot}", code=1).stderr
    assert (named in said, said.count("skipping")) == (True, 1)
    assert not ann.exists("/m/vault")


def test_a_deleted_znode_that_inherits_as_strict_an_acl_is_created(ann):
    once("push in /m")
    ann.delete("/m/site")
    once("push in /m")
    ann.set_acl("/m", OWN)
    ann.delete("/m/key")
    once("push in /m")
    assert ann.children("/m") == ["key", "site"]


@pytest.mark.slow
async def test_a_running_push_outlasts_the_history_and_resumes_by_itself(
    coord_cluster, monkeypatch
):
    async with connect(coord_cluster.hosts, auth=ANN) as client, TreeCache(client, "/m") as cache:
        push = Push(client, cache, Path("in"), Options(), print, inherit=False, hosts="")
        await push.prepare()
        await client.delete("/m/key")
        await cache.wait_for()
        write("in", {"site": b"new"})
        await push.wait_changed()
        submit = client.submit

        def without_history(request, *more, **named):
            if isinstance(request, rq.Admin):
                raise NoNodeError("no retained history")
            return submit(request, *more, **named)

        monkeypatch.setattr(client, "submit", without_history)
        for _ in range(2):
            assert [it.name for it in (await push.prepare()).steps] == ["/site"]

        await client.create("/m/key", acl=OWN)
        await asyncio.wait_for(push.wait_changed(), 60)
        assert [it.name for it in (await push.prepare()).steps] == ["/key", "/site"]
