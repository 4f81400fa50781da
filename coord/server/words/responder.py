"""Dispatches four-letter words, if they are allowed. Most also require the server to be serving."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from coord.protocol.sniff import PROBE_WORDS
from coord.server.words import listings, machine, render

if TYPE_CHECKING:
    from coord.server.words.collect import Collector
    from coord.server.words.info import ClientsInfo, ServerInfo

NOT_SERVING: Final = "This ZooKeeper instance is not currently serving requests\n"

Format = Callable[[], str]
Answer = Callable[["Collector"], str | Format]
"""Returns a word's reply or, for a listing, a function that formats the reply later."""


class WordResponder:
    def __init__(self, collector: Collector, allowed: Collection[str]) -> None:
        self._collector = collector
        self._allowed = frozenset(allowed)

    def answer(self, word: bytes, address: str = "") -> bytes | Callable[[], bytes] | None:
        """Return the reply to a word, or None if the word is unknown.

        For a listing, return a function that formats the reply later.
        ``address`` is the client's "host:port", which decides the paths that the reply may show.
        """
        name = word.decode("ascii", "replace")
        answer = ALWAYS.get(name) or WHILE_SERVING.get(name)
        if answer is None:
            return None
        if refusal := _refusal(name, self._allowed, self._collector.requires_login()):
            return refusal.encode()
        if name not in ALWAYS and not self._collector.is_serving():
            return NOT_SERVING.encode()
        text = answer(self._collector.for_client(address))
        return text.encode() if isinstance(text, str) else lambda: text().encode()


def answer_while_waiting(
    name: str, allowed: Collection[str], version: str, *, requires_login: bool
) -> str:
    """Answer a word before the ``Node`` exists, like a server that is not serving."""
    if refusal := _refusal(name, allowed, requires_login):
        return refusal
    if name == "envi":
        return render.envi(machine.environment(version))
    return {"ruok": "imok", "isro": "null"}.get(name, NOT_SERVING)


def _refusal(name: str, allowed: Collection[str], requires_login: bool) -> str:
    if name not in allowed:
        return f"{name} is not executed because it is not in the whitelist.\n"
    if name not in PROBE_WORDS and requires_login:  # Words carry no credentials.
        return f"{name} is not executed because auth.required is set.\n"
    return ""


def _isro(collector: Collector) -> str:
    if not collector.is_serving():
        return "null"
    return "ro" if collector.mode() == render.READ_ONLY else "rw"


def _crst(collector: Collector) -> str:
    collector.reset_connections()
    return "Connection stats reset.\n"


def _srst(collector: Collector) -> str:
    collector.reset_server()
    return "Server stats reset.\n"


def _cons(clients: ClientsInfo) -> str:
    return listings.cons(_lines(clients, brief=False))


def _stat(server: ServerInfo, collector: Collector) -> str:
    """Collect the clients and format ``stat``. Both are slow, so they run after
    ``WordResponder.answer`` has returned."""
    return render.stat(server, _lines(collector.clients(brief=True), brief=True))


def _lines(clients: ClientsInfo, *, brief: bool) -> list[str]:
    lines = [render.connection(info, brief=brief) for info in clients.connections]
    return [*lines, *listings.missing(clients.left_out)]


ALWAYS: Final[Mapping[str, Answer]] = {
    "envi": lambda it: render.envi(it.environment()),
    "isro": _isro,
    "ruok": lambda _: "imok",
}
WHILE_SERVING: Final[Mapping[str, Answer]] = {
    "conf": lambda it: render.conf(it.settings(), it.directories()),
    "cons": lambda it: partial(_cons, it.clients(brief=False)),
    "crst": _crst,
    "dirs": lambda it: render.dirs(it.directories()),
    "dump": lambda it: partial(listings.dump, it.sessions()),
    "mntr": lambda it: render.mntr(it.monitor()),
    "srst": _srst,
    "srvr": lambda it: render.srvr(it.server()),
    "stat": lambda it: partial(_stat, it.server(), it),
    "wchc": lambda it: partial(listings.wchc, it.watching()),
    "wchp": lambda it: partial(listings.wchp, it.watching()),
    "wchs": lambda it: listings.wchs(it.watch_counts()),
}
