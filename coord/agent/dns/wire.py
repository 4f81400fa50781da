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

UDP_BYTES_MAX: Final = 1_232
"""The largest payload that the minimum IPv6 MTU carries without fragmentation."""
QUERY_BYTES_MAX: Final = 4_096

_HEADER: Final = struct.Struct("!6H")
_PLAIN_UDP_BYTES: Final = 512
_TCP_BYTES: Final = 65_535
_OPT_BYTES: Final = 11
_ECHOED_FLAGS: Final = 0x7800 | flags.RD | flags.CD
"""0x7800 is the opcode."""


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
    # A query carries at most an SOA, an OPT and a signature. The limits bound the parser's work.
    if questions == 1 and sum(records) <= 3 and len(data) <= QUERY_BYTES_MAX:
        # dnspython reports some malformed records with ValueError.
        with contextlib.suppress(DNSException, ValueError):
            query = message.from_wire(data)
    is_standard = opcode.from_flags(query_flags) == opcode.QUERY
    if query is None:
        return _finish(out, Rcode.FORMERR if is_standard else Rcode.NOTIMP, None)
    size = min(max(query.payload, _PLAIN_UDP_BYTES), UDP_BYTES_MAX)
    out.max_size = _TCP_BYTES if is_tcp else size
    out.reserve(_OPT_BYTES if query.edns >= 0 else 0)
    question = query.question[0]
    out.add_question(question.name, question.rdtype, question.rdclass)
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
        _add_records(out, found or (), zone.soa, ttl_s, is_tcp=is_tcp)
        code = Rcode.NXDOMAIN if found is None else Rcode.NOERROR
    return _finish(out, code, query)


def _add_records(
    out: Renderer, answers: Iterable[Record], soa: Record, ttl_s: int, *, is_tcp: bool
) -> None:
    """Add as many records as fit. A client that cannot retry over TCP can use those."""

    def add(section: int, record: Record) -> None:
        out.add_rdataset(section, record.name, rdataset.from_rdata(ttl_s, record.data))

    out.flags |= flags.AA
    glue = {}
    try:
        for record in answers:
            add(ANSWER, record)
            if record.glue is not None:
                glue[record.glue.name] = record.glue
        if not out.counts[ANSWER]:
            add(AUTHORITY, soa)
    except TooBig:
        out.flags |= 0 if is_tcp else flags.TC
        return
    with contextlib.suppress(TooBig):  # Omitted glue is not truncation (RFC 2181, section 9).
        for record in glue.values():
            add(ADDITIONAL, record)


def _finish(out: Renderer, code: Rcode, query: message.Message | None) -> bytes:
    out.flags |= code & 0xF
    if query is not None and query.edns >= 0:
        out.release_reserved()
        out.add_edns(0, (code >> 4) << 24 | query.ednsflags & flags.DO, UDP_BYTES_MAX)
    out.write_header()
    return bytes(out.get_wire())
