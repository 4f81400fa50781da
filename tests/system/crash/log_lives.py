"""Members that write their log: entries, votes, memberships, truncation."""

from __future__ import annotations

from queue import SimpleQueue

from coord.raft.types import EntryKind, HardState, Incarnation, Member, Membership, NodeId, Term
from coord.store.log.log_writer import ThreadLogWriter
from coord.store.log.raft_log import LogWrite
from tests.system.crash.member import MEMBERS, Recorded
from tests.system.crash.registry import bootstrapped, workload


@workload
def bootstrap(member: Recorded) -> None:
    """From no directory at all to the first entries."""
    bootstrapped(member)
    member.append(*member.sets(3))


@workload
def single_entries(member: Recorded) -> None:
    """One entry a transaction, and not one of them folded into the tree."""
    bootstrapped(member)
    for _ in range(60):
        member.do(*member.sets(1))


@workload
def slices(member: Recorded) -> None:
    """Runs of all lengths; one is so long that it is split."""
    bootstrapped(member)
    for count in (1, 200, 3, 40, 7):
        member.do(*member.sets(count))
    member.do(*member.sets(6, 400_000))
    member.do(*member.sets(5))


@workload
def grouped_writes(member: Recorded) -> None:
    """Several writes in one transaction, votes among them."""
    bootstrapped(member)
    for term in range(2, 22):
        first, second = member.make_slice(member.sets(3)), member.sets(2)
        state = LogWrite(hard_state=HardState(first.term, NodeId(term % 3)))
        rest = member.make_slice(second, first.last + 1)
        member.commit(LogWrite([first]), state, LogWrite([rest]))
        member.apply()


@workload
def votes(member: Recorded) -> None:
    """Terms and votes, with few entries between them."""
    bootstrapped(member)
    for term in range(2, 40):
        member.vote(term, term % 5)
        if term % 4 == 0:
            member.append(*member.sets(1))


@workload
def file_growth(member: Recorded) -> None:
    """Past the zeros that were written ahead, twice."""
    bootstrapped(member)
    for _ in range(12):
        member.do(*member.sets(2, 400_000))


@workload
def truncation(member: Recorded) -> None:
    """Whole runs of an old term give way to those of a new one."""
    bootstrapped(member)
    for term in range(2, 20):
        kept = member.last
        member.append(*member.sets(4))
        member.append(*member.sets(3))
        member.vote(term)
        member.commit(LogWrite([member.make_slice(member.sets(2), kept + 1)]))
        member.apply()


@workload
def truncation_inside_a_slice(member: Recorded) -> None:
    """The cut goes through the middle of a run; its beginning stays."""
    bootstrapped(member)
    for term in range(2, 20):
        kept = member.last
        member.append(*member.sets(9))
        member.apply(kept + 2)
        member.term = Term(term)
        first = kept + 3 + term % 6
        state = HardState(member.term, NodeId(2))
        entries = member.make_slice(member.sets(3), first)
        member.commit(LogWrite([entries], hard_state=state))


@workload
def memberships(member: Recorded) -> None:
    """Configurations are appended with their entries, and rolled back by truncation."""
    bootstrapped(member)
    for term in range(2, 16):
        more = Member(NodeId(2), Incarnation(70 + term), peer="b:1")
        wider = Membership((*MEMBERS.members, more))
        kept = member.last
        entries = member.make_slice([wider.encode()], kind=EntryKind.CONFIG)
        member.commit(LogWrite([entries], membership=wider))
        if term % 2:
            member.vote(term)
            back = member.make_slice(member.sets(2), kept + 1)
            member.commit(LogWrite([back], membership=MEMBERS))
            member.apply()
        else:
            member.apply()
            entries = member.make_slice([MEMBERS.encode()], kind=EntryKind.CONFIG)
            member.commit(LogWrite([entries], membership=MEMBERS))
            member.apply()


@workload
def grouped_by_a_thread(member: Recorded) -> None:
    """The log's own writer thread groups what gathers while it syncs."""
    bootstrapped(member)
    done: SimpleQueue[BaseException | None] = SimpleQueue()
    writer = ThreadLogWriter(member.store.log, lambda call: call())

    def report(error: BaseException | None) -> None:
        if error is None:
            member.mark("durable")
        done.put(error)

    for _ in range(25):
        submitted, first = 5, member.last + 1
        for _ in range(submitted):
            payloads = member.sets(2)
            write = LogWrite([member.make_slice(payloads, first)])
            first += len(payloads)
            member.announce(write)
            writer.submit(write, report)
        for _ in range(submitted):
            error = done.get()
            assert error is None, error
        member.apply()
    writer.close()
