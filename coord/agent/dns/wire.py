"""Turn one DNS query into its reply. No I/O."""

# Much of dnspython has no annotations.
# mypy: allow-untyped-calls

from __future__ import annotations

import contextlib
import struct
from collections.abc import Iterable
from typing import Final

from dns import flags, message, opcode, rdataclass, rdataset
from dns.exception import DNSException, TooBig
from dns.name import Name
from dns.rcode import Rcode
from dns.rdatatype import RdataType
from dns.renderer import ADDITIONAL, ANSWER, AUTHORITY, Renderer

from coord.agent.dns.zone import Record, Zone

UDP_BYTES_MAX: Final = 65_507
"""The largest UDP reply. It is this high because HAProxy never retries over TCP."""
QUERY_BYTES_MAX: Final = 4_096

_HEADER: Final = struct.Struct("!6H")
_RECORD: Final = struct.Struct("!HHIH")
_PLAIN_UDP_BYTES: Final = 512
_OFFERED_BYTES: Final = 1_232
"""The EDNS size that this server advertises. It fits the minimum IPv6 MTU unfragmented."""
_TCP_BYTES: Final = 65_535
_OPT_BYTES: Final = 11
_ECHOED_FLAGS: Final = 0x7800 | flags.RD | flags.CD
"""The flags copied from query to reply. 0x7800 is the opcode."""


def reply_to(
    data: bytes, origin: Name, zone: Zone | None, *, ttl_s: int, is_tcp: bool
) -> bytes | None:
    """The reply, or None if ``data`` must be ignored. ``zone`` is None until it has loaded."""
    if len(data) < _HEADER.size:
        return None
    query_id, query_flags, questions, *records = _HEADER.unpack_from(data)
    if query_flags & flags.QR:
        return None  # Answering a reply would let two servers answer each other forever.
    out = Renderer(query_id, flags.QR | query_flags & _ECHOED_FLAGS)
    query = None
    # These limits bound the parser's work. Three records allow for an SOA, an OPT and a signature.
    if questions == 1 and sum(records) <= 3 and len(data) <= QUERY_BYTES_MAX:
        # dnspython reports some malformed records with ValueError.
        with contextlib.suppress(DNSException, ValueError):
            query = message.from_wire(data)
    is_standard = opcode.from_flags(query_flags) == opcode.QUERY
    if query is None:
        code = Rcode.FORMERR if is_standard else Rcode.NOTIMP
        return _finish(out, code, _edns_flags(data[:QUERY_BYTES_MAX], questions, sum(records)))
    size = min(max(query.payload, _PLAIN_UDP_BYTES), UDP_BYTES_MAX)
    question = query.question[0]

    def begin() -> Renderer:
        reply = Renderer(query_id, flags.QR | query_flags & _ECHOED_FLAGS)
        reply.max_size = _TCP_BYTES if is_tcp else size
        reply.reserve(_OPT_BYTES if query.edns >= 0 else 0)
        reply.add_question(question.name, question.rdtype, question.rdclass)
        return reply

    out = begin()
    if query.edns > 0:
        code = Rcode.BADVERS
    elif not is_standard:
        code = Rcode.NOTIMP
    elif (
        question.rdclass not in {rdataclass.IN, rdataclass.ANY}
        or question.rdtype in {RdataType.AXFR, RdataType.IXFR}
        or not question.name.is_subdomain(origin)
    ):
        code = Rcode.REFUSED
    elif zone is None:
        code = Rcode.SERVFAIL
    else:
        found = zone.lookup(question.name, question.rdtype)
        is_whole = _add_records(out, found or (), zone.soa, ttl_s, is_tcp=is_tcp)
        if not is_whole and question.rdtype == RdataType.SRV:
            # Not all records fit, so rebuild the reply without shuffling. Otherwise each reply
            # would hold a different subset, which a load balancer would mistake for a change.
            out, found = begin(), zone.lookup(question.name, question.rdtype, shuffle=False)
            _add_records(out, found or (), zone.soa, ttl_s, is_tcp=is_tcp)
        code = Rcode.NXDOMAIN if found is None else Rcode.NOERROR
    return _finish(out, code, query.ednsflags if query.edns >= 0 else None)


def _edns_flags(data: bytes, questions: int, records: int) -> int | None:
    """The flags of the OPT record in a query that was rejected; None if none is found.

    An error without OPT would tell the client that this server lacks EDNS (RFC 6891, section 7).
    """
    at = _HEADER.size
    with contextlib.suppress(IndexError, struct.error):  # The query may be truncated.
        for _ in range(questions):
            at = _after_name(data, at) + 4
        for _ in range(records):
            at = _after_name(data, at)
            kind, _, ttl, length = _RECORD.unpack_from(data, at)
            if kind == RdataType.OPT:
                return int(ttl)
            at += _RECORD.size + length
    return None


def _after_name(data: bytes, at: int) -> int:
    """Return the offset after a name, which ends in an empty label or a compression pointer."""
    while 0 < data[at] < 0xC0:
        at += 1 + data[at]
    return at + (2 if data[at] else 1)


def _add_records(
    out: Renderer, answers: Iterable[Record], soa: Record, ttl_s: int, *, is_tcp: bool
) -> bool:
    """Add as many records as fit, because some clients cannot retry over TCP. Return whether all
    fit, including the glue."""

    def add(section: int, record: Record) -> None:
        out.add_rdataset(section, record.name, rdataset.from_rdata(ttl_s, record.data))

    out.flags |= flags.AA
    glue = []
    try:
        for record in answers:
            add(ANSWER, record)
            if record.glue is not None:
                glue.append(record.glue)
        if not out.counts[ANSWER]:
            add(AUTHORITY, soa)
    except TooBig:
        out.flags |= 0 if is_tcp else flags.TC
        return False
    with contextlib.suppress(TooBig):  # Omitted glue is not truncation (RFC 2181, section 9).
        # Keep duplicates: HAProxy assigns each address record to only one SRV record.
        for record in glue:
            add(ADDITIONAL, record)
        return True
    return False


def _finish(out: Renderer, code: Rcode, edns_flags: int | None) -> bytes:
    out.flags |= code & 0xF
    if edns_flags is not None:
        out.release_reserved()
        out.add_edns(0, (code >> 4) << 24 | edns_flags & flags.DO, _OFFERED_BYTES)
    out.write_header()
    return bytes(out.get_wire())
