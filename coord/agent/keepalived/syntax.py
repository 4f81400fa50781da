"""Read keepalived.conf into statements, and keep track of those that a translation has used."""

from __future__ import annotations

import glob
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text
from coord_client.files import read_bytes

_FILE_BYTES_MAX: Final = 4 * 1_024 * 1_024
_DEPTH_MAX: Final = 20
"""Limits the nesting of blocks, includes and parameters, of which the last two can be circular."""
_LINES_MAX: Final = 200_000
_LINE_CHARACTERS_MAX: Final = 100_000
_TOKEN: Final = re.compile(
    r"""(?P<comment>[#!].*)|(?P<brace>[{}])|"""
    r"""(?P<word>(?:\$\{\w+\}|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|[^\s"'{}#!])+)|(?P<bad>\S)"""
)
_QUOTED: Final = re.compile(r"""(["'])((?:\\.|(?!\1)[^\\])*)\1""")
_PASSWORD: Final = re.compile(r"""(?<![^\s{])auth_pass\s+("[^"]*"|\S+)""")
_PARAMETER: Final = re.compile(r"\$\{([A-Za-z_]\w*)\}|\$([A-Za-z_]\w*)(?=\s|$)")


@dataclass(eq=False)
class Statement:
    """A line of words, with the statements of its block if it has one."""

    words: list[str]
    file: str = ""
    line: int = 0
    last_line: int = 0
    children: list[Statement] = field(default_factory=list)
    is_used: bool = False
    remarks: list[str] = field(default_factory=list)
    """What is not carried over, or why."""

    @property
    def keyword(self) -> str:
        """The first word."""
        return self.words[0]

    @property
    def argument(self) -> str:
        """The second word, or an empty string."""
        return "".join(self.words[1:2])

    def find(self, *keywords: str) -> list[Statement]:
        """The children with one of these keywords."""
        return [each for each in self.children if each.keyword in keywords]

    def take(self, *keywords: str) -> list[Statement]:
        """Like :meth:`find`, and mark them as used."""
        found = self.find(*keywords)
        for each in found:
            each.is_used = True
        return found

    def text(self, *keywords: str) -> str:
        """Use the argument of a child. If it is repeated, the last one counts."""
        found = self.find(*keywords)
        if not found:
            return ""
        for each in found[:-1]:
            each.omit("a later line replaces it")
        found[-1].is_used = True
        return found[-1].argument

    def number(self, *keywords: str, low: float = 0, high: float = 86_400) -> float | None:
        """Like :meth:`text`, for a number. None if it is absent or invalid."""
        text = self.text(*keywords)
        if re.fullmatch(r"-?[0-9]{1,9}(\.[0-9]{0,9})?|\.[0-9]{1,9}", text):
            value = float(text)
            if low <= value <= high:
                return int(value) if value.is_integer() else value
        for each in self.find(*keywords)[-1:]:
            each.omit(f"it needs a number from {low:g} to {high:g}")
        return None

    def omit(self, reason: str) -> None:
        """Leave the statement and its block out."""
        self.is_used, self.remarks = False, [reason]

    def remark(self, text: str) -> None:
        """Name a part or an effect of a used statement that is lost."""
        if text not in self.remarks:
            self.remarks.append(text)


def read(path: Path, config_id: str) -> Statement:
    """Parse a file and its includes, as ``keepalived -i config_id`` would. Raises ConfigError."""
    root = Statement([""], is_used=True)
    blocks = [root]
    for file, number, text in _Preprocessor(config_id, root).lines(path, 0):
        current: Statement | None = None
        # A password may contain anything, and no part of it must end up in the report.
        for token in _TOKEN.finditer(_PASSWORD.sub("auth_pass", text)):
            siblings, where = blocks[-1].children, f"{file}, line {number}"
            if token["bad"]:
                raise ConfigError(f"{where}: a quotation mark is not closed")
            if token["word"]:
                if current is None:
                    siblings.append(current := Statement([], file, number, number))
                current.words.append(_QUOTED.sub(_unquote, token["word"]))
            elif token["brace"] == "{":
                if not siblings or len(blocks) > _DEPTH_MAX:
                    raise ConfigError(f"{where}: unexpected {{")
                blocks.append(siblings[-1])
                current = None
            elif token["brace"]:
                if len(blocks) == 1:
                    raise ConfigError(f"{where}: unexpected }}")
                closed, current = blocks.pop(), None
                closed.last_line = number if closed.file == file else closed.line
    if len(blocks) > 1:
        raise ConfigError(f"{blocks[-1].file}, line {blocks[-1].line}: the block is not closed")
    return root


def _unquote(found: re.Match[str]) -> str:
    return re.sub(r"""\\([\\"'])""", r"\1", found[2])


def shell_command(statement: Statement) -> str | None:
    """Use the script that ``statement`` names, as a shell command. None if it is invalid."""
    script = statement.argument
    try:
        words = shlex.split(script)
    except ValueError:
        words = []
    if not words or "\0" in script:
        statement.omit("it needs a command")
        return None
    statement.is_used = True
    if len(statement.words) > 2:
        statement.remark("the words after the first argument; the command runs as the agent's user")
    if words[0].startswith("</dev/"):
        return shlex.join(["bash", "-c", script])
    # keepalived runs a program without a shell, so no character may gain a meaning.
    if re.search(r"[|&;<>`$]", _QUOTED.sub("", script)):
        statement.remark("a shell: operators and variables are passed as arguments")
    return shlex.join(words)


class _Preprocessor:
    """Resolves includes, conditional lines and parameters."""

    def __init__(self, config_id: str, root: Statement) -> None:
        self._config_id = config_id
        self._root = root
        self._parameters = {"_INSTANCE": config_id}
        self._count = 0

    def lines(self, path: Path, depth: int) -> Iterator[tuple[str, int, str]]:
        """The effective lines, each with its file and number."""
        self._parameters["_PWD"] = folder = str(path.absolute().parent)
        pending, first = "", 0
        for number, line in enumerate(re.split("[\r\n]", _decode(path)), 1):
            # Text that was copied from a web page has no-break spaces.
            text = pending + line.replace("\u00a0", " ").strip()
            first = first if pending else number
            if text.endswith("\\") and re.match(r"(@\S+\s+)*\$\w+=", text):
                pending = f"{text[:-1]}\n"
                continue
            pending = ""
            if found := re.match(r"include[rmwba]?\s+([^#!]+)", text):
                yield from self._include(found[1].strip(" \t\"'"), path, number, depth)
                self._parameters["_PWD"] = folder
            else:
                yield from ((str(path), first, each) for each in self._expand(text, path, first, 0))

    def _include(
        self, pattern: str, path: Path, number: int, depth: int
    ) -> Iterator[tuple[str, int, str]]:
        if depth >= _DEPTH_MAX:
            raise ConfigError(f"{path}, line {number}: the includes are circular")
        usable = pattern.replace("\0", "")
        matches = sorted(glob.glob(usable, root_dir=path.parent))  # noqa: PTH207 - may be absolute
        files = [path.parent / each for each in matches if (path.parent / each).is_file()]
        if not files:
            self._skip("include", path, number, f"no file matches {pattern}")
        for each in files:
            yield from self.lines(each, depth + 1)

    def _expand(self, text: str, path: Path, number: int, depth: int) -> Iterator[str]:
        self._count += 1
        if depth > _DEPTH_MAX or self._count > _LINES_MAX or len(text) > _LINE_CHARACTERS_MAX:
            raise ConfigError(f"{path}, line {number}: too much text, or a circular parameter")
        if found := re.match(r"@(\^?)(\S+)\s*(.*)", text, re.DOTALL):
            if (found[2] == self._config_id) != bool(found[1]):
                yield from self._expand(found[3], path, number, depth + 1)
            else:
                reason = f"it does not apply to the --config-id {self._config_id}"
                self._skip(f"@{found[1]}{found[2]}", path, number, reason)
        elif found := re.match(r"\$([A-Za-z_]\w*)=(.*)", text, re.DOTALL):
            value = found[2] if "\n" in found[2] else re.sub(r"\s+[#!].*", "", found[2])
            self._parameters[found[1]] = value.strip()
        elif text.startswith("~"):
            self._skip(text.partition("(")[0], path, number, "write the repeated lines out")
        elif not text.startswith(("#", "!")):
            replaced = _PARAMETER.sub(lambda m: self._parameters.get(m[1] or m[2], m[0]), text)
            if replaced == text:
                yield text
                return
            for line in replaced.split("\n"):
                yield from self._expand(line.strip(), path, number, depth + 1)

    def _skip(self, keyword: str, path: Path, number: int, reason: str) -> None:
        # At the front, because an opening brace belongs to the last statement.
        self._root.children.insert(
            0, Statement([keyword], str(path), number, number, remarks=[reason])
        )


def _decode(path: Path) -> str:
    data = read_bytes(path, bytes_max=_FILE_BYTES_MAX)
    try:
        return decode_text(data, str(path))
    except ConfigError:
        # keepalived reads bytes, so comments in an older encoding are common and harmless.
        return decode_text(re.sub(rb"(?m)(^|\s)[#!][^\n\"']*$", rb"\1", data), str(path))
