"""Text from clients cannot control a terminal or forge a line of output or of a log."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import socket
import sys
import tty
import unicodedata
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord.app.logs import ConsoleFormatter, JsonFormatter
from coord.cli.common import output, report
from coord.cli.data.watch import change_line
from coord.cli.root import root
from coord.model.errors import NoNodeError
from coord.model.events import ChangeKind
from coord.model.text import printable, printable_json
from coord.server.listener import ClientListener
from coord.server.words import listings
from coord.server.words.info import SessionsInfo, WatchInfo, Watching
from coord_client import OPEN, Acl, CreateMode, connect
from coord_client._session.values import WatchChange
from tests.support.node.single import Single

TEXT = "é\u202e\x1b]0;x\x07\x9b\x7f\r[red]\nforged"
PATH = "/app/é\u202e\u2066\u2028[red]"


def assert_escaped(shown):
    """The text is there, readable, and has no effect."""
    assert "é\\u202e" in shown
    assert "[red]" in shown
    for raw in ("\x1b]", "\nforged", *"\u202e\u2066\u2028\x07\x9b\x7f\r"):
        assert raw not in shown


def on_terminal(work):
    """What ``work`` writes to stdout and stderr when both are a terminal."""
    master, slave = os.openpty()
    tty.setraw(slave)

    def read():
        seen = b""
        while not seen.endswith(b"<end>"):
            seen += os.read(master, 4096)
        return seen.removesuffix(b"<end>").decode()

    with (
        os.fdopen(master, "rb"),
        os.fdopen(slave, "w", encoding="utf-8") as terminal,
        ThreadPoolExecutor(1) as pool,
        pytest.MonkeyPatch.context() as patch,
    ):
        reading = pool.submit(read)
        patch.setattr(sys, "stdout", terminal)
        patch.setattr(sys, "stderr", terminal)
        try:
            work()
        finally:
            terminal.write("<end>")
            terminal.flush()
        return reading.result()


@pytest.fixture
async def coord():
    """Runs a command against a real node whose client put control characters everywhere."""
    single = Single()

    async def move():
        while True:
            single.run()
            await asyncio.sleep(0.001)

    mover = asyncio.create_task(move())
    listener = ClientListener(
        single.node.gateway, connections_max=9, per_address_max=9, before_input=lambda: None
    )
    with socket.create_server(("127.0.0.1", 0)) as sock:
        await listener.start(sock)
        hosts = f"127.0.0.1:{sock.getsockname()[1]}"
        async with connect(hosts, client_name=TEXT) as client:
            acl = (*OPEN, Acl(1, "digest", f"{TEXT}:hash"))
            await client.create("/app", TEXT.replace("\nforged", "\n\tnext").encode() + b"\xff")
            await client.create(PATH, TEXT.encode(), acl=acl, mode=CreateMode.EPHEMERAL)

            def run(command):
                words = command.format(path=PATH, session=client.session_id).split(" ")
                with pytest.raises(SystemExit):
                    root([*words, "--hosts", hosts])

            yield run
        listener.stop_accepting()
        await listener.wait_empty(10)
    mover.cancel()
    await asyncio.wait([mover])


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "why-session {session}",
        "acl get {path}",
        "ls /app",
        "ls /app {path}",
        "ls -l /app",
        "tree -v /app",
        "tree -v {path}",
        "history {path}",
        "create -s {path}",
        "get {path}-missing",
    ],
)
async def test_commands_escape_user_text(coord, command):
    for form in (command, f"{command} --json"):
        assert_escaped(await asyncio.to_thread(on_terminal, lambda form=form: coord(form)))


async def test_get_escapes_on_a_terminal_only(coord, capsysbinary):
    """A value keeps its lines and tabs on a terminal, and every byte in a pipe."""
    shown = await asyncio.to_thread(on_terminal, lambda: coord("get /app"))
    assert_escaped(shown)
    assert shown.endswith("\n\tnext\\xff\n")
    await asyncio.to_thread(coord, "get {path}")
    assert capsysbinary.readouterr().out == TEXT.encode()


def test_notes_errors_and_changes_are_escaped():
    """This also holds for lines that coord itself colours."""
    change = WatchChange(ChangeKind.DATA, PATH, None, TEXT.encode(), None, TEXT.encode())
    assert_escaped(change_line(1, change))
    assert_escaped(on_terminal(lambda: output.note(TEXT)))
    assert_escaped(on_terminal(lambda: report.error(NoNodeError(TEXT))))


@pytest.mark.parametrize("formatter", [JsonFormatter(1), ConsoleFormatter(1, colour=True)])
@pytest.mark.parametrize(
    "fields", [{"msg": TEXT}, {"client": TEXT}, {"exc_info": (OSError, OSError(TEXT), None)}]
)
def test_server_logs_escape_the_message_its_fields_and_its_exception(formatter, fields):
    assert_escaped(formatter.format(logging.makeLogRecord({"levelname": "INFO", **fields})))


def test_client_logs_are_escaped(caplog):
    """This must hold with any handler that the application installs."""
    logging.getLogger("coord_client").warning("refused: %s", NoNodeError(TEXT))
    assert_escaped(caplog.text)


def test_paths_in_the_replies_to_four_letter_words_are_escaped():
    watches = WatchInfo((Watching(1, PATH),))
    assert_escaped(listings.wchc(watches))
    assert_escaped(listings.wchp(watches))
    assert_escaped(listings.dump(SessionsInfo((), None, ((1, (PATH,)),), ())))


def test_every_control_character_is_escaped():
    """Unicode's classification defines the set. JSON still decodes to the original text."""
    explicit = {"LRE", "RLE", "LRO", "RLO", "PDF", "LRI", "RLI", "FSI", "PDI"}
    controls = "\udc9b" + "".join(
        char
        for char in map(chr, range(0x10000))
        if unicodedata.category(char) in {"Cc", "Zl", "Zp"}
        or unicodedata.bidirectional(char) in explicit
    )
    assert printable(controls).isprintable()
    assert printable_json(controls).isprintable()
    assert json.loads(printable_json(controls)) == controls


@pytest.mark.parametrize(
    "text", ["Zürich", "東京\u3000駅", "שלום", "می\u200cرود", "👩\u200d💻", "C:\\a"]
)
def test_ordinary_text_is_unchanged(text):
    """This includes the joiners and spaces that some writing systems and emoji need."""
    assert printable(text) == output.shown(text.encode()) == text
