"""Building the node's settings from the configuration and the files that it names."""

from __future__ import annotations

import ast
from collections.abc import Mapping
from dataclasses import fields
from pathlib import Path

import pytest

from coord.app import wiring
from coord.app.parts import Parts
from coord.app.wiring import hello_of, open_store, settings_of, with_secrets
from coord.config import OPTIONS, Config, load, loader
from coord.model.errors import ConfigError
from coord.node.settings import NodeSettings

DIGEST = "super:qW/HnTfCSoQpB5G8LgkwT3IbiFc="


def configured(directory: Path, environment: Mapping[str, str], node_id: int = 1) -> Config:
    """The configuration of a single node in ``directory``."""
    flags = {
        "node.id": (str(node_id), "--id"),
        "node.dir": (str(directory / "data"), "--dir"),
        "cluster.initial": ("1=127.0.0.1:1", "--initial"),
    }
    return load(flags, environment, None)


def with_digest_in(directory: Path, content: bytes) -> Config:
    """A configuration that names a file with ``content``."""
    file = directory / "digest"
    file.write_bytes(content)
    return configured(directory, {"COORD_ZOOKEEPER_SUPER_DIGEST_FILE": str(file)})


@pytest.mark.parametrize("ending", ["", "\n", "\r\n"])
def test_the_super_digest_is_read_from_a_file_with_or_without_a_line_ending(
    tmp_path: Path, ending: str
) -> None:
    config = with_secrets(with_digest_in(tmp_path, (DIGEST + ending).encode()))

    assert config.zookeeper.super_digest == DIGEST


def test_without_a_super_digest_file_the_configuration_is_unchanged(tmp_path: Path) -> None:
    config = configured(tmp_path, {"COORD_ZOOKEEPER_SUPER_DIGEST": DIGEST})

    assert with_secrets(config) is config


@pytest.mark.parametrize("content", [b"", b"super:secret", b"\xff\xfe", f"{DIGEST}\nx".encode()])
def test_an_invalid_super_digest_file_is_a_configuration_error(
    tmp_path: Path, content: bytes
) -> None:
    """The error does not show the file's contents, which may be a password."""
    with pytest.raises(ConfigError, match="must contain one USER:DIGEST") as caught:
        with_secrets(with_digest_in(tmp_path, content))

    assert "secret" not in str(caught.value)


def test_a_missing_super_digest_file_is_a_configuration_error(tmp_path: Path) -> None:
    config = configured(tmp_path, {"COORD_ZOOKEEPER_SUPER_DIGEST_FILE": str(tmp_path / "none")})
    with pytest.raises(ConfigError, match="No such file"):
        with_secrets(config)


def test_configured_values_are_passed_to_the_node_settings(tmp_path: Path) -> None:
    environment = {
        "COORD_SESSIONS_TIMEOUT_MS_MIN": "2s",
        "COORD_SESSIONS_TIMEOUT_MS_MAX": "40s",
        "COORD_TREE_REAP_INTERVAL_MS": "7s",
        "COORD_ZOOKEEPER_SUPER_DIGEST": DIGEST,
        "COORD_ZOOKEEPER_RECONFIG": "true",
        "COORD_ZOOKEEPER_READ_ONLY": "true",
        "COORD_STORAGE_MAP_BYTES": "64MiB",
        "COORD_STORAGE_QUOTA_BYTES": "16MiB",
        "COORD_STORAGE_RESERVE_BYTES": "1MiB",
        "COORD_STORAGE_ALLOW_ANY_FILESYSTEM": "true",
    }
    config = configured(tmp_path, environment)
    store = open_store(config, Parts())
    settings = settings_of(config, store)
    store.close(clean=True)

    assert (settings.session_timeout_ms_min, settings.session_timeout_ms_max) == (2_000, 40_000)
    assert settings.reap_interval_ms == 7_000
    assert settings.super_digest == DIGEST
    assert settings.reconfig
    assert settings.read_only
    assert DIGEST not in repr(settings)


@pytest.mark.parametrize(
    ("peer", "http", "is_advertised"),
    [
        ("b.example:2281", "127.0.0.1:8080", False),
        ("b.example:2281", "b.example:8080", True),
        ("127.0.0.1:2281", "127.0.0.1:8080", True),
    ],
)
def test_a_loopback_http_address_is_not_advertised_to_other_hosts(
    tmp_path, peer, http, is_advertised
):
    """Their web UI would link to it. An observer from a translated zoo.cfg has such an address."""
    environment = {
        "COORD_CLUSTER_OBSERVER": "true",
        "COORD_NODE_ADVERTISE_PEER": peer,
        "COORD_NODE_HTTP": http,
        "COORD_PEERS_INSECURE": "true",
        "COORD_STORAGE_ALLOW_ANY_FILESYSTEM": "true",
    }
    config = configured(tmp_path, environment, node_id=2)
    store = open_store(config, Parts())
    hello = hello_of(config, store)
    store.close(clean=True)

    assert hello.http == (http if is_advertised else "")


def test_every_node_settings_field_is_set_from_the_configuration(tmp_path, monkeypatch):
    """Otherwise the node would ignore the user's value. ``make_node`` sets ``network_status``."""
    monkeypatch.setattr(wiring, "NodeSettings", lambda _raft, **given: {"raft", *given})
    config = configured(tmp_path, {"COORD_STORAGE_ALLOW_ANY_FILESYSTEM": "true"})
    store = open_store(config, Parts())
    given = settings_of(config, store)
    store.close(clean=True)

    assert {it.name for it in fields(NodeSettings)} - given == {"network_status"}


def test_the_server_reads_every_setting():
    """Each appears as ``SECTION.NAME`` in the code that builds a server. Modules that only report
    settings do not count, and the loader turns ``tls.mode`` into one mode for each listener."""
    files = [*Path(wiring.__file__).parent.glob("*.py"), Path(loader.__file__)]
    read = {
        ".".join(ast.unparse(node).split(".")[-2:])
        for file in files
        if file.stem not in {"diagnostics", "waiting", "words"}
        for node in ast.walk(ast.parse(file.read_bytes()))
        if isinstance(node, ast.Attribute)
    }

    assert OPTIONS.keys() - read == {"tls.mode"}
