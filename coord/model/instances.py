"""The record of a service instance: a group member whose data is JSON.

Anyone who may write to a service's path can store anything there, and consumers copy instances into
configuration files and DNS replies. To prevent injection, the text fields other than ``failure``
accept only safe characters.
"""

from __future__ import annotations

import contextlib
import ipaddress
import json
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from coord.model.errors import BadArgumentsError
from coord.model.paths import SERVICES_ROOT as SERVICES_ROOT  # noqa: PLC0414
from coord.model.text import printable

WEIGHT_MAX: Final = 256
"""The largest weight that HAProxy accepts. The other supported load balancers accept more."""
TAGS_MAX: Final = 256
META_BYTES_MAX: Final = 8_192
"""The limit on an instance's metadata as JSON. It is meant to leave room for ``failure``."""
FAILURE_CHARACTERS_MAX: Final = 500
RECORD_BYTES_MAX: Final = 16_384
BY_ADDRESS: Final = "@"
"""The prefix that distinguishes ``@HOST:PORT`` from an instance id. Draining such a name drains all
instances at that address."""

Status = Literal["healthy", "unhealthy", "draining"]

_NAMES: Final = {
    what: (re.compile(rf"\w[\w{others}]{{0,{length - 1}}}", re.ASCII), others, length)
    for what, others, length in (
        ("service name", "-", 63),
        ("instance id", ".:-", 300),
        ("tag", ".:=-", 255),
        ("metadata key", "-", 128),
    )
}
_META_VALUE: Final = re.compile(r"[\w.,:@/+=-]{1,512}", re.ASCII)
_LABEL: Final = r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?"
# The last label must not be a number, because resolvers read such a name as an IPv4 address.
_HOST: Final = re.compile(rf"(?:{_LABEL}\.)*(?!(?:[0-9]+|0x[0-9a-f]*)$){_LABEL}")
_HOST_CHARACTERS_MAX: Final = 253
_TIME_MS_MAX: Final = 253_402_300_799_999
"""The end of the year 9999, after which ``datetime`` fails."""
_STORED: Final = (
    "address", "port", "weight", "tags", "backup", "healthy", "draining", "failure", "failure_ms",
)  # fmt: skip


def _invalid(what: str, value: object, rule: str) -> BadArgumentsError:
    return BadArgumentsError(f"invalid {what} {value!r:.80}: {rule}")


def checked_name(
    what: Literal["service name", "instance id", "tag", "metadata key"], name: object
) -> str:
    """Return ``name`` if it is safe in configuration files and shells. Raises BadArgumentsError."""
    pattern, others, length = _NAMES[what]
    if not isinstance(name, str) or not pattern.fullmatch(name):
        rule = f"use 1 to {length} of the characters [A-Za-z0-9_{others}]"
        raise _invalid(what, name, f"{rule}, starting with a letter, a digit or _")
    return name


def checked_tags(tags: object) -> tuple[str, ...]:
    if not isinstance(tags, list | tuple | set | frozenset) or len(tags) > TAGS_MAX:
        raise _invalid("tags", tags, f"give a list of at most {TAGS_MAX} strings")
    return tuple(sorted({checked_name("tag", tag) for tag in tags}))


def checked_meta(meta: object) -> dict[str, str]:
    if not isinstance(meta, Mapping):
        raise _invalid("metadata", meta, "give a mapping of strings to strings")
    for key, value in meta.items():
        checked_name("metadata key", key)
        if not isinstance(value, str) or not _META_VALUE.fullmatch(value):
            rule = "use 1 to 512 of the characters [A-Za-z0-9_.,:@/+=-]"
            raise _invalid(f"value of the metadata key {key}:", value, rule)
    found = dict(sorted(meta.items()))
    if found and len(json.dumps(found)) > META_BYTES_MAX:
        raise BadArgumentsError(f"the metadata is longer than {META_BYTES_MAX} bytes")
    return found


def checked_address(address: object) -> str:
    """Return an IP address or host name in its canonical form. Raises BadArgumentsError."""
    # Refuse IPv6 zones: ipaddress accepts unsafe text as one, and they mean nothing on other hosts.
    if isinstance(address, str) and address.isascii() and "%" not in address:
        try:
            ip = ipaddress.ip_address(address.removeprefix("[").removesuffix("]"))
        except ValueError:
            host = address.lower().removesuffix(".")
            if len(host) <= _HOST_CHARACTERS_MAX and _HOST.fullmatch(host):
                return host
        else:
            if ip.is_unspecified:
                raise _invalid("address", address, "give the address that clients connect to")
            return str(ip)
    raise _invalid("address", address, "give an IP address or a host name, without a port")


def _check_number(what: str, value: object, least: int, most: int) -> None:
    if type(value) is not int or not least <= value <= most:
        raise _invalid(what, value, f"give a whole number from {least} to {most}")


def parse_endpoint(text: str) -> tuple[str, int]:
    found = re.fullmatch(r"(\[[^\]]+\]|[^:]+):([0-9]{1,5})", text)
    if found is None:
        raise _invalid("endpoint", text, "give HOST:PORT, with an IPv6 address in brackets")
    _check_number("port", int(found[2]), 1, 65_535)
    return checked_address(found[1]), int(found[2])


def _endpoint_of(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def checked_drain_name(name: object) -> str:
    if isinstance(name, str) and name.startswith(BY_ADDRESS):
        return BY_ADDRESS + _endpoint_of(*parse_endpoint(name.removeprefix(BY_ADDRESS)))
    return checked_name("instance id", name)


def find_drain_name(
    text: str, endpoints: Mapping[str, str], drained: Collection[str]
) -> str | None:
    """Resolve an operator's argument to an id or ``@HOST:PORT``; None if nothing matches.

    ``endpoints`` maps the id of each registered instance to its ``HOST:PORT``.
    """
    if text in drained or text in endpoints:
        return text
    endpoint = text.removeprefix(BY_ADDRESS)
    found = [name for name, its in endpoints.items() if its == endpoint]
    if len(found) > 1 or BY_ADDRESS + endpoint in drained or (found and text != endpoint):
        return BY_ADDRESS + endpoint
    # Prefer the id, because draining the address would also drain a later instance there.
    return found[0] if found else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Instance:
    """One instance of a service. Raises BadArgumentsError if a field is invalid."""

    service: str
    """The service's name."""
    address: str
    """The host name or IP address at which consumers reach the instance."""
    port: int
    """The port at which consumers reach the instance."""
    id: str = ""
    """Unique within the service. The default is made from the address and the port."""
    weight: int = 1
    """The instance's relative share of the requests, from 1 to 256."""
    tags: tuple[str, ...] = ()
    """Labels by which consumers select instances."""
    backup: bool = False
    """Whether the instance is used only when no regular instance is available."""
    healthy: bool = True
    """Whether the instance reports that it can serve requests."""
    draining: bool = False
    """Whether the instance should get no new requests, for example because it is about to stop."""
    failure: str = ""
    """Why a check last failed. This is free text on one line, so quote or escape it."""
    failure_ms: int = 0
    """When ``failure`` was reported, in ms since the epoch by the instance's clock; 0 if none."""
    meta: Mapping[str, str] = field(default_factory=dict, hash=False)
    """Key-value metadata, such as a version or a zone."""

    def __post_init__(self) -> None:
        checked_name("service name", self.service)
        address = checked_address(self.address)
        _check_number("port", self.port, 1, 65_535)
        _check_number("weight", self.weight, 1, WEIGHT_MAX)
        _check_number("failure_ms", self.failure_ms, 0, _TIME_MS_MAX)
        for flag in ("backup", "healthy", "draining"):
            if not isinstance(getattr(self, flag), bool):
                raise _invalid(flag, getattr(self, flag), "give true or false")
        if not isinstance(self.failure, str):
            raise _invalid("failure", self.failure, "give a string")
        default_id = f"{address.replace(':', '_')}:{self.port}"
        canonical = {
            "address": address,
            "id": checked_name("instance id", default_id if self.id == "" else self.id),
            "tags": checked_tags(self.tags),
            "meta": checked_meta(self.meta),
            "failure": printable(self.failure[:FAILURE_CHARACTERS_MAX])[:FAILURE_CHARACTERS_MAX],
        }
        for name, value in canonical.items():
            object.__setattr__(self, name, value)

    @property
    def endpoint(self) -> str:
        """``address:port``, with an IPv6 address in brackets."""
        return _endpoint_of(self.address, self.port)

    @property
    def drain_names(self) -> tuple[str, str]:
        """The names by which an operator can drain this instance: its id and ``@HOST:PORT``."""
        return self.id, BY_ADDRESS + self.endpoint

    @property
    def status(self) -> Status:
        """The status: "draining" if ``draining`` is set, and otherwise "healthy" or "unhealthy".

        Only a "healthy" instance should get new requests.
        """
        return "draining" if self.draining else "healthy" if self.healthy else "unhealthy"

    def fields(self) -> dict[str, Any]:
        """The fields in the znode's data. The service and the id are in the znode's path."""
        stored = {name: getattr(self, name) for name in _STORED}
        return {**stored, "meta": dict(self.meta)} if self.meta else stored

    def encode(self) -> bytes:
        """The znode's data. Raises BadArgumentsError if readers would reject its size."""
        return _checked_size(json.dumps(self.fields(), separators=(",", ":")).encode())


def _checked_size(data: bytes) -> bytes:
    if len(data) > RECORD_BYTES_MAX:
        raise BadArgumentsError(f"the instance record is longer than {RECORD_BYTES_MAX} bytes")
    return data


def decode_instance(service: str, name: str, data: bytes) -> Instance:
    """Read a member whose data is a JSON record or ``host:port``. Raises BadArgumentsError.

    Unknown keys are ignored, so that later releases can add some.
    """
    try:
        text = _checked_size(data).decode("utf-8-sig").strip()
        record = json.loads(text) if text.startswith("{") else None
    except (ValueError, RecursionError) as error:
        raise BadArgumentsError(f"invalid instance record: {error}") from None
    if record is None:
        address, port = parse_endpoint(text)
        return Instance(service=service, id=name, address=address, port=port)
    known = {key: record[key] for key in _STORED if key in record}
    # Ignore invalid metadata, because any client can write anything under this key.
    with contextlib.suppress(BadArgumentsError):
        known["meta"] = checked_meta(record.get("meta", {}))
    return Instance(service=service, id=name, **{"address": None, "port": None, **known})
