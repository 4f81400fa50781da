"""The syntax of the operations of ``coord txn``."""

from __future__ import annotations

import json
import re
import shlex

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from coord.cli.data import txn_syntax
from coord.model.errors import BadArgumentsError
from coord.model.inherit_rules import INHERITED
from coord.model.requests import Check, Compare, Create, Delete, Guard, Operation, Set
from coord.model.znode import CreateMode


@pytest.mark.parametrize(
    ("line", "operation"),
    [
        ("check /a", Check("/a", -1)),
        ("check /a 3", Check("/a", 3)),
        ("compare /a version = 3", Compare("/a", "version", "=", 3)),
        ("compare /a exists = false", Compare("/a", "exists", "=", False)),
        ("compare /a value != 'b c'", Compare("/a", "value", "!=", b"b c")),
        ("compare /a children < 0x10", Compare("/a", "children", "<", 16)),
        ("guard /leader 4711", Guard("/leader", 4711)),
        ("create /a", Create("/a", b"", INHERITED, CreateMode.PERSISTENT, 0)),
        (
            "create -s /a/n- x",
            Create("/a/n-", b"x", INHERITED, CreateMode.PERSISTENT_SEQUENTIAL, 0),
        ),
        ("set /a 'new value'", Set("/a", b"new value", -1)),
        ("set /a new 7", Set("/a", b"new", 7)),
        ("delete /a", Delete("/a", -1)),
        ("  delete /a 7  ", Delete("/a", 7)),
    ],
)
def test_each_form_of_operation_is_parsed_into_its_request(line: str, operation: Operation) -> None:
    assert txn_syntax.parse_line(line) == operation


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("remove /a", "the operation must be one of check, compare, guard, create, set, delete"),
        ("set /a", "set PATH VALUE"),
        ("set /a b 1 2", "set PATH VALUE"),
        ("check a", "it must start with /"),
        ("check /a x", "version 'x' is not a number"),
        ("compare /a size = 1", "field 'size' must be one of"),
        ("compare /a version ~ 1", "relation '~'"),
        ("compare /a exists = maybe", "true or false"),
        ("guard /a t", "token 't' is not a number"),
        ("set /a 'open", "No closing quotation"),
        ("set /a dir\\", "a backslash at the end"),
        ("check /a\rcheck /b", "its own argument, or a line that ends with LF"),
        ("-s", "the operation must be one of"),
    ],
)
def test_the_error_for_an_invalid_line_quotes_it_and_gives_the_reason(
    line: str, reason: str
) -> None:
    with pytest.raises(BadArgumentsError, match=reason) as caught:
        txn_syntax.parse_line(line)

    assert repr(line.strip()) in str(caught.value)


def test_comments_and_empty_lines_are_skipped() -> None:
    lines = ["# swap", "", "  set /a b", "   # done"]

    assert txn_syntax.parse(lines) == [Set("/a", b"b", -1)]


@pytest.mark.parametrize(
    "value",
    [
        '{"mode":"on"}',
        '{"a": 1,  "b": "it\'s # here"}',
        r'{"dir":"C:\\tmp\n","q":"\""}',
        '["a","b c"]',
        "[1, 2]",
        "#fff",
        "a#b",
        "[section]",
        "$HOME/*",
    ],
)
def test_value_is_taken_as_written(value) -> None:
    """In particular, JSON must keep its quotes."""
    assert txn_syntax.parse_line(f"set /a {value} 3") == Set("/a", value.encode(), 3)
    assert txn_syntax.parse_line(f"create -s /a {value}").data == value.encode()
    assert txn_syntax.parse_line(f"compare /a value = {value}").operand == value.encode()


@pytest.mark.parametrize(
    "written",
    [
        '"two words"',
        """'{"a": 1}'""",
        """'"on"'""",
        r'"say \"hi\" to C:\dir\\"',
        r"'it'\''s'",
        r"two\ words",
        r"it\'s",
        r"\{\"a\":\[1\,2\]\}",
        "''",
    ],
)
def test_shell_style_quoting_is_parsed_as_in_earlier_releases(written) -> None:
    warnings = []
    operation = txn_syntax.parse_line(f'set /a/"b c" {written}', warnings.append)

    assert operation == Set("/a/b c", shlex.split(written)[0].encode(), -1)
    assert not warnings


@pytest.mark.parametrize("is_argument", [False, True])
@pytest.mark.parametrize(
    ("written", "meant"),
    [
        *((it, it) for it in (
            "{'a':'b'}", '{"a":"b",}', '{"a":1}{"b":2}', "it's", "it's a's b", "two words",
            "v # comment", '<a b="c"/>',
        )),
        ('"{"mode":"on"}"', '{"mode":"on"}'),
    ],
)  # fmt: skip
def test_a_badly_quoted_value_is_refused_with_a_suggestion_that_works(
    written, meant, is_argument
) -> None:
    with pytest.raises(BadArgumentsError) as caught:
        txn_syntax.parse_line(f"set /a {written} 3", is_argument=is_argument)
    advised = str(caught.value).partition(", write: ")[2]

    line = shlex.split(advised)[0] if is_argument else advised
    assert txn_syntax.parse_line(line) == Set("/a", meant.encode(), 3)


@pytest.mark.parametrize(
    "written",
    [
        'key="a b"', r"a\.b", r"C:\dir", r"\[x\]", r"[a\-z]", "it's Bob's", "'it''s'",
        '"[INFO] "up', """'{"a":'1'}'""", """'{"a":"'b'"}'""", r'"{\"a\":"1"}"', '"a\nset "b',
    ],
)  # fmt: skip
def test_a_partly_quoted_value_is_parsed_as_in_earlier_releases_with_a_warning(written) -> None:
    (released,), warnings = shlex.split(written), []
    operation = txn_syntax.parse_line(f"set /a {written} 0x3", warnings.append)
    said, same, literal = re.split("; [a-z ]+, write: ", warnings.pop())

    assert operation == Set("/a", released.encode(), 3)
    assert said.endswith(f"is read as {released}")
    assert txn_syntax.parse_line(same, warnings.append) == operation
    assert txn_syntax.parse_line(literal, warnings.append) == Set("/a", written.encode(), 3)
    assert not warnings


@pytest.mark.parametrize(
    ("line", "paths"),
    [("create /o'brien it's", ["/obrien its"]), ("# a\nset /a b", []), ("# a\rset /a b", [])],
)
def test_words_absorbed_by_a_quote_or_a_comment_give_a_warning(line, paths) -> None:
    warnings = []

    assert [it.path for it in txn_syntax.parse([line], warnings.append)] == paths
    assert len(warnings) == 1


_AWKWARD = st.text(" \t\n'\"\\#{}[]:,$a1é")


@given(_AWKWARD)
def test_any_value_survives_quoting_by_a_program(value) -> None:
    for written in (shlex.quote(value), "'" + value.replace("'", r"'\''") + "'"):
        assert txn_syntax.parse_line(f"set /a {written}").data == value.encode()


@pytest.mark.slow
@given(st.dictionaries(_AWKWARD, st.lists(_AWKWARD)), st.sampled_from([None, 2]))
def test_any_unquoted_json_object_is_parsed_unchanged(document, indent) -> None:
    value = json.dumps(document, indent=indent, ensure_ascii=False)

    assert txn_syntax.parse_line(f"create /a {value}").data == value.encode()


_PIECES = st.sampled_from([*" \n'\"\\{}[]:,.a1", '"a"', "'a b'", '["a"]', '{"a":', "\\ "])


@pytest.mark.slow
@given(st.lists(_PIECES, min_size=1, max_size=6).map("".join))
def test_only_json_is_read_differently_from_a_shell(written) -> None:
    """Releases up to 0.5.0 split each line with shlex."""
    try:
        (released,) = shlex.split(written)
    except ValueError:
        assume(False)
    try:
        data = txn_syntax.parse_line(f"create /a {written}").data.decode()
    except BadArgumentsError:
        assert re.match(r"""\s*"?[{[].*["']""", written, re.DOTALL)
    else:
        if data != released:
            assert data == written.strip()
            assert isinstance(json.loads(data, strict=False), dict | list)


@pytest.mark.parametrize("blank", "\u00a0\u2003\u202f\u3000\u2028\u200b\u2060\ufeff\x0b\x85")
def test_a_unicode_space_or_invisible_separator_is_accepted_only_in_quotes(blank: str) -> None:
    for line in ("create /mode_on", "create_/a", "set /a on_", "set /a 'on'_7", "_delete /a"):
        with pytest.raises(BadArgumentsError, match=rf"U\+{ord(blank):04X} \(.+\) is outside"):
            txn_syntax.parse([line.replace("_", blank)])
    for written, value in (("'a_b'", "a_b"), ('"a_b"', "a_b"), (r"a\_b", "a_b"), ('["_"]',) * 2):
        operation = txn_syntax.parse_line(f"set /a {written}".replace("_", blank))
        assert operation == Set("/a", value.replace("_", blank).encode(), -1)


def test_a_no_break_space_is_named_and_a_joiner_stays_part_of_its_word() -> None:
    with pytest.raises(BadArgumentsError, match="no-break space"):
        txn_syntax.parse_line("create /mode\u00a0on")
    assert txn_syntax.parse_line("set /a 👩\u200d💻") == Set("/a", "👩\u200d💻".encode(), -1)
