r"""Split an operation of ``coord txn`` into words, following shell quoting rules.

A shell removes quotes and backslashes, which turns {"a":"b"} into {a:b} and C:\dir into C:dir.
This module does the same, because existing scripts rely on it. However, a value that is a JSON
object or array is kept as written. A badly quoted value that looks like JSON is refused if it would
lose quotes and end up invalid.
"""

from __future__ import annotations

import json
import re
import shlex
import unicodedata
from typing import Final, NamedTuple

_SPACE: Final = " \t\r\n"
_QUOTED: Final = r"""'[^']*'|"(?:[^"\\]|\\.)*\""""
_WORD: Final = re.compile(rf"""(?:{_QUOTED}|\\.|[^{_SPACE}'"\\])+(?![^{_SPACE}])""", re.DOTALL)
_START: Final = re.compile(f"[^{_SPACE}]")
_QUOTED_OR_BLANK: Final = re.compile(
    rf"{_QUOTED}|\\.|(?P<blank>[\s\u180e\u200b\u2060-\u2064\u2800\u3164\ufeff\uffa0])", re.DOTALL
)
"""Finds the spaces and invisible separators in a word that are neither quoted nor escaped. The
joiners U+200C and U+200D are not among them, because they belong to Persian words and to emoji."""
_WHOLLY_QUOTED: Final = re.compile(
    r"""(?:'[^']*'(?!')|"(?:[^"\\]|\\.)*"(?!")|\\['"])+""", re.DOTALL
)
"""Matches a fully quoted word, including 'it'\\''s' and 'it'"'"'s', which programs write when they
quote for a shell."""
_ESCAPED: Final = re.compile(r"""(?:[^'"\\]|\\[][\s!"#$&'()*,;<=>?\\^`{|}~])+""")
"""Matches typical output of printf %q: no bare quotes, and backslashes only where a shell could
need them."""
_APOSTROPHES: Final = re.compile(r"""[^'"]*\w'\w[^']*\s[^']*\w'\w""")
"""Matches apostrophes that would make a shell join two words, as in ``/o'brien it's``."""
_BRACKETED: Final = re.compile(r"""[{[].*|"[{[].*[]}]\"""", re.DOTALL)
"""Matches a word that looks like JSON, even inside double quotes with unescaped inner quotes."""
_JSON: Final = json.JSONDecoder(strict=False, parse_int=str)


class Word(NamedTuple):
    text: str
    start: int
    end: int
    is_doubtful: bool = False
    """Whether the word has lost quotes or backslashes that may have been data."""


class QuotingError(ValueError):
    """A badly quoted word. If the word is the operation's value, ``value_at`` is its offset."""

    def __init__(self, reason: str, value_at: int | None) -> None:
        super().__init__(reason)
        self.value_at = value_at


def value_index(words: list[Word]) -> int | None:
    """Return the index of the value in an operation that begins with ``words``, if any."""
    match [word.text for word in words[:3]]:
        case ["create", "-s", *_]:
            return 3
        case ["create" | "set", *_]:
            return 2
        case ["compare", _, "value", *_]:
            return 4
    return None


def split(line: str) -> list[Word]:
    """Split one operation into words. Raises QuotingError."""
    words: list[Word] = []
    end = 0
    while found := _START.search(line, end):
        if len(words) == value_index(words):
            words.append(_value(line, found.start()))
        else:
            words.append(_word(line, found.start(), is_value=False))
        end = words[-1].end
    return words


def quoted(value: str) -> str:
    """Quote ``value`` so that ``split`` returns it unchanged."""
    return '"' + re.sub(r'(["\\])', r"\\\1", value) + '"'


def _value(line: str, start: int) -> Word:
    if end := _json_end(line, start):
        return Word(line[start:end], start, end)
    word = _word(line, start, is_value=True)
    written = line[start : word.end]
    if word.text == written or _WHOLLY_QUOTED.fullmatch(written):
        return word
    if _ESCAPED.fullmatch(written):
        return word._replace(is_doubtful=not re.search(r"""[\s'"]""", word.text))
    loses_quotes = any(word.text.count(quote) < written.count(quote) for quote in "'\"")
    if loses_quotes and _BRACKETED.fullmatch(written) and not _json_end(word.text, 0):
        raise QuotingError("the value is not valid JSON, and would lose its quotes", start)
    return word._replace(is_doubtful=True)


def _json_end(line: str, start: int) -> int:
    """If the word at ``start`` is a JSON object or array, return its end. Otherwise return 0."""
    if line[start] not in "{[":
        return 0
    try:
        _, end = _JSON.raw_decode(line, start)
    except (ValueError, RecursionError):
        return 0
    return end if end == len(line) or line[end] in _SPACE else 0


def _word(line: str, start: int, *, is_value: bool) -> Word:
    found = _WORD.match(line, start)
    if found is None:
        reason = "No closing quotation, or a backslash at the end"
        raise QuotingError(reason, start if is_value else None)
    for part in _QUOTED_OR_BLANK.finditer(found[0]):
        if blank := part["blank"]:
            name = unicodedata.name(blank, "control character").lower()
            raise QuotingError(
                f"U+{ord(blank):04X} ({name}) is outside quotes; replace it with an ordinary space,"
                " delete it, or quote the word that it belongs to",
                None,
            )
    is_joined = not is_value and bool(_APOSTROPHES.match(found[0]))
    return Word(shlex.split(found[0])[0], start, found.end(), is_joined)
