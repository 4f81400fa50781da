"""Decoding of ZooKeeper's requests, and which error takes precedence.

ProtocolError is ZooKeeper's MarshallingError (−5), and BadArgumentsError is −8.
"""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model import requests as rq
from coord.model.acl import OPEN, Acl
from coord.model.errors import (
    AuthFailedError,
    BadArgumentsError,
    CoordError,
    NoNodeError,
    ProtocolError,
    TooLargeError,
    UnimplementedError,
)
from coord.model.limits import NAME_BYTES_MAX, REQUEST_BYTES_MAX, TTL_MS_MAX
from coord.protocol.zookeeper import server as zookeeper
from coord.protocol.zookeeper.requests import decode
from coord.protocol.zookeeper.server import ZooKeeperCodec
from tests.support.native_strategies import acls, creates, data, paths, versions
from tests.support.zookeeper import jute
from tests.support.zookeeper.jute import buffer, flag, i32, i64, text
from tests.support.zookeeper.zookeeper_requests import encoded

LONG_NAME = "n" * (NAME_BYTES_MAX + 1)


def decoded(operation: int, *fields: bytes) -> Any:
    """What one request is decoded to."""
    codec = ZooKeeperCodec(REQUEST_BYTES_MAX)
    codec.feed(jute.handshake())
    ((token, item, seq, acked),) = codec.feed(jute.request(5, operation, *fields))
    assert (token & 0xFFFF_FFFF, seq, acked) == (5, 0, 0)
    return item


# --- well-formed requests -------------------------------------------------------------------------


gets = st.builds(rq.Get, paths, st.booleans(), st.just(1))
listings = st.builds(
    rq.Children, paths, st.booleans(), st.just(1), st.just(""), st.just(0), st.just(0)
)
# As in ZooKeeper, a new name cannot contain characters above U+FFFF.
valid_creates = creates().filter(lambda create: max(create.path) <= "\uffff")
deletes = st.builds(rq.Delete, paths, versions)
sets = st.builds(rq.Set, paths, data, versions)
texts = st.text(st.characters(codec="utf-8"), max_size=9)
path_tuples = st.lists(paths, max_size=3).map(tuple)
requests = st.one_of(
    valid_creates,
    deletes,
    sets,
    st.builds(rq.SetAcl, paths, acls, versions),
    st.lists(valid_creates | deletes | sets | st.builds(rq.Check, paths, versions), max_size=5).map(
        lambda chosen: rq.Multi(tuple(chosen))
    ),
    st.lists((gets | listings).map(lambda read: read._replace(watch=False)), max_size=4).map(
        lambda chosen: rq.MultiRead(tuple(chosen), 1)
    ),
    gets,
    listings,
    st.builds(rq.Exists, paths, st.booleans(), st.just(1)),
    st.builds(rq.GetAcl, paths, st.just(1)),
    st.builds(rq.AddWatch, paths, st.integers(0, 1)),
    st.builds(rq.RemoveWatches, paths, st.integers(1, 5)),
    st.builds(rq.CheckWatches, paths, st.integers(1, 5)),
    st.builds(rq.SetWatches, st.integers(-1, 2**62), *[path_tuples] * 5),
    st.builds(rq.Auth, texts, data),
    st.builds(rq.Reconfig, texts, texts, texts, st.integers(-1, 2**62)),
    st.builds(rq.Ephemerals, paths.filter(lambda path: path != "/")),
    st.builds(rq.CountDescendants, paths),
    st.builds(rq.Sync, paths),
    st.sampled_from([rq.Ping(), rq.Close(), rq.WhoAmI()]),
)


@pytest.mark.slow
@given(requests)
def test_valid_requests_round_trip(request: Any) -> None:
    """Each request is decoded twice, because its path may be cached the second time."""
    operation, record = encoded(request)
    for _ in range(2):
        found = decoded(operation, record)
        assert found == request
        assert type(found) is type(request)


@pytest.mark.slow
@given(requests)
def test_the_fast_path_decodes_like_the_general_decoder(request: Any) -> None:
    operation, record = encoded(request)
    _, found = decode(5, operation, record, 0, len(record))
    assert decoded(operation, record) == found


PLAIN_PATHS = ["/", "/a", "/a/b c", "/.a", "/a-0000000001", "/" + "n" * 160, "/" + "n" * 469]


@pytest.mark.uncompiled
@pytest.mark.parametrize(
    ("operation", "fields", "lengths"),
    [
        (3, flag(1), range(1, 10_000)),
        (4, flag(0), range(1, 10_000)),
        (5, buffer(b"") + i32(-1), range(2, 513)),
        (1, buffer(b"x") + jute.acl(jute.OPEN) + i32(0), range(2, 513)),
        (15, buffer(b"") + jute.acl(jute.OPEN) + i32(3), range(1, 512)),
    ],
)
def test_frequent_requests_with_plain_paths_take_the_fast_path(
    operation: int, fields: bytes, lengths: range, monkeypatch: pytest.MonkeyPatch
) -> None:
    taken: list[int] = []

    def counted(*arguments: Any) -> Any:
        taken.append(arguments[1])
        return decode(*arguments)

    monkeypatch.setattr(zookeeper, "decode", counted)
    for path in PLAIN_PATHS:
        taken.clear()
        decoded(operation, text(path), fields)
        is_short = len(path) in lengths and (operation in {3, 4} or not path.startswith("/."))
        assert (not taken) is is_short, path


@pytest.mark.uncompiled
def test_the_path_cache_is_bounded_and_does_not_change_the_result(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(zookeeper, "_KNOWN_PATHS_MAX", 3)
    zookeeper._known_paths.clear()
    for number in (1, 2, 3, 4, 5, 1, 2):
        assert decoded(5, text(f"/n{number}"), buffer(b""), i32(0)) == rq.Set(f"/n{number}", b"", 0)
        assert 0 < len(zookeeper._known_paths) <= 3


@pytest.mark.parametrize("flags", range(5))
@pytest.mark.parametrize(
    ("operation", "modes"), [(1, [0, 1, 2, 3, 0]), (15, [0, 1, 2, 3, 0]), (19, [4, 4, 7, 7, 4])]
)
def test_mode_of_each_opcode_and_flag(operation: int, modes: list[int], flags: int) -> None:
    """Outside a multi only createContainer makes a container. Inside one the flags decide."""
    record = jute.create_record("/a", b"", flags)
    assert decoded(operation, record) == rq.Create("/a", b"", OPEN, modes[flags], 0)
    in_multi = decoded(14, jute.multi_record((operation, record)))
    assert in_multi == rq.Multi((rq.Create("/a", b"", OPEN, flags, 0),))


def test_the_original_get_children_and_set_watches_opcodes_are_decoded() -> None:
    assert decoded(8, text("/a"), flag(1)) == rq.Children("/a", True, 1, "", 0, 0)
    lists = jute.texts(["/d"]) + jute.texts(["/e", "/f"]) + jute.texts([])
    assert decoded(101, i64(7), lists) == rq.SetWatches(7, ("/d",), ("/e", "/f"), (), (), ())


def test_null_data_decodes_as_empty_bytes() -> None:
    assert decoded(1, jute.create_record("/a", None)) == rq.Create("/a", b"", OPEN, 0, 0)
    assert decoded(5, text("/a"), buffer(None), i32(-1)) == rq.Set("/a", b"", -1)
    record = jute.multi_record((5, text("/a") + buffer(None) + i32(-1)))
    assert decoded(14, record) == rq.Multi((rq.Set("/a", b"", -1),))


@pytest.mark.parametrize("entries", [None, []])
def test_a_null_or_empty_acl_decodes_as_an_empty_acl(entries: list[Any] | None) -> None:
    """The tree rejects it later, after checking the path."""
    assert decoded(1, jute.create_record("/a", b"", 0, entries)).acl == ()
    assert decoded(7, text("/a"), jute.acl(entries), i32(-1)) == rq.SetAcl("/a", (), -1)


def test_acl_entries_are_decoded_without_validation() -> None:
    """A null scheme or id becomes an empty string."""
    entries = [(0, "auth", ""), (-1, "nonsense", "x"), (31, None, None), (31, "world", "anyone")]
    assert decoded(1, jute.create_record("/a", b"", 0, entries)).acl == (
        Acl(0, "auth", ""), Acl(-1, "nonsense", "x"), Acl(31, "", ""), Acl(31, "world", "anyone"),
    )  # fmt: skip


@pytest.mark.parametrize("prefix", [None, "", "/", " / "])
def test_get_ephemerals_treats_a_null_blank_or_root_prefix_as_empty(prefix: str | None) -> None:
    assert decoded(103, text(prefix)) == rq.Ephemerals("")


def test_the_prefix_of_get_ephemerals_need_not_be_a_valid_path() -> None:
    assert decoded(103, text("/a//b")) == rq.Ephemerals("/a//b")


def test_null_strings_in_reconfig_decode_as_empty() -> None:
    assert decoded(16, text("server.1=x"), text(None), text(None), i64(-1)) == rq.Reconfig(
        "server.1=x", "", "", -1
    )


# --- paths ----------------------------------------------------------------------------------------


READS = [(3, rq.Exists), (4, rq.Get), (6, rq.GetAcl), (8, rq.Children), (104, rq.CountDescendants)]


@pytest.mark.parametrize(("operation", "kind"), READS)
@pytest.mark.parametrize("path", ["a", "//", "/a/", "/a//b", "/.", "/a\x01", "/\ufffd", "/é" * 90])
def test_reads_accept_invalid_paths(operation: int, kind: type[Any], path: str) -> None:
    """The tree later reports that no znode exists at such a path."""
    found = decoded(operation, text(path), flag(0))
    assert type(found) is kind
    assert found.path == path


@pytest.mark.parametrize(("operation", "kind"), READS)
def test_the_empty_path_reads_the_root(operation: int, kind: type[Any]) -> None:
    """ZooKeeper stores its root under both "" and "/"."""
    found = decoded(operation, text(""), flag(0))
    assert type(found) is kind
    assert found.path == "/"


@pytest.mark.parametrize(("operation", "kind"), READS)
def test_invalid_utf8_in_a_read_path_becomes_the_replacement_character(
    operation: int, kind: type[Any]
) -> None:
    """No znode's name contains U+FFFD."""
    found = decoded(operation, buffer(b"/a\xff"), flag(0))
    assert type(found) is kind
    assert found.path == "/a\ufffd"


@pytest.mark.parametrize(("operation", "kind"), READS)
@pytest.mark.parametrize("raw", [b"n" * 4_000, b"\xff" * 200, "é".encode() * 241])
def test_reads_accept_long_names(operation: int, kind: type[Any], raw: bytes) -> None:
    """A name of any length has a key, so the tree decides whether it exists."""
    found = decoded(operation, buffer(b"/a/" + raw), flag(0))
    assert (type(found), found.path) == (kind, "/a/" + raw.decode(errors="replace"))


@pytest.mark.parametrize("operation", [2, 3, 4, 6, 8, 12, 104])
def test_a_null_path_in_a_read_create_or_delete_is_a_protocol_error(operation: int) -> None:
    """ZooKeeper does not validate these paths first, and replies with MarshallingError."""
    assert isinstance(decoded(operation, text(None), i32(0)), ProtocolError)
    assert isinstance(decoded(1, jute.create_record(None)), ProtocolError)


def test_a_null_path_is_bad_arguments_where_zookeeper_validates_arguments_first() -> None:
    assert isinstance(decoded(5, text(None), buffer(b""), i32(0)), BadArgumentsError)
    assert isinstance(decoded(7, text(None), jute.acl([]), i32(0)), BadArgumentsError)
    assert isinstance(decoded(1, jute.create_record(None, flags=9)), BadArgumentsError)


def test_exists_rejects_a_nul_in_the_path_but_get_does_not() -> None:
    assert isinstance(decoded(3, text("/a\0"), flag(0)), BadArgumentsError)
    assert decoded(4, text("/a\0"), flag(0)) == rq.Get("/a\0", False, 1)


@pytest.mark.parametrize("path", ["", "a", "/a/", "//", "/a/..", "/\x7f", f"/{LONG_NAME}"])
def test_set_and_set_acl_reject_invalid_paths(path: str) -> None:
    assert isinstance(decoded(5, text(path), buffer(b""), i32(0)), BadArgumentsError)
    assert isinstance(decoded(7, text(path), jute.acl([]), i32(0)), BadArgumentsError)


def test_delete_rejects_only_paths_without_a_slash_or_with_a_nul() -> None:
    """For other invalid paths, the tree reports that no such znode exists."""
    for path in ("", "a", "/a\0"):
        assert isinstance(decoded(2, text(path), i32(0)), BadArgumentsError)
    for path in ("a/b", "/a/", "//", "/", f"/{LONG_NAME}", f"/{LONG_NAME}/b"):
        assert decoded(2, text(path), i32(0)) == rq.Delete(path, 0)


# --- create: which error comes first --------------------------------------------------------------


@pytest.mark.parametrize("path", ["", "a", "/a\0b"])
def test_create_rejects_paths_without_a_slash_or_with_a_nul(path: str) -> None:
    assert isinstance(decoded(1, jute.create_record(path)), BadArgumentsError)


@pytest.mark.parametrize(
    ("path", "parent"),
    [("/a/", "/a"), ("/a/..", "/a"), ("/.", ""), ("/a//b", "/a/"), ("a/b", "a"), ("/a/\x7f", "/a")],
)
def test_create_at_an_invalid_path_decodes_with_a_placeholder_name(path: str, parent: str) -> None:
    """Errors about the parent come before BadArguments, so the tree rejects the
    placeholder later.
    """
    entries = [(1, "world", "anyone")]
    found = decoded(1, jute.create_record(path, b"data", 1, entries))
    assert isinstance(found, rq.Create)
    assert found.path.rpartition("/")[0] == parent
    assert found.path.rpartition("/")[2] == rq.INVALID_NAME
    assert found[1:] == (b"", (Acl(1, "world", "anyone"),), 0, 0)


def test_create_rejects_a_name_that_is_too_long_or_has_characters_above_uffff() -> None:
    """Such a character is allowed in the parent's path. In the new name it gives a placeholder,
    which the tree rejects after checking the parent.
    """
    assert isinstance(decoded(1, jute.create_record(f"/{LONG_NAME}")), TooLargeError)
    assert decoded(1, jute.create_record("/a/report-\U0001f4c8")).path == f"/a/{rq.INVALID_NAME}"
    for path in ("/" + "n" * NAME_BYTES_MAX, "/\U0001f4c8/child"):
        assert decoded(1, jute.create_record(path)).path == path


def test_a_long_multi_is_decoded_in_slices() -> None:
    """Requests before and after it keep their order, including those that arrive meanwhile."""
    multi = jute.request(2, 14, jute.multi_record(*[(13, text("/") + i32(-1))] * 5_000))
    first, last = (jute.request(xid, 4, text("/a"), flag(0)) for xid in (1, 3))
    whole, sliced = ZooKeeperCodec(), ZooKeeperCodec(in_slices=True)
    expected = whole.feed(jute.handshake() + first + multi + last)
    slices = [sliced.feed(jute.handshake() + first + multi + last[:5]), sliced.feed(last[5:])]
    while sliced.is_busy:
        slices.append(sliced.feed(b""))

    assert len(slices) > 10
    assert [item for items in slices for item in items] == expected


MANY_ENTRIES = [(31, "ip", f"::{number}") for number in range(9_000)]
MANY_PATHS = i32(5_000) + b"".join(text(f"/{number}") for number in range(5_000))


@pytest.mark.slow
@pytest.mark.parametrize("missing", [0, 6])
@pytest.mark.parametrize(
    ("operation", "record"),
    [
        (1, jute.create_record("/a", b"x", 0, MANY_ENTRIES)),
        (7, text("/a") + jute.acl(MANY_ENTRIES) + i32(-1)),
        (105, bytes(8) + MANY_PATHS + i32(0) + MANY_PATHS + i32(-2) + MANY_PATHS),
    ],
    ids=["create", "setACL", "setWatches"],
)
def test_long_vectors_are_decoded_in_slices(operation, record, missing):
    """The result is the same as in one step, even if the record is truncated."""
    request = jute.request(2, operation, record[: len(record) - missing])
    data = jute.handshake() + request + jute.request(3, 4, text("/a"), flag(0))
    sliced = ZooKeeperCodec(in_slices=True)
    slices = [sliced.feed(data)]
    while sliced.is_busy:
        slices.append(sliced.feed(b""))

    assert len(slices) > 5
    assert repr([item for items in slices for item in items]) == repr(ZooKeeperCodec().feed(data))
    assert isinstance(slices[-1][0][1], Exception) == bool(missing)


@pytest.mark.parametrize("flags", [-1, 7, 2**31 - 1])
@pytest.mark.parametrize("operation", [1, 15, 19, 21])
def test_unknown_create_flags_give_bad_arguments(operation: int, flags: int) -> None:
    record = jute.create_record("", b"", flags, None, ttl_ms=0)
    assert isinstance(decoded(operation, record), BadArgumentsError)


@pytest.mark.parametrize("ttl_ms", [1, TTL_MS_MAX])
def test_the_shortest_and_longest_ttl_are_accepted(ttl_ms: int) -> None:
    record = jute.create_record("/a", b"", 5, ttl_ms=ttl_ms)
    assert decoded(21, record) == rq.Create("/a", b"", OPEN, 5, ttl_ms)


@pytest.mark.parametrize("ttl_ms", [0, -1, TTL_MS_MAX + 1])
def test_a_ttl_out_of_range_gives_bad_arguments(ttl_ms: int) -> None:
    record = jute.create_record("/a", b"", 5, ttl_ms=ttl_ms)
    assert isinstance(decoded(21, record), BadArgumentsError)


@pytest.mark.parametrize(
    ("operation", "flags"),
    [(1, 5), (1, 6), (15, 5), (15, 6), (19, 5), (21, 0), (21, 4)],
)
def test_ttl_modes_and_the_create_ttl_opcode_are_valid_only_together(
    operation: int, flags: int
) -> None:
    record = jute.create_record("/a", b"", flags, ttl_ms=1_000)
    assert isinstance(decoded(operation, record), BadArgumentsError)


# --- multi ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("operation", "code"),
    [
        ((1, jute.create_record("a")), -8),
        ((1, jute.create_record("/a", flags=9)), -8),
        ((15, jute.create_record("/a", flags=-1)), -8),
        ((21, jute.create_record("/a", flags=5, ttl_ms=0)), -8),
        ((2, text("a") + i32(0)), -8),
        ((5, text("/a/") + buffer(b"") + i32(0)), -8),
        ((13, text("//") + i32(0)), -8),
    ],
)
def test_an_invalid_operation_in_a_multi_keeps_its_position(
    operation: tuple[int, bytes], code: int
) -> None:
    """The failure of an earlier operation takes precedence."""
    found = decoded(14, jute.multi_record((2, text("/x") + i32(-1)), operation))
    first, second = found.operations
    assert first == rq.Delete("/x", -1)
    assert (type(second), second.code) == (rq.Refuse, code)


def test_inside_a_multi_the_flags_set_the_create_mode_whatever_the_opcode() -> None:
    for kind in (1, 15, 19):
        for flags in range(5):
            record = jute.multi_record((kind, jute.create_record("/a", b"", flags)))
            assert decoded(14, record).operations == (rq.Create("/a", b"", OPEN, flags, 0),)
    record = jute.multi_record((21, jute.create_record("/a", b"", 1, ttl_ms=5)))
    assert decoded(14, record).operations == (rq.Create("/a", b"", OPEN, 1, 0),)


@pytest.mark.parametrize(
    "operation",
    [
        (1, jute.create_record("/a", flags=5)),
        (19, jute.create_record("/a", flags=6)),
        (1, jute.create_record(None)),
        (13, text(None) + i32(-1)),
        (4, text("/a") + flag(0)),
        (8, text("/a") + flag(0)),
        (7, text("/a") + jute.acl(jute.OPEN) + i32(0)),
        (99, b""),
        (205, i32(-8) + text("refuse")),
        (0, b""),
    ],
)
def test_an_unsupported_operation_or_null_path_fails_the_whole_multi(
    operation: tuple[int, bytes],
) -> None:
    record = jute.multi_record((2, text("/x") + i32(-1)), operation)
    assert isinstance(decoded(14, record), ProtocolError)


@pytest.mark.parametrize(
    "operation", [(2, text("/a") + i32(0)), (12, text("/a") + flag(0)), (4, text(None) + flag(0))]
)
def test_an_unsupported_operation_or_null_path_fails_the_whole_multi_read(
    operation: tuple[int, bytes],
) -> None:
    """Only getData and the original getChildren are supported."""
    record = jute.multi_record((4, text("/x") + flag(0)), operation)
    assert isinstance(decoded(22, record), ProtocolError)


def test_a_multi_without_its_end_marker_is_a_protocol_error() -> None:
    record = jute.multi_record((13, text("/") + i32(-1)))[:-9]
    assert isinstance(decoded(14, record), ProtocolError)


# --- rejected requests ----------------------------------------------------------------------------


@pytest.mark.parametrize("operation", [0, 10, 13, 20, 23, 99, 108, 205, -1, -10, -12, 2**31 - 1])
def test_unknown_operations_end_the_connection(operation: int) -> None:
    """The reply is Unimplemented (−6). The check operation (13) is valid only inside a multi."""
    found = decoded(operation, text("/a"), i32(0))
    assert isinstance(found, rq.HangUp)
    assert isinstance(found.error, UnimplementedError)


def test_a_null_sasl_token_is_empty_and_a_truncated_one_fails_authentication() -> None:
    assert decoded(102, buffer(b"token")) == rq.Sasl(b"token")
    assert decoded(102, buffer(None)) == rq.Sasl(b"")
    assert isinstance(decoded(102, i32(5)).error, AuthFailedError)


@pytest.mark.parametrize(
    ("operation", "record"),
    [
        (106, text("/a") + i32(2)),
        (106, text("/a") + i32(-1)),
        (17, text("/a") + i32(0)),
        (18, text("/a") + i32(6)),
        (101, i64(1) + i32(-1) + jute.texts([]) * 2),
        (105, i64(1) + jute.vector([text(None)]) + jute.texts([]) * 4),
        (4, i32(-2)),
        (4, i32(2**31 - 1)),
        (105, i64(1) + i32(2**31 - 1)),
        (1, text("/a") + buffer(b"") + i32(2**31 - 1)),
        (6, b""),
    ],
)
def test_invalid_modes_nulls_and_lengths_in_a_record_are_protocol_errors(
    operation: int, record: bytes
) -> None:
    assert isinstance(decoded(operation, record), ProtocolError)


def test_a_negative_count_is_an_empty_vector() -> None:
    """In ZooKeeper, the loop over such a vector does not run."""
    found = decoded(105, i64(1) + i32(-7) + jute.texts([]) * 4)
    assert found == rq.SetWatches(1, (), (), (), (), ())


def test_a_null_auth_scheme_decodes_as_empty() -> None:
    assert decoded(100, i32(0), text(None), buffer(b"x")) == rq.Auth("", b"x")


@pytest.mark.parametrize(
    ("record", "error"),
    [
        (i32(0) + text("digest") + buffer(None), AuthFailedError),
        (i32(0) + text("digest") + i32(9) + b"short", ProtocolError),
        (b"", ProtocolError),
    ],
)
def test_auth_with_a_null_or_truncated_credential_closes_the_connection(
    record: bytes, error: type
) -> None:
    found = decoded(100, record)
    assert isinstance(found, rq.HangUp)
    assert isinstance(found.error, error)


def test_the_codecs_errors_map_to_zookeepers_error_codes() -> None:
    refused = [ProtocolError, BadArgumentsError, NoNodeError, TooLargeError, AuthFailedError]
    assert [error.zookeeper_code for error in refused] == [-5, -8, -101, -8, -115]
    assert all(issubclass(error, CoordError) for error in refused)
