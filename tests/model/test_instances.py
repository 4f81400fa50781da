"""Encoding and validation of the records of service instances."""

from __future__ import annotations

import json

import pytest

from coord.model.errors import BadArgumentsError
from coord.model.instances import Instance, decode_instance

UNSAFE = ["a b", "a\n", "a;b", "$(x)", "a#", "{{a}}", 'a"', "-a", "é", "a/b", "a\0", "a" * 301]


def record(**fields):
    """A valid record with ``fields`` replaced."""
    return json.dumps({"address": "10.0.0.1", "port": 80, **fields}).encode()


def test_record_round_trip():
    """Every field survives encoding, and keys of later releases are ignored."""
    instance = Instance(
        service="web", id="w", address="::1", port=1, weight=256, tags=("a", "zone=b"),
        backup=True, healthy=False, draining=True, failure="né", failure_ms=5,
    )  # fmt: skip
    assert decode_instance("web", "w", instance.encode()) == instance
    assert decode_instance("web", "w", record(later=1, id="x", service="y")).id == "w"


@pytest.mark.parametrize(
    ("data", "endpoint"),
    [
        (b"10.0.0.1:80\n", "10.0.0.1:80"),
        (b"[2001:DB8:0::1]:443", "[2001:db8::1]:443"),
        (b"App_1.Example.COM.:80", "app_1.example.com:80"),
        (b"3f2a9c1b7d4e:80", "3f2a9c1b7d4e:80"),
        (b"\xef\xbb\xbf" + record(), "10.0.0.1:80"),
    ],
)
def test_addresses_are_decoded_to_a_canonical_form(data, endpoint):
    """Plain ``host:port`` data, as a group member may have, decodes as a healthy instance."""
    instance = decode_instance("web", "w", data)
    assert (instance.endpoint, instance.status, instance.weight) == (endpoint, "healthy", 1)


@pytest.mark.parametrize("text", UNSAFE, ids=lambda text: ascii(text[:8]))
def test_unsafe_text_is_rejected_everywhere(text):
    """No name, tag or address can carry configuration or shell syntax."""
    for service, name, data in [
        (text, "w", record()),
        ("web", text, record()),
        ("web", "w", record(tags=[text])),
        ("web", "w", record(address=text)),
        ("web", "w", record(address=f"fe80::1%{text}")),
    ]:
        with pytest.raises(BadArgumentsError):
            decode_instance(service, name, data)


def test_malformed_records_raise_only_bad_arguments():
    """Service views catch only BadArgumentsError, so any other exception would stop them."""
    wrong = [None, [[]], {}, 1.5, -1, 10**30]
    fields = Instance(service="web", address="a", port=1).fields()
    addresses = ["0.0.0.0", "::", "10.1", "0x7f000001", "1.2.3.256", "a..b", "a:80", ""]
    for data in [
        *(b"", b"\xff", b"{", b"{}", b"[]", b"null", b"a:0", b"a:65536", b"::1:80"),
        b'{"a":' + b"[" * 16_000,
        b'{"port":' + b"9" * 5_000 + b"}",
        record(padding="x" * 20_000),
        *(record(port=True), record(weight=0), record(weight=257), record(tags="ab")),
        *(record(**{name: value}) for name in fields for value in wrong),
        *(record(address=address) for address in addresses),
    ]:
        with pytest.raises(BadArgumentsError):
            decode_instance("web", "w", data)


def test_the_failure_text_is_escaped_and_truncated():
    """The output of a health check must not break a terminal or make the record too large."""
    instance = decode_instance("web", "w", record(failure="a\n\x1b\ud800" + "😀" * 900))
    assert instance.failure.startswith(r"a\n\x1b\ud800")
    assert decode_instance("web", "w", instance.encode()) == instance
    assert len(instance.failure) == 500


def test_metadata_round_trips_and_is_omitted_if_empty():
    """An instance with metadata stays hashable."""
    instance = Instance(service="web", address="a", port=1, meta={"url": "https://a/b", "v": "1"})
    assert {decode_instance("web", "a:1", instance.encode())} == {instance}
    assert b"meta" not in Instance(service="web", address="a", port=1).encode()


@pytest.mark.parametrize(
    "meta",
    [
        [],
        "a",
        {"a": 1},
        {"a": ""},
        {"a b": "c"},
        {"a": "b;\nc"},
        {f"k{n}": "v" * 500 for n in range(20)},
    ],
    ids=range(7),
)
def test_unsafe_metadata_is_rejected_on_write_and_ignored_on_read(meta):
    """Releases without metadata ignore it too."""
    with pytest.raises(BadArgumentsError, match="metadata"):
        Instance(service="web", address="a", port=1, meta=meta)
    assert decode_instance("web", "w", record(meta=meta)).meta == {}
