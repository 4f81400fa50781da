"""The readable export keeps every byte, and errors in a file are reported with line and column."""

from __future__ import annotations

import json
from contextlib import suppress

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from coord.model.acl import ALL, OPEN, READ, Acl
from coord.model.errors import BadArgumentsError
from coord.model.limits import DATA_BYTES_MAX, TTL_MS_MAX
from coord.model.paths import check_path
from coord.model.steps import to_end
from coord.model.znode import CreateMode
from coord.revert import readable
from coord.revert.readable import Entry, Export

HASH = "lY9baEGwXmwZENqmbVGJ3Vd1oH0="


def write(export):
    return bytes(to_end(readable.write(export)))


def read(text):
    return to_end(readable.read(text.encode() if isinstance(text, str) else text))


def is_valid(path):
    with suppress(BadArgumentsError):
        check_path(path)
        return True
    return False


def texts(awkward, **sizes):
    return st.text(st.sampled_from(awkward) | st.characters(codec="utf-8"), **sizes)


NAMES = texts('. "\\%:\u00a0\u2028\u202e\u0301é😀', min_size=1, max_size=4)
PATHS = st.lists(NAMES, max_size=3).map(lambda it: "/" + "/".join(it)).filter(is_valid)
VALUES = st.binary() | texts('\n\r\t "\\\ufeff\x7f\x85\x1b\0\U000e0001').map(str.encode)
ACL_ENTRIES = st.builds(
    Acl,
    st.integers(0, 63),
    st.sampled_from(["world", "digest", "ip", "sasl", "x509", "a:b"]),
    st.sampled_from(["anyone", f"ann:{HASH}", "ann:x", "ann:pw", "::1/64", "CN=a,O=b"])
    | texts(":"),
)
TYPES = st.sampled_from(
    [(None, 0), (CreateMode.PERSISTENT, 0), (CreateMode.CONTAINER, 0)]
) | st.tuples(st.just(CreateMode.PERSISTENT_TTL), st.integers(1, TTL_MS_MAX))
ENTRIES = st.builds(
    lambda data, acl, kind, counter: Entry(data, acl, *kind, counter),
    st.none() | VALUES,
    st.none() | st.lists(ACL_ENTRIES, min_size=1, max_size=3).map(tuple),
    TYPES,
    st.integers(0, 2**32 - 1),
)
EXPORTS = st.builds(
    Export,
    st.none() | PATHS,
    st.dictionaries(PATHS, ENTRIES, max_size=4),
    st.lists(PATHS, max_size=2).map(sorted).map(tuple),
)
SAMPLE = Export(
    "/app",
    {
        "/db-old": Entry(b"\xef\xbb\xbfa\r\nb", (Acl(READ, "ip", "::1"), Acl(ALL, "sasl", "ann"))),
        "/db/key": Entry(b"\xff\0", OPEN, CreateMode.PERSISTENT_TTL, 5_000),
        "/db": Entry(b"host=prod\nport=5432\n", OPEN),
        "/": Entry("grüße\n".encode(), OPEN, CreateMode.CONTAINER),
    },
)
TEXT = r"""{
  "coord_export": 1,
  "path": "/app",
  "znodes": {
    ".": {
      "value": "grüße\n",
      "acl": ["world:anyone:cdrwa"],
      "type": "container"
    },
    "db": {
      "lines": [
        "host=prod",
        "port=5432",
        ""
      ],
      "acl": ["world:anyone:cdrwa"]
    },
    "db/key": {
      "base64": "/wA=",
      "acl": ["world:anyone:cdrwa"],
      "type": "ttl",
      "ttl_ms": 5000
    },
    "db-old": {
      "lines": [
        "\ufeffa\r",
        "b"
      ],
      "acl": [
        "ip:::1:r",
        "sasl:ann:cdrwa"
      ]
    }
  }
}
"""


def test_the_layout_of_format_version_1_is_stable():
    """People keep exports in Git, where any change of layout would change every file."""
    assert write(SAMPLE).decode() == TEXT
    assert read(TEXT) == SAMPLE


@pytest.mark.slow
@given(EXPORTS)
@example(Export(None, {"/": Entry(('"\u200bé' * 5_000).encode()), "/a": Entry(b"a" * 8_192)}))
@example(Export(None, {"/": Entry(b"\xff" * DATA_BYTES_MAX)}))
def test_everything_survives_a_round_trip(export):
    text = write(export)
    assert read(text) == export
    assert write(export._replace(znodes=dict(reversed(export.znodes.items())))) == text
    assert text.decode().replace("\n", "").isprintable()


@pytest.mark.slow
@given(EXPORTS, st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]), st.sampled_from([None, "\t"]))
def test_a_reformatted_or_re_encoded_export_reads_the_same(export, encoding, indent):
    text = json.dumps(json.loads(write(export)), indent=indent, sort_keys=True)
    assert read(text.replace("\n", "\r\n").encode(encoding)) == export


@given(st.integers(0, len(TEXT)), st.integers(0, 3), st.text('{}[]",:\\ 0a.\n', max_size=2))
def test_an_edited_file_is_rejected_or_read_as_the_json_module_reads_it(at, removed, added):
    text = TEXT[:at] + added + TEXT[at + removed :]
    with suppress(BadArgumentsError):
        export = read(text)
        assert read(json.dumps(json.loads(text))) == export


def test_a_stored_name_that_looks_like_a_list_of_acl_entries_is_read():
    text = write(SAMPLE._replace(znodes={"/": Entry(acl=OPEN)})).decode()
    (entry,) = read(text.replace("world:", "sasl:bob:r,world:")).znodes["/"].acl
    assert entry == Acl(ALL, "sasl", "bob:r,world:anyone")


def test_an_integer_may_be_written_with_a_decimal_point():
    assert read(TEXT.replace("5000", "5000.0")) == SAMPLE


def test_a_truncated_file_is_always_rejected():
    raw = TEXT.encode().rstrip()
    for length in range(len(raw)):
        with pytest.raises(BadArgumentsError, match=r"^line \d+, column \d+"):
            read(raw[:length])


@pytest.mark.parametrize(
    ("line", "column", "problem"),
    [
        ('"a": {"value": 5432}', 16, "put a number or JSON in quotes"),
        ('"a": {"value": {"on": true}}', 16, "put a number or JSON in quotes"),
        ('"a": {"value": null}', 16, "expected a string"),
        ('"a": {"value": ["x"]}', 16, 'use "lines"'),
        ('"a": "text"', 6, 'an object such as {"value": "text"}'),
        ('"a": {"Value": ""}', 7, 'in znode "a": unknown key "Value"; did you mean "value"?'),
        ('"a": {"acls": []}', 7, 'did you mean "acl"?'),
        ('"a": {"port": "1"}', 7, 'the keys here are "value", '),
        ('"a": {}, "a": {}', 10, '"a" appears twice'),
        ('"a": {"value": "", "value": ""}', 20, '"value" appears twice'),
        ('"a": {"value": "", "lines": []}', 20, "give only one of"),
        ('"a": {"lines": [1]}', 17, "expected a string"),
        ('"a": {"base64": "a b"}', 17, "not base64"),
        ('"a": {"base64": "é"}', 17, "not base64"),
        ('"a": {"value": "C:\\dir"}', 19, "for a backslash"),
        ('"a": {"value": "\\ud800"}', 16, "surrogate"),
        ('"a": {"value": "x\ny"}', 18, "must end on its line"),
        ('"a": {"acl": []}', 7, "cannot be empty"),
        ('"a": {"acl": "sasl:ann:r"}', 14, "expected a list"),
        ('"a": {"acl": ["sasl:ann:rx"]}', 15, "letters of cdrwa"),
        ('"a": {"acl": ["digest:ann:hunter2:r"]}', 15, "never a password"),
        ('"a": {"acl": [{"id": "anyone"}]}', 15, 'needs "scheme"'),
        ('"a": {"acl": ["auth::cdrwa"]}', 7, "who loads the file"),
        ('"a": {"acl": [{"scheme": "inherit", "id": "caller", "perms": 1}]}', 7, "who loads"),
        ('"a": {"type": "ephemeral"}', 15, "the type must be"),
        ('"a": {"ttl_ms": 5}', 1, "together"),
        ('"a": {"type": "ttl"}', 1, "together"),
        ('"a": {"type": "ttl", "ttl_ms": 1.5}', 32, "a whole number"),
        ('"a": {"type": "ttl", "ttl_ms": "5"}', 32, "without quotes"),
        ('"/app/a": {}', 1, "not a relative path"),
        ('"": {}', 1, "not a relative path"),
        ('"a/": {}', 1, "must not end with /"),
        ('"../a": {}', 1, "relative segments"),
        ('"a": {},', 8, "no comma before }"),
        ('"a": {} "b": {}', 9, "expected a comma"),
        ("// a", 1, "no comments"),
        ("<<<<<<< HEAD", 1, "merge conflict"),
        pytest.param(f'"a": {{"value": "{"x" * 2**20}"}}', 7, "at most 1,048,575", id="large"),
    ],
)
def test_an_invalid_entry_is_rejected_with_its_line_and_column(line, column, problem):
    with pytest.raises(BadArgumentsError, match=rf"^line 2, column {column}\b") as caught:
        read(f'{{"coord_export": 1, "znodes": {{\n{line}\n}}}}')
    assert problem in str(caught.value)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('{"coord_export": 2, "new": 1}', "version 2; upgrade coord"),
        ('{"znodes": {}}', 'needs the keys "coord_export"'),
        ('{"coord_export": 1}', 'and "znodes"'),
        ("[]", "expected an export"),
        (TEXT + TEXT, "expected the end of the file"),
        (TEXT.encode("latin-1"), "line 6, column 19: this is not Unicode text"),
    ],
    ids=["newer", "no version", "no znodes", "array", "two exports", "Latin-1"],
)
def test_another_kind_of_file_is_refused(text, problem):
    with pytest.raises(BadArgumentsError, match=problem):
        read(text)
