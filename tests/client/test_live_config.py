"""LiveConfig and Client.update, against in-process servers."""

from __future__ import annotations

import asyncio
import sys
from dataclasses import dataclass

import pytest

from coord.model.acl import ADMIN
from coord.model.errors import NoAuthError
from coord_client import OPEN, READ_ONLY, Acl, DecodeError, LiveConfig, connect, errors, sync
from coord_client.caches import config as config_module
from tests.support.polling import until


@dataclass(frozen=True)
class Limits:
    rate: int


@pytest.fixture
async def client(coord_cluster):
    """A connected client."""
    async with connect(coord_cluster.hosts) as client:
        yield client


async def test_last_good_value_is_kept(client, tmp_path):
    """Bad syntax and a wrong field are reported as errors and do not change the saved file."""
    file = tmp_path / "new" / "limits"
    config = LiveConfig(client, "/c", convert=lambda d: Limits(**d), default=Limits(0), file=file)
    seen, failures = [], []
    config.on_change(seen.append)
    config.on_error(failures.append)
    async with config:
        values = config.changes()
        assert (await anext(values), config.source) == (Limits(0), "default")
        stat = await client.put("/c", b'{"rate": 1}')
        assert await anext(values) == Limits(1)
        await client.put("/c", b"{")
        await client.put("/c", b'{"rat": 2}')
        assert await config.wait_for() == Limits(1)
        assert (config.revision, config.error) == (stat.mzxid, failures[-1])
    assert [type(each) for each in failures] == [DecodeError, DecodeError]
    assert seen == [Limits(1)]
    assert [each async for each in values] == []
    assert file.read_bytes() == b'{"rate": 1}'
    assert sys.platform == "win32" or file.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("how", ["deleted", "created empty"])
async def test_an_absent_znode_returns_the_value_to_the_default(client, tmp_path, how):
    """Running and new processes agree, also one that was stopped and has a saved file."""
    file, stale, seen = tmp_path / "running", tmp_path / "stopped", []
    stale.write_bytes(b"1")
    await client.put("/c", b"1")
    async with (
        LiveConfig(client, "/c", default=0, file=file) as running,
        LiveConfig(client, "/c") as without_default,
    ):
        running.on_change(seen.append)
        await until(file.exists)
        removal = client.transaction().delete("/c")
        await (removal if how == "deleted" else removal.create("/c")).commit()
        async with (
            LiveConfig(client, "/c", default=0) as new,
            LiveConfig(client, "/c", default=0, file=stale) as restarted,
        ):
            for each in (running, new, restarted):
                await each.wait_for()
                assert (each.require(), each.source, each.revision) == (0, "default", 0)
        assert await without_default.wait_for() == 1
        await until(lambda: not file.exists() and not stale.exists())
        await client.put("/c", b"1")
        assert await running.wait_for() == 1
    assert (seen, file.read_bytes()) == ([0, 1], b"1")


@pytest.mark.parametrize(("decode", "data"), [("json", b'{"a": 1}'), ("toml", b"a = 1")])
async def test_a_znode_overwritten_with_nothing_is_a_bad_value(client, tmp_path, decode, data):
    """A failed `generate | coord set /c -` must not reset every process to its default."""
    file = tmp_path / "saved"
    await client.put("/c", data)
    async with LiveConfig(client, "/c", decode, default={}, file=file) as running:
        await running.wait_loaded()
        await client.put("/c", b"")
        assert await running.wait_for() == {"a": 1}
        assert isinstance(running.error, DecodeError)
    async with (
        LiveConfig(client, "/c", decode, default={}, file=file) as restarted,
        LiveConfig(client, "/c", decode, default={}) as new,
    ):
        assert (await restarted.wait_for(), restarted.source) == ({"a": 1}, "file")
        await new.wait_for()
        assert not new.is_loaded
    assert file.read_bytes() == data


async def test_the_file_of_an_absent_znode_is_renamed_and_no_copy_is_lost(client, tmp_path, caplog):
    """A start with a mistyped path must not delete the file. Equal contents share one copy."""
    file = tmp_path / "limits"
    for data in (b"1", None, b"2", b"1", b"3"):
        if data is not None:
            file.write_bytes(data)
        async with LiveConfig(client, "/typo", default=0, file=file) as config:
            assert await config.wait_for() == 0
    copies = {each.name: each.read_bytes() for each in tmp_path.iterdir()}
    assert copies == {"limits.old": b"1", "limits.old.2": b"2", "limits.old.3": b"3"}
    assert f"renamed to {file.resolve()}.old.3" in caplog.text


async def test_an_unreadable_znode_does_not_count_as_absent(client):
    await client.put("/c", b"1")
    async with LiveConfig(client, "/c", default=0) as config:
        await client.set_acl("/c", [Acl(ADMIN, "world", "anyone")])
        with pytest.raises(NoAuthError):
            await config.wait_for()
        assert (config.require(), config.source) == (1, "cluster")


def test_an_empty_znode_is_a_value_only_if_it_decodes(coord_cluster):
    with sync.connect(coord_cluster.hosts) as client:
        client.create("/c")
        with (
            client.live_config("/c", int, default=7) as number,
            client.live_config("/c", bytes.decode, default="none") as text,
        ):
            assert (number.wait_loaded(), text.wait_loaded()) == (7, "")
            client.put("/c", b"1")
            client.put("/c", b"")
            assert (number.require(), text.require()) == (1, "")


async def test_use_of_the_default_and_recovery_from_a_bad_value_are_logged(client, caplog):
    caplog.set_level("INFO", "coord_client")
    async with LiveConfig(client, "/c", default={}) as config:
        await config.wait_for()
        for data in (b"1", b"2", b"rate = 1", b"['a']", b"2"):
            await client.put("/c", data)
            await config.wait_for()
    default, created, toml, other, corrected = (
        each for each in caplog.messages if each.startswith("configuration /c")
    )
    assert "uses its default: znode /c does not exist" in default
    assert "now has a good value" in created
    assert 'pass decode="toml"' in toml
    assert "toml" not in other
    assert corrected.endswith(f"now has a good value, of revision {config.revision}")


async def test_unreadable_new_znode_is_reported_and_loads_once_its_acl_is_fixed(
    client, monkeypatch
):
    """No watch event reports such a znode, so the live config has to poll for it."""
    monkeypatch.setattr(config_module, "_RECHECK_S", 0.01)
    async with LiveConfig(client, "/c", default=0) as config:
        await config.wait_loaded()
        await client.create("/c", b"1", acl=[Acl(ADMIN, "world", "anyone")])
        await until(lambda: not config.is_loaded)
        assert isinstance(config.error, errors.NoAuthError)
        await client.set_acl("/c", OPEN)
        assert await config.wait_loaded() == 1


async def test_json_and_toml_are_decoded_from_utf8_and_utf16(client):
    """Values may come from files that were saved on Windows. An empty value is rejected."""
    for decode, text in (("json", '{"a": "é"}\r\n'), ("toml", 'a = "é"\r\n')):
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            await client.put("/c", text.encode(encoding))
            async with LiveConfig(client, "/c", decode) as config:
                assert config.value == {"a": "é"}
                await client.put("/c", b"")
                assert await config.wait_for() == {"a": "é"}


@pytest.mark.slow
async def test_start_without_a_value_fails_and_can_be_retried(client):
    config = LiveConfig(client, "/c", int)
    with pytest.raises(errors.NoNodeError, match="pass default="):
        await config.start(1)
    await client.put("/c", b"x")
    with pytest.raises(DecodeError, match="/c at revision"):
        await config.start()
    await client.put("/c", b"3")
    async with config:
        assert (config.value, config.error) == (3, None)


@pytest.mark.slow
@pytest.mark.parametrize(("saved", "first"), [(b"1", (1, "file")), (b"{", (0, "default"))])
def test_start_uses_the_saved_file_or_the_default_while_the_cluster_is_down(
    coord_cluster, tmp_path, saved, first
):
    """The cluster's value replaces the fallback once the client connects."""
    file = tmp_path / "saved"
    file.write_bytes(saved)
    with sync.connect(coord_cluster.hosts) as client:
        client.put("/c", b"2")
    coord_cluster.kill_all()
    with sync.connect(coord_cluster.hosts, background=True) as client:
        with pytest.raises(errors.OperationTimeoutError):
            client.live_config("/c").start(0.01)
        with client.live_config("/c", default=0, file=file).start(0.01) as config:
            values = config.changes()
            assert (next(values), config.source, config.is_stale) == (*first, True)
            assert config.is_loaded == (config.source == "file")
            coord_cluster.heal()
            assert (next(values), config.source, config.is_stale) == (2, "cluster", False)
    assert file.read_bytes() == b"2"


async def test_concurrent_updates_are_not_lost(client):
    """The updates also race to create the znode."""
    updates = (client.update("/a/n", lambda d: d + b"x", default=b"") for _ in range(12))
    assert sorted(len(node.data) for node in await asyncio.gather(*updates)) == [*range(1, 13)]


def test_update_detects_a_recreated_znode(coord_cluster):
    """The new znode has the same version as the one that was read."""

    def recreate(data):
        if data == b"old":
            client.delete("/n")
            client.create("/n", b"new")
        return data + b"!"

    with sync.connect(coord_cluster.hosts) as client:
        client.create("/n", b"old")
        assert client.update("/n", recreate).data == b"new!"


async def test_update_retries_only_conflicts_and_only_until_the_timeout(client):
    async def conflict(data):
        await client.set("/n", data)
        return b"lost"

    with pytest.raises(errors.NoNodeError):
        await client.update("/n", bytes)
    await client.create("/n", b"kept")
    with pytest.raises(errors.OperationTimeoutError):
        await client.update("/n", conflict, timeout_s=0.1)
    with pytest.raises(errors.BadArgumentsError, match="must be bytes"):
        await client.update("/n", bytes.decode)
    await client.set_acl("/n", READ_ONLY)
    with pytest.raises(errors.NoAuthError):
        await client.update("/n", bytes.upper)
    assert (await client.get("/n")).data == b"kept"


@pytest.mark.parametrize(
    ("options", "warns"),
    [
        ({"default": Limits(1)}, True),
        ({"default": Limits(1), "decode": "toml"}, True),
        ({"default": Limits(1), "convert": lambda fields: Limits(**fields)}, False),
        ({"default": Limits(1), "decode": lambda data: Limits(int(data))}, False),
        ({"default": {"rate": 1}}, False),
        ({"default": None}, False),
        ({}, False),
    ],
)
def test_dataclass_default_without_a_conversion_logs_a_warning(caplog, options, warns):
    """Without a conversion, the value silently becomes a dict at the first write."""
    LiveConfig(connect("127.0.0.1"), "/limits", **options)
    assert ("convert=" in caplog.text) == warns
