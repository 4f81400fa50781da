"""Loading the server's configuration: precedence of sources, validation and error messages."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from coord.config import OPTIONS, Config, InitialMember, describe, load
from coord.config.loader import is_loopback
from coord.model.errors import ConfigError
from coord.protocol.sniff import FOUR_LETTER_WORDS

BASE: dict[str, Any] = {
    "node.id": "1",
    "node.dir": "data",
    "cluster.initial": "1=127.0.0.1:2281/127.0.0.1:2181",
}


def loaded(
    flags: Mapping[str, Any] = BASE,
    environment: Mapping[str, str] | None = None,
    file: Path | None = None,
) -> Config:
    """A configuration from flags named after their keys."""
    named = {key: (value, f"--{key}") for key, value in flags.items()}
    return load(named, environment or {}, file)


def complaint(**changes: Any) -> str:
    """The error message for the base configuration with these changes (``__`` for the dot)."""
    keys = {key.replace("__", "."): value for key, value in changes.items()}
    with pytest.raises(ConfigError) as caught:
        loaded({**BASE, **keys})
    return str(caught.value)


def in_file(directory: Path, content: str) -> Path:
    """A configuration file with that content."""
    file = directory / "coord.toml"
    file.write_text(content, encoding="utf-8")
    return file


def test_only_the_id_directory_and_members_are_required() -> None:
    config = loaded()

    assert config.node.id == 1
    assert config.node.dir == Path("data")
    assert config.cluster.initial == (InitialMember(1, "127.0.0.1:2281", "127.0.0.1:2181"),)
    assert config.raft.heartbeat_ms == 100
    assert config.log.format == "console"


def test_flags_win_over_environment_over_file_over_default(tmp_path: Path) -> None:
    """The precedence applies to each key separately, and `describe` reports the source."""
    file = in_file(
        tmp_path,
        '[raft]\nheartbeat_ms = 90\nstuck_commit_ms = "3s"\n'
        '[log]\nlevel = "error"\nformat = "json"\n',
    )
    environment = {"COORD_LOG_LEVEL": "warning", "COORD_RAFT_HEARTBEAT_MS": "80"}
    config = loaded({**BASE, "raft.heartbeat_ms": "70"}, environment, file)

    assert config.raft.heartbeat_ms == 70
    assert config.raft.stuck_commit_ms == 3_000
    assert config.log.level == "warning"
    assert config.log.format == "json"
    shown = {key: (value, origin) for key, value, origin in describe(config)}
    assert shown["raft.heartbeat_ms"] == ("70ms", "flag --raft.heartbeat_ms")
    assert shown["log.level"] == ("warning", "environment COORD_LOG_LEVEL")
    assert shown["raft.stuck_commit_ms"] == ("3000ms", f"file {file}")
    assert shown["raft.election_timeout_ms_min"] == ("400ms", "default")


def test_describe_lists_every_key() -> None:
    assert [key for key, _, _ in describe(loaded())] == list(OPTIONS)


def test_the_output_of_describe_loads_as_the_same_configuration() -> None:
    config = loaded({**BASE, "peers.dial": "2=proxy:1,3=proxy:2", "peers.insecure": "yes"})
    again = loaded({key: value for key, value, _ in describe(config)})

    assert again.plain == config.plain


def test_cluster_initial_and_peers_dial_may_be_toml_tables(tmp_path: Path) -> None:
    file = in_file(
        tmp_path,
        '[node]\nid = 2\ndir = "d"\n'
        '[cluster.initial]\n2 = "127.0.0.1:2/127.0.0.1:3"\n1 = "127.0.0.1:1"\n'
        '[peers.dial]\n1 = "127.0.0.1:9"\n',
    )
    config = loaded({}, {}, file)

    assert config.cluster.initial == (
        InitialMember(1, "127.0.0.1:1"),
        InitialMember(2, "127.0.0.1:2", "127.0.0.1:3"),
    )
    assert config.peers.dial == {1: "127.0.0.1:9"}


def test_cluster_initial_may_be_a_toml_list(tmp_path: Path) -> None:
    file = in_file(tmp_path, '[cluster]\ninitial = ["1=127.0.0.1:1", "2=127.0.0.1:2"]\n')
    flags = {key: value for key, value in BASE.items() if key != "cluster.initial"}

    assert [member.id for member in loaded(flags, {}, file).cluster.initial] == [1, 2]


def test_advertised_addresses_default_to_the_member_list_then_the_listen_addresses() -> None:
    """An explicit setting overrides both."""
    listed = loaded({**BASE, "node.client": "127.0.0.2:1", "node.peer": "127.0.0.2:2"}).node
    assert (listed.advertise_client, listed.advertise_peer) == ("127.0.0.1:2181", "127.0.0.1:2281")

    joining = loaded({**BASE, "node.id": "4", "node.client": "127.0.0.2:1"}).node
    assert (joining.advertise_client, joining.advertise_peer) == ("127.0.0.2:1", "127.0.0.1:2281")

    told = loaded({**BASE, "node.advertise_peer": "outside:1"}).node
    assert told.advertise_peer == "outside:1"


@pytest.mark.parametrize(
    ("content", "near"),
    [
        ("[raft]\nhartbeat_ms = 1\n", "raft.heartbeat_ms"),
        ("[sessions]\nlevel = 'info'\n", "log.level"),
        ("[nodes]\nid = 1\n", "node.id"),
        ("[cluster]\nintial = 'x'\n", "cluster.initial"),
    ],
)
def test_an_unknown_key_is_rejected_with_a_suggestion(
    tmp_path: Path, content: str, near: str
) -> None:
    """A misspelt key must not be silently ignored."""
    file = in_file(tmp_path, content)
    with pytest.raises(ConfigError, match=f"did you mean {near}") as caught:
        loaded(BASE, {}, file)

    assert str(file) in str(caught.value)


def test_an_unknown_environment_variable_in_a_known_section_is_rejected() -> None:
    """Variables that belong to other coord programs, such as COORD_HOSTS, are ignored."""
    others = {"COORD_HOSTS": "h:1", "COORD_PARENT_FD": "3", "COORDINATES": "x"}
    assert loaded(BASE, others).origins == loaded(BASE).origins

    with pytest.raises(ConfigError, match="did you mean COORD_LOG_FORMAT"):
        loaded(BASE, {"COORD_LOG_FORMT": "json"})


DIGEST = "super:qW/HnTfCSoQpB5G8LgkwT3IbiFc="


def test_four_letter_words_may_be_a_list_a_string_or_a_star(tmp_path: Path) -> None:
    """The words are sorted and deduplicated. An empty string disables all of them."""
    assert loaded({**BASE, "zookeeper.words": "stat, ruok,ruok"}).zookeeper.words == (
        "ruok",
        "stat",
    )
    file = in_file(tmp_path, '[zookeeper]\nwords = ["mntr", "dump"]\n')
    assert loaded(BASE, {}, file).zookeeper.words == ("dump", "mntr")
    assert loaded({**BASE, "zookeeper.words": ""}).zookeeper.words == ()
    everything = loaded({**BASE, "zookeeper.words": "*"}).zookeeper.words
    assert {word.encode() for word in everything} == FOUR_LETTER_WORDS


def test_http_names_may_be_a_string_or_a_list(tmp_path: Path) -> None:
    """The names are lowercased and deduplicated. The default is empty."""
    assert loaded().node.http_names == ()
    assert loaded({**BASE, "node.http_names": "A.example, b,a.example"}).node.http_names == (
        "a.example",
        "b",
    )
    file = in_file(tmp_path, '[node]\nhttp_names = ["x"]\n')
    assert loaded(BASE, {}, file).node.http_names == ("x",)


def test_http_trusted_accepts_networks_and_addresses_and_is_empty_by_default() -> None:
    assert loaded().node.http_trusted == ()
    trusted = loaded({**BASE, "node.http_trusted": "172.16.0.0/12, ::1"}).node.http_trusted
    assert trusted == ("172.16.0.0/12", "::1")


def test_four_letter_words_that_reset_or_list_are_off_by_default() -> None:
    """An unauthenticated client must not reset counters or see sessions and paths."""
    default = set(loaded().zookeeper.words)

    assert {"ruok", "srvr", "mntr", "isro", "envi"} < default
    assert not default & {"crst", "srst", "cons", "dump", "wchc", "wchp"}


def test_a_secret_comes_from_the_environment_or_a_file(tmp_path: Path) -> None:
    """Unlike a command line, both can be made readable only by the server's user."""
    file = in_file(tmp_path, f'[zookeeper]\nsuper_digest = "{DIGEST}"\n')

    assert loaded(BASE, {}, file).zookeeper.super_digest == DIGEST
    variables = {"COORD_ZOOKEEPER_SUPER_DIGEST": DIGEST}
    assert loaded(BASE, variables).zookeeper.super_digest == DIGEST
    variables = {"COORD_ZOOKEEPER_SUPER_DIGEST": f"digest:{DIGEST}"}
    assert loaded(BASE, variables).zookeeper.super_digest == DIGEST


def test_a_secret_is_rejected_as_a_flag_and_never_printed() -> None:
    """Other users can read a command line, and may see error messages, listings and reprs."""
    message = complaint(zookeeper__super_digest=DIGEST)
    assert "zookeeper.super_digest_file" in message
    assert "COORD_ZOOKEEPER_SUPER_DIGEST" in message
    with pytest.raises(ConfigError, match="USER:DIGEST") as caught:
        loaded(BASE, {"COORD_ZOOKEEPER_SUPER_DIGEST": "super:" + DIGEST})
    config = loaded(BASE, {"COORD_ZOOKEEPER_SUPER_DIGEST": DIGEST})

    for public in (message, str(caught.value), str(describe(config)), repr(config)):
        assert DIGEST.partition(":")[2] not in public


def test_setting_both_super_digest_and_super_digest_file_is_rejected() -> None:
    variables = {
        "COORD_ZOOKEEPER_SUPER_DIGEST": DIGEST,
        "COORD_ZOOKEEPER_SUPER_DIGEST_FILE": "digest",
    }
    with pytest.raises(ConfigError, match="both set"):
        loaded(BASE, variables)


@pytest.mark.parametrize(
    "digest",
    [
        "super",
        "super:",
        ":qW/HnTfCSoQpB5G8LgkwT3IbiFc=",
        "super:password",
        "super:QUJD",
        "a:b:c",
        "x:" + DIGEST,
    ],
)
def test_a_malformed_super_digest_is_rejected(digest: str) -> None:
    """A password given instead of its digest would silently lock out the super user."""
    with pytest.raises(ConfigError, match="28 characters"):
        loaded(BASE, {"COORD_ZOOKEEPER_SUPER_DIGEST": digest})


def test_all_configuration_errors_are_reported_together() -> None:
    with pytest.raises(ConfigError) as caught:
        loaded({"raft.heartbeat_ms": "often", "log.level": "loud"})

    for part in ("node.id", "node.dir", "cluster.initial", "raft.heartbeat_ms", "log.level"):
        assert part in str(caught.value)


def test_the_error_for_a_missing_value_names_its_flag_and_variable() -> None:
    with pytest.raises(ConfigError, match=r"node\.id is not set \(--id, COORD_NODE_ID"):
        loaded({})


@pytest.mark.parametrize(
    ("key", "value", "rule"),
    [
        ("node.id", "0", "between 1 and"),
        ("node.id", "one", "whole number"),
        ("node.client", "localhost", "host:port"),
        ("node.client", "::1:80", "brackets"),
        ("node.peer", "127.0.0.1:70000", "host:port"),
        ("raft.heartbeat_ms", "5ms", "between 20 ms"),
        ("raft.heartbeat_ms", "1 week", "milliseconds"),
        ("raft.heartbeat_ms", True, "milliseconds"),
        ("storage.quota_bytes", "1XB", "64MiB"),
        ("storage.quota_bytes", "1KiB", "between 1MiB"),
        ("peers.insecure", "perhaps", "true or false"),
        ("log.format", "xml", "console, json"),
        ("peers.dial", "x=h:1", "not a server id"),
        ("cluster.initial", "1=h", "server 1: 'h' is not host:port"),
        ("cluster.initial", "1=h:1,1=h:2", "listed twice"),
        ("cluster.initial", "1=h:1,2=h:1", "same peer address"),
        ("cluster.initial", "1=h:1/h:2/h:3/h:4", "at most three"),
        ("cluster.initial", "", "at least one server"),
        ("zookeeper.words", "ruok,boom", "'boom' is not one of conf, cons"),
        ("zookeeper.words", 5, "or '*'"),
        ("node.http_names", 5, "must be text such as"),
        ("node.http_names", [5], "must be a non-empty string"),
        ("node.http_trusted", "10.0.0.0/8,x", "'x' is not a network"),
        ("node.http", "nowhere", "port"),
        ("zookeeper.request_bytes_max", "33MiB", "between 1KiB and 32MiB"),
        ("zookeeper.super_digest_file", 7, "must be a non-empty string"),
        ("zookeeper.super_digest_file", "~nosuch/x", "unknown home directory"),
        ("node.dir", "~nosuch/x", "unknown home directory"),
        ("tree.reap_interval_ms", "10ms", "between 100 ms"),
    ],
)
def test_a_bad_value_is_refused_with_key_value_origin_and_rule(
    key: str, value: Any, rule: str
) -> None:
    message = complaint(**{key.replace(".", "__"): value})

    assert key in message
    assert repr(value) in message
    assert f"flag --{key}" in message
    assert rule in message


@pytest.mark.parametrize(
    ("changes", "keys"),
    [
        (
            {"raft__heartbeat_ms": 200, "raft__election_timeout_ms_min": 400},
            ("raft.heartbeat_ms", "raft.election_timeout_ms_min"),
        ),
        (
            {"raft__heartbeat_ms": 200},
            ("raft.heartbeat_ms", "raft.election_timeout_ms_min (400ms, default)"),
        ),
        (
            {"raft__election_timeout_ms_min": 690, "raft__stuck_commit_ms": 700},
            ("raft.election_timeout_ms_min", "raft.stuck_commit_ms", "multiple of 20 ms"),
        ),
        (
            {"raft__election_timeout_ms_min": 800, "raft__election_timeout_ms_max": 800},
            ("raft.election_timeout_ms_min", "raft.election_timeout_ms_max"),
        ),
        (
            {"raft__election_timeout_ms_max": 1_500, "sessions__timeout_ms_min": 1_000},
            ("raft.election_timeout_ms_max", "sessions.timeout_ms_min"),
        ),
        (
            {"raft__stuck_commit_ms": 700, "raft__election_timeout_ms_max": 800},
            ("raft.election_timeout_ms_max", "raft.stuck_commit_ms"),
        ),
        (
            {"sessions__timeout_ms_min": "30s", "sessions__timeout_ms_max": "20s"},
            ("sessions.timeout_ms_min", "sessions.timeout_ms_max"),
        ),
        (
            {"limits__connections_max": 10, "limits__connections_per_address_max": 10_000},
            ("limits.connections_per_address_max", "limits.connections_max"),
        ),
        (
            {"storage__map_bytes": "47GiB", "storage__quota_bytes": "16GiB"},
            ("storage.quota_bytes", "storage.map_bytes"),
        ),
        ({"node__client": "127.0.0.1:2281"}, ("node.client", "node.peer")),
        ({"peers__dial": "1=127.0.0.1:1"}, ("peers.dial", "this server")),
    ],
)
def test_the_error_for_two_conflicting_settings_names_both(
    changes: dict[str, Any], keys: tuple[str, str]
) -> None:
    message = complaint(**changes)

    assert all(key in message for key in keys)


@pytest.mark.parametrize(
    "changes",
    [{"node__peer": "0.0.0.0:2281"}, {"cluster__initial": "1=10.0.0.1:2281"}],
)
def test_a_non_loopback_peer_address_without_tls_requires_insecure_peers(
    changes: dict[str, Any],
) -> None:
    assert "--insecure-peers" in complaint(**changes)
    keys = {key.replace("__", "."): value for key, value in changes.items()}

    assert loaded({**BASE, **keys, "peers.insecure": True}).peers.insecure


@pytest.mark.parametrize("anywhere", ["0.0.0.0", "[::]"])
def test_a_joining_server_on_a_wildcard_address_must_set_advertised_addresses(
    anywhere: str,
) -> None:
    """A joining server is not an initial member, so its listening address would be published."""
    added = {
        "node.id": 4,
        "node.peer": f"{anywhere}:2281",
        "node.client": f"{anywhere}:2181",
        "peers.insecure": True,
    }
    message = complaint(**{key.replace(".", "__"): value for key, value in added.items()})
    assert f"other servers cannot connect to the wildcard address {anywhere}:2281" in message
    assert "--advertise-client (node.advertise_client)" in message

    named = {"node.advertise_peer": "d:2281", "node.advertise_client": "d:2181"}
    assert loaded({**BASE, **added, **named}).node.advertise_peer == "d:2281"


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("127.0.0.1:1", True),
        ("127.9.9.9:1", True),
        ("localhost:1", True),
        ("[::1]:1", True),
        ("0.0.0.0:1", False),
        ("[::]:1", False),
        ("127.example.com:1", False),
        ("db1:1", False),
    ],
)
def test_is_loopback_accepts_only_loopback_addresses_and_localhost(
    address: str, expected: bool
) -> None:
    """Any other host name could resolve to a remote address."""
    assert is_loopback(address) is expected


def test_a_file_that_is_not_toml_is_refused_with_the_location(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"not valid TOML.*line 1"):
        loaded(BASE, {}, in_file(tmp_path, "[node\n"))


def test_a_missing_configuration_file_is_an_error_that_names_the_file(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"cannot read .*absent"):
        loaded(BASE, {}, tmp_path / "absent")


def test_str_of_a_member_keeps_an_empty_client_address():
    """Without the empty field, the HTTP address would read as the client address."""
    config = loaded({"node.id": 1, "node.dir": "d", "cluster.initial": "1=[::1]:1//[::1]:3"})
    assert str(config.cluster.initial[0]) == "1=[::1]:1//[::1]:3"


@pytest.mark.parametrize("key", ["tls.client_auth", "tls.http_auth"])
def test_requiring_client_certificates_needs_tls_or_an_explicit_off(key) -> None:
    """Otherwise the server would accept any client in plaintext."""
    assert "needs the server's certificate" in complaint(**{key: "required"})
    assert key in loaded({**BASE, key: "optional"}).warnings[0]
    for more in ({"tls.dir": "a"}, {"tls.mode": "off"}, {"tls.clients": "off", "tls.http": "off"}):
        assert not loaded({**BASE, key: "required", **more}).warnings


@pytest.mark.parametrize("key", ["tls.dir", "audit.file", "auth.keytab"])
def test_an_empty_variable_that_overrides_the_file_causes_a_warning(key, tmp_path) -> None:
    variable = OPTIONS[key].variable
    config = loaded(BASE, {variable: ""}, in_file(tmp_path, f"{key} = '/a'"))

    assert config.plain[key] == ""
    assert variable in config.warnings[0]
    assert not loaded(BASE, {variable: ""}).warnings


def test_a_misspelled_variable_is_reported_unless_a_setting_uses_its_value() -> None:
    """The image sets COORD_NODE_DIR, so with COORD_DATA_DIR the data would silently go
    elsewhere.
    """
    flags = {key: value for key, value in BASE.items() if key != "node.dir"}
    mistake = {"COORD_DATA_DIR": "/data"}

    assert "COORD_DATA_DIR" in loaded(flags, {**mistake, "COORD_NODE_DIR": "/var"}).warnings[0]
    assert "COORD_LOG_LEVEL?" in loaded(BASE, {"COORD_LOGLEVEL": "debug"}).warnings[0]
    assert not loaded({**flags, "node.dir": "/data/1"}, mistake).warnings
    with pytest.raises(ConfigError, match="did you mean COORD_NODE_DIR"):
        loaded(flags, mistake)


@pytest.mark.parametrize("service", ["COORD", "COORD_CLIENT", "COORD_CLUSTER", "COORD_PEERS"])
def test_the_variables_of_a_kubernetes_service_are_ignored(service) -> None:
    """Otherwise a Service named coord-cluster would keep every server in its namespace from
    starting.
    """
    names = ("SERVICE_HOST", "SERVICE_PORT_CLIENT", "PORT", "PORT_2181_TCP", "PORT_2181_TCP_ADDR")

    assert not loaded(BASE, {f"{service}_{it}": "tcp://192.0.2.1:2181" for it in names}).warnings


def test_required_client_auth_without_tls_is_an_error_unless_a_file_lists_the_defaults(
    tmp_path,
) -> None:
    """Compose turns an unset variable into an empty COORD_TLS_MODE, which must not give
    plaintext.
    """
    demand = "tls.client_auth = 'required'"
    modes = "".join(f"tls.{name} = ''\n" for name in ("mode", "peers", "clients", "http"))
    assert loaded(BASE, {}, in_file(tmp_path, modes + demand)).warnings
    for environment, text in (
        ({"COORD_TLS_MODE": ""}, demand),
        ({"COORD_TLS_MODE": ""}, f"{demand}\ntls.mode = 'required'"),
        ({"COORD_TLS_CLIENT_AUTH": "required"}, "tls.mode = ''"),
        ({}, modes + "tls.http_auth = 'required'"),
    ):
        with pytest.raises(ConfigError, match="needs the server's certificate"):
            loaded(BASE, environment, in_file(tmp_path, text))


def test_the_client_variable_coord_tls_causes_a_warning_if_the_server_has_no_tls() -> None:
    assert "TLS is off" in loaded(BASE, {"COORD_TLS": "true"}).warnings[0]
    assert not loaded({**BASE, "tls.dir": "a"}, {"COORD_TLS": "true"}).warnings


@pytest.mark.parametrize(
    ("given", "followed"),
    [
        ({"limits.connections_max": 2_000}, {"limits.connections_per_address_max": 2_000}),
        ({"limits.connections_max": 20_000}, {}),
        ({"limits.connections_per_address_max": 20_000}, {"limits.connections_max": 20_000}),
        ({"limits.multi_bytes_max": "512MiB"}, {}),
        ({"storage.map_bytes": "3GiB"}, {"storage.quota_bytes": 1 << 30}),
        ({"storage.quota_bytes": "32GiB"}, {"storage.map_bytes": 96 << 30}),
        ({"sessions.timeout_ms_min": "90s"}, {"sessions.timeout_ms_max": 90_000}),
        ({"storage.quota_bytes": "341GiB"}, {"storage.map_bytes": 1_023 << 30}),
        (
            {"raft.election_timeout_ms_min": 700, "raft.stuck_commit_ms": 702},
            {"raft.election_timeout_ms_max": 701},
        ),
        ({"raft.stuck_commit_ms": 700}, {"raft.election_timeout_ms_max": 699}),
        (
            {"raft.election_timeout_ms_min": 800},
            {"raft.election_timeout_ms_max": 1_600, "sessions.timeout_ms_min": 1_600},
        ),
        (
            {"raft.election_timeout_ms_max": 2_000},
            {"raft.stuck_commit_ms": 4_000, "sessions.timeout_ms_min": 2_000},
        ),
        (
            {"raft.election_timeout_ms_max": 400},
            {"raft.election_timeout_ms_min": 200, "raft.heartbeat_ms": 50},
        ),
        (
            {"raft.election_timeout_ms_max": 400, "raft.heartbeat_ms": 100},
            {"raft.election_timeout_ms_min": 300},
        ),
        (
            {"raft.election_timeout_ms_min": 800, "sessions.timeout_ms_max": 1_200},
            {"raft.election_timeout_ms_max": 1_200, "sessions.timeout_ms_min": 1_200},
        ),
    ],
)
def test_a_default_follows_the_setting_that_bounds_it(given, followed) -> None:
    usual = loaded().plain
    config = loaded(environment={OPTIONS[key].variable: str(it) for key, it in given.items()})

    changed = {key: it for key, it in config.plain.items() if it != usual[key] and key not in given}
    assert changed == followed
    assert all(config.origins[key].startswith("default that follows") for key in followed)
