"""Formatting of tables, values, times and JSON."""

from __future__ import annotations

import click
import pytest

from coord.cli.common import output
from coord.model.text import listed
from coord.model.znode import Stat


def test_table_aligns_columns() -> None:
    """Off a terminal a table is aligned text: numbers to the right, words to the left."""
    table = output.Table(("name", "version"))
    table.add("a", 1)
    table.add(output.Cell("longer", output.GOOD), 100)

    assert table.lines() == [
        "name    version",
        "a             1",
        "longer      100",
    ]


def test_an_empty_table_prints_only_its_header() -> None:
    assert output.Table(("node", "role")).lines() == ["node  role"]


@pytest.mark.parametrize(
    ("data", "fields"),
    [
        (b"text", {"value": "text"}),
        ("…".encode(), {"value": "…"}),
        (b"", {"value": ""}),
        (None, {"value": None}),
        (b"\xff\x00", {"value_base64": "/wA="}),
    ],
)
def test_json_shows_text_values_as_text_and_binary_values_as_base64(
    data: bytes | None, fields: dict[str, str]
) -> None:
    assert output.data_fields("value", data) == fields


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"plain", "plain"),
        (b"two\nlines", "two\\nlines"),
        (b"\xff\xfe", "<2 bytes>"),
        (b"x" * 61, "x" * 59 + "…"),
        (None, ""),
    ],
)
def test_a_value_in_a_table_is_one_printable_line_of_limited_length(
    data: bytes | None, text: str
) -> None:
    assert output.shown(data) == text


def test_timestamps_are_printed_in_utc_with_milliseconds() -> None:
    """UTC makes the times of different servers comparable."""
    assert output.moment(1_000) == "1970-01-01 00:00:01.000Z"
    assert output.moment(0) == ""


@pytest.mark.parametrize(
    ("milliseconds", "text"),
    [(12, "12 ms"), (3_400, "3.4 s"), (300_000, "5 min"), (7_560_000, "2.1 h")],
)
def test_elapsed_chooses_its_unit(milliseconds: int, text: str) -> None:
    """A duration is printed in the unit that a person would use."""
    assert output.elapsed(milliseconds) == text


def test_listed_joins_items_with_commas_and_a_final_and() -> None:
    assert listed([]) == ""
    assert listed([1]) == "1"
    assert listed([1, 2, 3]) == "1, 2 and 3"


def test_stat_has_every_field() -> None:
    """JSON shows the whole Stat, under the names of the library."""
    stat = Stat(1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11)

    assert list(output.stat_fields(stat)) == list(Stat._fields)
    assert output.stat_fields(stat)["mzxid"] == 2


@pytest.mark.parametrize("terminal", ["xterm", "dumb"])
@pytest.mark.parametrize("columns", ["20", "80"])
def test_a_table_is_not_truncated_or_wrapped_on_a_narrow_or_dumb_terminal(
    monkeypatch, capsys, terminal, columns
):
    monkeypatch.setenv("COLUMNS", columns)
    monkeypatch.setenv("TERM", terminal)
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    table = output.Table(("task", "state", "details"))
    table.add("vip 10.0.0.100/24", output.Cell("leading", output.GOOD), "long " * 40 + "text")
    table.add("dns", "serving", "")
    table.show()

    assert click.unstyle(capsys.readouterr().out).splitlines() == table.lines()
