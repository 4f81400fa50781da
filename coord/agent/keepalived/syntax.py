"""Read keepalived.conf into statements, and keep track of those that a translation has used."""

from __future__ import annotations

import glob
import itertools
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text
from coord_client._runtime.files import read_bytes

_FILE_BYTES_MAX: Final = 4 * 1_024 * 1_024
_DEPTH_MAX: Final = 20
"""The nesting limit for blocks, includes and parameters. It also stops circular references."""
_LINES_MAX: Final = 200_000
_LINE_CHARACTERS_MAX: Final = 100_000
_TOKEN: Final = re.compile(
    r"""(?P<comment>[#!].*)|(?P<brace>[{}])|"""
    r"""(?P<word>(?:\$\{[\w ]+\}|\\.|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|[^\s"'{}#!])+)|"""
    r"(?P<bad>\S)"
)
_QUOTED: Final = re.compile(r"""(?P<escape>\\.)|(["'])(?P<inner>(?:\\.|(?!\2)[^\\])*)\2""")
_PASSWORD: Final = re.compile(r"""(?<![^\s{])auth_pass\s+("[^"]*"|\S+)""")
_PARAMETER: Final = re.compile(r"\$\{([A-Za-z_]\w*)\}|\$([A-Za-z_]\w*)(?=\s|$)")


class Remark(NamedTuple):
    """How the translation differs from a statement."""

    text: str
    is_risk: bool
    """Whether the difference can cost availability or data. If so, ``text`` should give advice."""


@dataclass(eq=False)
class Statement:
    """A line of words, with the statements of its block if it has one."""

    words: list[str]
    file: str = ""
    line: int = 0
    last_line: int = 0
    children: list[Statement] = field(default_factory=list)
    is_used: bool = False
    remarks: list[Remark] = field(default_factory=list)

    @property
    def keyword(self) -> str:
        return self.words[0]

    @property
    def argument(self) -> str:
        return "".join(self.words[1:2])

    def find(self, *keywords: str) -> list[Statement]:
        return [each for each in self.children if each.keyword in keywords]

    def take(self, *keywords: str) -> list[Statement]:
        """Mark the matching children as used and return them."""
        found = self.find(*keywords)
        for each in found:
            each.is_used = True
        return found

    def first(self, keyword: str) -> Statement | None:
        """Return the first child with ``keyword``, and omit later matches, as keepalived does."""
        found = self.find(keyword)
        for each in found[1:]:
            each.omit("keepalived uses only the first of these lines", is_risk=False)
        return found[0] if found else None

    def text(self, *keywords: str) -> str:
        """Mark the last matching child as used and return its argument, or an empty string."""
        found = self.find(*keywords)
        if not found:
            return ""
        for each in found[:-1]:
            each.omit("a later line replaces it", is_risk=False)
        found[-1].is_used = True
        return found[-1].argument

    def number(self, *keywords: str, low: float = 0, high: float = 86_400) -> float | None:
        """Like :meth:`text`, but return a number, or None if it is absent or invalid."""
        text = self.text(*keywords)
        if re.fullmatch(r"-?[0-9]{1,9}(\.[0-9]{0,9})?|\.[0-9]{1,9}", text):
            value = float(text)
            if low <= value <= high:
                return int(value) if value.is_integer() else value
        for each in self.find(*keywords)[-1:]:
            each.omit(f"the default is used instead; give a number from {low:g} to {high:g}")
        return None

    def omit(self, reason: str, *, is_risk: bool = True) -> None:
        """Have the report list the statement and its block as left out."""
        self.is_used, self.remarks = False, [Remark(reason, is_risk)]

    def remark(self, text: str, *, is_risk: bool = True) -> None:
        """Record how this statement's translation behaves differently."""
        if (text, is_risk) not in self.remarks:
            self.remarks.append(Remark(text, is_risk))


def read(path: Path, config_id: str) -> Statement:
    """Parse a file and its includes for the host ``config_id``. Raises ConfigError."""
    root = Statement([""], is_used=True)
    blocks = [root]
    source = _Preprocessor(config_id)
    for file, number, text in source.lines(path, 0):
        current: Statement | None = None
        for token in _tokens(text):
            siblings, where = blocks[-1].children, f"{file}, line {number}"
            if token["bad"]:
                raise ConfigError(f"{where}: a quotation mark is not closed")
            if token["word"]:
                if current is None:
                    siblings.append(current := Statement([], file, number, number))
                current.words.append(unquote(token["word"]))
            elif token["brace"] == "{":
                if not siblings or len(blocks) > _DEPTH_MAX:
                    raise ConfigError(f"{where}: unexpected {{")
                blocks.append(siblings[-1])
                current = None
            elif token["brace"] and len(blocks) == 1:
                source.skip("}", file, number, "keepalived ignores a spare brace", is_risk=False)
            elif token["brace"]:
                closed, current = blocks.pop(), None
                closed.last_line = number if closed.file == file else closed.line
    for block in blocks[1:]:
        reason = "this block is not closed, so it takes in the rest of the file; add the brace"
        source.skip("}", block.file, block.line, reason)
    root.children += source.skipped()
    return root


def _tokens(text: str) -> Iterator[re.Match[str]]:
    # Remove passwords first: they may contain anything, and must stay out of the report.
    return _TOKEN.finditer(_PASSWORD.sub("auth_pass", text))


def unquote(word: str) -> str:
    """Remove the quotation marks. Backslashes stay, because only commands interpret them."""
    return _QUOTED.sub(lambda found: found["escape"] or found["inner"], word)


class _Preprocessor:
    """Resolves includes, conditional lines and parameters."""

    def __init__(self, config_id: str) -> None:
        self._config_id = config_id
        self._parameters = {"_INSTANCE": config_id}
        self._count = 0
        self._skipped: list[Statement] = []
        self._is_id_expected = False
        """Whether an ``@`` condition has named ``config_id`` or was negated. If none has, the user
        may have given the wrong id."""

    def skip(
        self, keyword: str, file: Path | str, number: int, reason: str, *, is_risk: bool = True
    ) -> None:
        self._skipped.append(line := Statement([keyword], str(file), number, number))
        line.omit(reason, is_risk=is_risk)

    def skipped(self) -> list[Statement]:
        """Return the skipped lines. Call this after reading the whole file."""
        conditional = [each for each in self._skipped if each.keyword.startswith("@")]
        if conditional and not self._is_id_expected:
            conditional[0].omit(f"no line is for {self._config_id}; give this host's --config-id")
        return self._skipped

    def lines(self, path: Path, depth: int) -> Iterator[tuple[str, int, str]]:
        """Yield (file, line number, text) for each preprocessed line."""
        self._parameters["_PWD"] = folder = str(path.absolute().parent)
        pending, first = "", 0
        # keepalived accepts any encoding, so comments and passwords need not be UTF-8.
        content = decode_text(
            read_bytes(path, bytes_max=_FILE_BYTES_MAX), str(path), errors="replace"
        )
        for number, line in enumerate(re.split("[\r\n]", content), 1):
            # Replace no-break spaces, which come from copying web pages.
            text = pending + line.replace("\u00a0", " ").strip()
            first = first if pending else number
            if text.endswith("\\") and re.match(r"(@\S+\s+)*\$\w+=", text):
                pending = f"{text[:-1]}\n"
                continue
            pending = ""
            for each in self._expand(text, path, first, 0):
                if found := re.match(r"include[rmwba]?\s+([^#!]+)", each):
                    yield from self._include(found[1].strip(" \t\"'"), path, first, depth)
                    self._parameters["_PWD"] = folder
                else:
                    yield str(path), first, each

    def _include(
        self, pattern: str, path: Path, number: int, depth: int
    ) -> Iterator[tuple[str, int, str]]:
        if depth >= _DEPTH_MAX:
            raise ConfigError(f"{path}, line {number}: the includes are circular")
        for choice in _alternatives(pattern.replace("\0", "")):
            self._spend(choice, path, number, depth)
            matches = sorted(glob.glob(choice, root_dir=path.parent))  # noqa: PTH207 - absolute too
            files = [path.parent / each for each in matches if (path.parent / each).is_file()]
            if not files and "*" in choice and os.access((path.parent / choice).parent, os.R_OK):
                self.skip("include", path, number, f"no file matches {choice}", is_risk=False)
            elif not files:
                reason = f"no file matches {choice}; run this command on the host, as root"
                self.skip("include", path, number, reason)
            for each in files:
                if each.stat().st_mode & 0o111:
                    reason = f"keepalived skips the executable file {each}; to use it, chmod -x it"
                    self.skip("include", path, number, reason)
                else:
                    yield from self.lines(each, depth + 1)

    def _spend(self, text: str, path: Path, number: int, depth: int) -> None:
        self._count += 1
        if depth > _DEPTH_MAX or self._count > _LINES_MAX or len(text) > _LINE_CHARACTERS_MAX:
            raise ConfigError(f"{path}, line {number}: too much text, or a circular parameter")

    def _expand(self, text: str, path: Path, number: int, depth: int) -> Iterator[str]:
        self._spend(text, path, number, depth)
        if "\ufffd" in text and any("\ufffd" in (each["word"] or "") for each in _tokens(text)):
            raise ConfigError(f"{path} is not valid UTF-8 (line {number}); save it as UTF-8")
        if found := re.match(r"@(\^?)(\S+)\s*(.*)", text, re.DOTALL):
            self._is_id_expected |= bool(found[1]) or found[2] == self._config_id
            if (found[2] == self._config_id) != bool(found[1]):
                yield from self._expand(found[3], path, number, depth + 1)
            else:
                reason = f"it does not apply to the --config-id {self._config_id}"
                self.skip(f"@{found[1]}{found[2]}", path, number, reason, is_risk=False)
        elif found := re.match(r"\$([A-Za-z_]\w*)=(.*)", text, re.DOTALL):
            value = found[2] if "\n" in found[2] else re.sub(r"\s+[#!].*", "", found[2])
            self._parameters[found[1]] = value.strip()
        elif text.startswith("~"):
            self.skip(text.partition("(")[0], path, number, "write the repeated lines out")
        elif not text.startswith(("#", "!")):
            replaced = _PARAMETER.sub(lambda m: self._parameters.get(m[1] or m[2], m[0]), text)
            if replaced == text:
                yield text
                return
            for line in replaced.split("\n"):
                yield from self._expand(line.strip(), path, number, depth + 1)


def _alternatives(pattern: str) -> Iterator[str]:
    """Expand each ``{a,b}`` of a file name pattern."""
    parts = re.split(r"\{([^{}]*,[^{}]*)\}", pattern)
    choices = [each.split(",") if index % 2 else [each] for index, each in enumerate(parts)]
    return map("".join, itertools.product(*choices))
