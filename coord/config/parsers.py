"""Parsers for the raw values of settings. They raise ValueError, and the loader adds the key and
origin to its message."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from coord.model.acl import DIGEST_SIZES
from coord.model.limits import KIB, MIB
from coord.model.networks import is_network
from coord.model.user_input import parse_duration_s, parse_size_bytes

_TRUE: Final = frozenset({"true", "yes", "on", "1"})
_FALSE: Final = frozenset({"false", "no", "off", "0"})
_SYNONYMS: Final = {"warn": "warning"}

Parser = Callable[[Any], Any]


class InitialMember(NamedTuple):
    """A server's id and addresses, as in ``cluster.initial``, which all initial members must share.

    Addresses are the "host:port" that peers or clients should dial.
    """

    id: int
    peer: str
    client: str = ""
    http: str = ""

    def __str__(self) -> str:
        return f"{self.id}={self.peer}/{self.client}/{self.http}".rstrip("/")


class OutOfRangeError(ValueError):
    """A number is too small or too large. ``nearest`` is the closest one that is allowed."""

    def __init__(self, message: str, nearest: int) -> None:
        super().__init__(message)
        self.nearest = nearest


def integer(low: int, high: int) -> Parser:
    def parse(raw: Any) -> int:
        if isinstance(raw, bool) or not isinstance(raw, int | str):
            raise ValueError("must be a whole number")
        try:
            value = int(raw)
        except ValueError:
            raise ValueError("must be a whole number") from None
        return _within(value, low, high, str)

    return parse


def duration_ms(low: int, high: int) -> Parser:
    """Return a parser for milliseconds, given as a number or with a unit, as in "10s"."""

    def parse(raw: Any) -> int:
        return _within(_milliseconds(raw), low, high, lambda ms: f"{ms} ms")

    return parse


def size_bytes(low: int, high: int) -> Parser:
    """Return a parser for bytes, given as a number or with a unit, as in "64MiB"."""

    def parse(raw: Any) -> int:
        return _within(parse_size_bytes(raw), low, high, show_bytes)

    return parse


def choice(*words: str) -> Parser:
    def parse(raw: Any) -> str:
        word = str(raw).strip().lower()
        word = _SYNONYMS.get(word, word)
        if word not in words:
            raise ValueError(f"must be one of {', '.join(words)}")
        return word

    return parse


def switch(raw: Any) -> bool:
    if isinstance(raw, bool):
        return raw
    word = str(raw).strip().lower()
    if word in _TRUE | _FALSE:
        return word in _TRUE
    raise ValueError("must be true or false")


def text(raw: Any) -> str:
    if not isinstance(raw, str) or not raw:
        raise ValueError("must be a non-empty string")
    return raw


def display_name(raw: Any) -> str:
    if not isinstance(raw, str) or not raw.isprintable() or len(raw) > _NAME_LENGTH_MAX:
        raise ValueError(f"must be text of at most {_NAME_LENGTH_MAX} printable characters")
    return raw.strip()


def directory(raw: Any) -> Path:
    try:
        return Path(text(raw)).expanduser()
    except RuntimeError:
        raise ValueError("unknown home directory: use an absolute path") from None


def address(raw: Any) -> str:
    value = text(raw).strip()
    host, colon, port = value.rpartition(":")
    if not colon or not host or not port.isdigit() or not 0 < int(port) < 65_536:
        raise ValueError(f"{value!r} is not host:port")
    if ":" in host and not (host.startswith("[") and host.endswith("]")):
        raise ValueError(f"{value!r}: an IPv6 address must be in brackets, as in [::1]:2181")
    return value


def optional_address(raw: Any) -> str:
    return "" if raw == "" else address(raw)


def optional_path(raw: Any) -> str:
    return "" if raw == "" else str(directory(raw))


def names(raw: Any) -> tuple[str, ...]:
    """Parse a list or comma-separated text into distinct, lower-case items, such as host names."""
    found = raw.split(",") if isinstance(raw, str) else raw
    if not isinstance(found, list | tuple):
        raise ValueError("must be text such as 'a.example,b.example', or a list")
    return tuple(dict.fromkeys(text(name).strip().lower() for name in found if name))


def labels(raw: Any) -> tuple[str, ...]:
    """Parse a list or comma-separated text into case-sensitive names."""
    found = raw.split(",") if isinstance(raw, str) else raw
    if not isinstance(found, list | tuple) or not all(isinstance(each, str) for each in found):
        raise ValueError("must be text such as 'a,b', or a list")
    return tuple(filter(None, map(str.strip, found)))


def networks(raw: Any) -> tuple[str, ...]:
    found = names(raw)
    for each in found:
        if not is_network(each):
            raise ValueError(f"{each!r} is not a network such as 10.0.0.0/8")
    return found


def words(known: Collection[str]) -> Parser:
    """Return a parser for a subset of ``known``, where "*" selects all."""

    def parse(raw: Any) -> tuple[str, ...]:
        parts = raw.split(",") if isinstance(raw, str) else raw
        if not isinstance(parts, list | tuple) or not all(isinstance(p, str) for p in parts):
            raise ValueError("must be words such as 'ruok,srvr', a list of words, or '*'")
        wanted = {part.strip() for part in parts} - {""}
        if "*" in wanted:
            return tuple(sorted(known))
        strangers = sorted(wanted.difference(known))
        if strangers:
            raise ValueError(f"{strangers[0]!r} is not one of {', '.join(sorted(known))}")
        return tuple(sorted(wanted))

    return parse


def optional_digest(raw: Any) -> str:
    """Parse a digest identity, "user:base64 hash", or empty text. Errors never quote the input.

    The prefix "digest:" is accepted too, because ``coord acl digest`` prints it.
    """
    if raw == "":
        return ""
    identity = text(raw).strip()
    if identity.count(":") == 2:
        identity = identity.removeprefix("digest:")
    user, colon, digest = identity.partition(":")
    try:
        size = len(b64decode(digest, validate=True))
    except ValueError:
        size = 0
    if not user or not colon or size not in DIGEST_SIZES:
        raise ValueError(
            "must be USER:DIGEST, where DIGEST is BASE64(SHA1(USER:PASSWORD)), 28 characters,"
            " or 44 with SHA-256 or SHA3-256"
        )
    return f"{user}:{digest}"


def members(raw: Any) -> tuple[InitialMember, ...]:
    """Parse "1=host:2281/host:2181,2=…", a list or a table into initial members sorted by id."""
    found = [_member(node, value) for node, value in _pairs(raw).items()]
    peers = [member.peer for member in found]
    twice = {peer for peer in peers if peers.count(peer) > 1}
    if twice:
        raise ValueError(f"two members have the same peer address {min(twice)}")
    return tuple(sorted(found))


def dial_table(raw: Any) -> dict[int, str]:
    if not raw:
        return {}
    return {node: address(value) for node, value in _pairs(raw).items()}


def show_bytes(count: int) -> str:
    for unit, size in (("GiB", 1024 * MIB), ("MiB", MIB), ("KiB", KIB)):
        if count and count % size == 0:
            return f"{count // size}{unit}"
    return str(count)


def _within(value: int, low: int, high: int, show: Callable[[int], str]) -> int:
    if not low <= value <= high:
        nearest = min(max(value, low), high)
        raise OutOfRangeError(f"must be between {show(low)} and {show(high)}", nearest)
    return value


def _milliseconds(raw: Any) -> int:
    """Parse a duration. A bare number means milliseconds, because settings are named ``*_ms``."""
    value = str(raw).strip()
    try:
        return round(parse_duration_s(value) * 1_000) if value[-1:].isalpha() else int(value)
    except ValueError:
        raise ValueError("must be milliseconds, or text such as '10s' or '1.5s'") from None


def _pairs(raw: Any) -> dict[int, Any]:
    """Parse "ID=VALUE,…", a list or a table into values by server id."""
    if isinstance(raw, Mapping):
        items = list(raw.items())
    else:
        parts = raw.split(",") if isinstance(raw, str) else raw
        if not isinstance(parts, list | tuple) or not all(isinstance(p, str) for p in parts):
            raise ValueError("must be text such as '1=host:2281/host:2181', a list or a table")
        items = [part.strip().partition("=")[::2] for part in parts if part.strip()]
    found: dict[int, Any] = {}
    for key, value in items:
        node = _node_id(key)
        if node in found:
            raise ValueError(f"server {node} is listed twice")
        found[node] = value
    if not found:
        raise ValueError("must list at least one server")
    return found


def _node_id(raw: Any) -> int:
    try:
        return int(integer(1, NODE_ID_MAX)(raw.strip() if isinstance(raw, str) else raw))
    except ValueError as error:
        raise ValueError(f"{raw!r} is not a server id: {error}") from None


def _member(node: int, value: Any) -> InitialMember:
    parts = str(value).strip().split("/")
    if len(parts) > 3:
        raise ValueError(f"server {node}: expected at most three addresses (peer/client/http)")
    try:
        checked = [address(parts[0]), *(optional_address(part) for part in parts[1:])]
    except ValueError as error:
        raise ValueError(f"server {node}: {error}") from None
    return InitialMember(node, *checked)


_NAME_LENGTH_MAX: Final = 64
NODE_ID_MAX: Final = 65_535
