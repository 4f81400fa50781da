"""Turn keepalived's scripts into shell commands, and look for those that depend on keepalived."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import Final

from coord.agent.keepalived.syntax import Statement, unquote
from coord.agent.shell import find_program

_READ_BYTES_MAX: Final = 1 << 20
_WORD: Final = re.compile(r"""(?:\\.|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|[^\s"'\\])+""")
_ESCAPE: Final = re.compile(r"\\(x[0-9a-fA-F]{1,2}|[0-7]{1,3}|.)")
_CONTROLS: Final = dict(zip("abEfnrtv", "\a\b\x1b\f\n\r\t\v", strict=True))
_COMMENT_OR_MESSAGE: Final = re.compile(r"(?m)^[ \t]*(#.*|(echo|logger)\b[^;&|\n]*)")
_DAEMON: Final = re.compile(r"\bkeepalived(\.service|\.pid|(?![\w/.-]))")
_CONTROL: Final = re.compile(r"stop|start|reload|kill|pid|pgrep|systemctl|\bps\b")
_PATH: Final = re.compile(r"""(?<![^\s;&|("'])/[^\s;&|)"']+""")
_BACKGROUND: Final = re.compile(r"(?m)(?<![&>|])&[ \t]*(#.*)?$")
RUN_AS: Final = "commands run as the agent's user; put `runuser -u USER --` before those concerned"


def shell_command(statement: Statement) -> str | None:
    """Return the script as a shell command. If it is invalid, report that and return None."""
    script = _script(statement)
    words = _words(script)
    if not words or words[0].startswith("-") or "\0" in "".join(words):
        statement.omit("it is not a valid command; check its quotation marks")
        return None
    statement.is_used = True
    if extra := statement.words[2:]:
        if not statement.keyword.startswith("notify"):
            text = "keepalived ignores the words after the first; to pass them, quote the command"
            statement.remark(text)
        elif extra[0] != "root":
            statement.remark(
                f"keepalived takes the word after the command for a user, but {RUN_AS}"
            )
    if "\\" in statement.argument:
        statement.remark(
            "versions of keepalived differ in how they read backslashes, and this follows 2.2.7;"
            " check the command in the table"
        )
    if words[0].startswith("</"):  # "</PATH" tests whether a file or /dev/tcp/HOST/PORT opens.
        if words[1:]:
            statement.remark("the words after the file name are left out; check the table")
        return shlex.join(["bash", "-c", f"<{shlex.quote(words[0][1:])}"])
    # Warn about shell operators, which stay literal because keepalived uses no shell.
    if re.search(r"[|&;<>`$]", re.sub(r"""'[^']*'|"[^"]*\"""", "", script)):
        statement.remark(
            "it runs without a shell, as in keepalived 2, so operators and variables are passed as"
            " arguments; if it needs a shell, remove the quotes around them in the table"
        )
    if find_program(words[0]) is None:
        statement.remark(
            "its program is missing or not executable here, so it was not examined; keepalived"
            " ignores such a script, but the agent's command fails: install it or remove the line"
        )
    code = _COMMENT_OR_MESSAGE.sub("", source_of(statement))
    if _DAEMON.search(code) and _CONTROL.search(code):
        statement.remark(
            "it seems to control or watch keepalived, which no longer holds the addresses; to"
            " cause a failover, a check must exit with a status other than 0, and the host then"
            " returns by itself when the check passes"
        )
    if _BACKGROUND.search(code) and not statement.keyword.startswith("notify"):
        statement.remark(
            "it seems to start a background process, which the agent kills when the check ends;"
            " start services with systemctl"
        )
    # Escape "=" in the first word, which the shell would otherwise take for an assignment.
    return re.sub(r"^(\w+)=", r"\1\\=", shlex.join(words))


def report_user(line: Statement | None) -> None:
    if line is not None and line.argument == "root":
        line.omit("commands run as the agent's user", is_risk=False)
    elif line is not None:
        line.omit(RUN_AS)


def source_of(statement: Statement) -> str:
    """Return the statement's command, which must be valid, followed by the contents of its program
    and of the files that it names by absolute path. Binary files are skipped."""
    program, *arguments = _words(_script(statement))
    texts = [" ".join([program, *arguments])]
    # An argument can be a whole command, as after `sh -c`.
    paths = [path for each in arguments for path in (each, *_PATH.findall(each))]
    for name in (find_program(program), *(each for each in paths if each.startswith("/"))):
        try:
            if name and Path(name).is_file():
                with Path(name).open("rb") as file:
                    data = file.read(_READ_BYTES_MAX)
                texts.append("" if b"\0" in data else data.decode(errors="replace"))
        except OSError as error:
            statement.remark(f"{name} was not examined: {error.strerror}; run this command as root")
    return "\n".join(texts)


def _script(statement: Statement) -> str:
    return _ESCAPE.sub(_unescape, statement.argument)


def _words(script: str) -> list[str]:
    """Split a command as keepalived does: escapes work even inside single quotes."""
    if _WORD.sub("", script).strip():
        return []
    return [_ESCAPE.sub(_unescape, unquote(each)) for each in _WORD.findall(script)]


def _unescape(found: re.Match[str]) -> str:
    code = found[1]
    if code[0] in "01234567":
        return chr(int(code, 8))
    return chr(int(code[1:], 16)) if code[1:] else _CONTROLS.get(code, code)
