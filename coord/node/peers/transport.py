"""Maintains the TCP links to other servers and sends message batches over them.

Each server dials (connects to) each of its peers, so a pair of servers has two links. A
server sends batches on the link that it dialled. A batch is dropped if a slow peer's queue is full.
The handshake message is called a *hello*. The ``Roster`` decides which peers are accepted.

Without ``tls`` peers are not authenticated, which ``coord.config`` allows only on loopback or with
the setting ``peers.insecure``.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from coord.health.foreign import ForeignPeer, Sightings, distinct
from coord.health.status_views import NO_CONNECTION_ARRIVES, LinkFault
from coord.model.causes import Cause, Fault
from coord.node.peers.bootstrap import Answer
from coord.node.peers.hello import Hello
from coord.node.peers.link import PeerLink
from coord.node.peers.names import PeerNames
from coord.node.peers.roster import Roster, Standing
from coord.tls.acceptor import Factory, FailureLog
from coord.tls.failures import HandshakeError
from coord.tls.peers import PeerTls, check_server_id

if TYPE_CHECKING:
    import socket

    from coord.node.ports import PeerHandler
    from coord.raft.types import Membership, NodeId

DIAL_DELAY_MS_MIN: Final = 20
DIAL_DELAY_MS_MAX: Final = 2_000
DIAL_TIMEOUT_S: Final = 1.0
HELLO_TIMEOUT_S: Final = 2.0
PROBE_TIMEOUT_S: Final = 1.0
"""How long a connected peer has to answer a *probe*, a liveness check that is sent when a second
process claims the peer's server id. If no answer comes, the second process replaces the peer. The
time must exceed a slow link's round trip. It must be well below HELLO_TIMEOUT_S, because the second
process's handshake waits for the result."""
HANDSHAKES_MAX: Final = 64
"""The limit on links that await admission, and on remembered refusals."""

log = logging.getLogger(__name__)


def dial_delay_ms(attempt: int, jitter: Callable[[int], int]) -> int:
    """The delay before retry number ``attempt`` (from 0). It doubles from 20 ms up to 2 s.

    Up to half of it is subtracted at random (``jitter(n)`` is in [0, n)), so that servers that were
    disconnected at the same moment do not redial together.
    """
    assert attempt >= 0
    step = min(DIAL_DELAY_MS_MAX, DIAL_DELAY_MS_MIN << min(attempt, 16))
    return step - jitter(step // 2)


def split_address(address: str) -> tuple[str, int]:
    host, colon, port = address.rpartition(":")
    if not colon or not host or not port.isdigit() or not 0 < int(port) < 65_536:
        raise ValueError(f"{address!r} is not host:port")
    return host.removeprefix("[").removesuffix("]"), int(port)


def once_per_turn(turn: Callable[[], float], check: Callable[[], None]) -> Callable[[], None]:
    """Wrap ``check`` so that it is skipped while ``turn`` returns the same value.

    ``turn`` is the event loop's clock, which uvloop caches for each iteration, so it is almost free
    to read. ``check`` detects whether this process was stalled. Calling ``check`` for each of a
    thousand ready sockets would be too slow, because it reads the system's clock.
    """
    checked_at = -1.0

    def checked() -> None:
        nonlocal checked_at
        now = turn()
        if now != checked_at:
            checked_at = now
            check()

    return checked


def _is_same_process(one: PeerLink, other: PeerLink) -> bool:
    """Whether two admitted links lead to the same process.

    A peer counts as lost only when no link to its process remains. A single link can close while
    the peer is alive, for example when a connection that the peer abandoned during a partition
    arrives after the partition has healed.
    """
    assert one.hello is not None
    assert other.hello is not None
    return one.hello.process == other.hello.process


def _dial_error(error: Exception) -> str:
    """Describe a failed dial, without the address and error number that asyncio adds."""
    if isinstance(error, OSError) and error.errno:
        # Name resolution errors have negative numbers, which ``os.strerror`` does not know.
        return os.strerror(error.errno) if error.errno > 0 else str(error.strerror)
    return str(error) or f"no answer within {DIAL_TIMEOUT_S:g} s"


class _Dialler:
    """The state of the task that dials one peer, and redials whenever the link closes."""

    def __init__(self) -> None:
        self.task: asyncio.Task[None] | None = None
        self.hurry = asyncio.Event()
        """Set when a connection from the peer is admitted, to redial the peer at once."""
        self.fault = Fault()
        """The last dial failure or refusal, cleared when the peer is admitted."""
        self.last_address = ""
        self.is_down = False
        """Whether the last attempt failed to reach the peer. A TLS error counts as reaching it."""
        self.foreign = Sightings()
        """The servers of other clusters that dials have reached. ``fault`` is not enough, because
        an attempt at another of the peer's addresses overwrites it."""


class PeerTransport:
    """Implements ``ports.Transport`` over asyncio.

    ``own`` is this server's hello, and ``applied_index`` returns the index to put in it.
    ``jitter(n)`` returns a random integer in [0, n). ``on_fatal`` is called with an exception that
    must end the process.

    ``redial_ms_max`` limits the delay between dials of a peer that might start, or be running, with
    an empty data directory. Such a peer waits only briefly to hear from an existing cluster, and
    may then bootstrap a new one. The limit applies if the peer is down, is invited (see
    ``invite``), or rejects the connection in a way that a server without data would.
    """

    def __init__(
        self,
        own: Hello,
        roster: Roster,
        *,
        applied_index: Callable[[], int],
        jitter: Callable[[int], int],
        on_fatal: Callable[[BaseException], None],
        redial_ms_max: int = DIAL_DELAY_MS_MAX,
        tls: PeerTls | None = None,
    ) -> None:
        self.before_input = once_per_turn(asyncio.get_running_loop().time, self._before_input)
        """Calls the handler's ``before_input``, which detects a stall of this process. Peer and
        client connections share this wrapper (see ``once_per_turn``)."""
        self._now_s = asyncio.get_running_loop().time
        self._applied_index = applied_index
        self._own = own
        self._roster = roster
        self._jitter = jitter
        self._redial_ms_max = redial_ms_max
        self._on_fatal = on_fatal
        self._tls = tls
        self._tls_failures = FailureLog("peer") if tls is None else tls.acceptor.failures
        self._names = PeerNames()
        self._handler: PeerHandler | None = None
        self._server: asyncio.Server | None = None
        self._diallers: dict[NodeId, _Dialler] = {}
        self._outgoing: dict[NodeId, PeerLink] = {}
        self._incoming: dict[NodeId, PeerLink] = {}
        """The links in ``_outgoing`` and ``_incoming`` have been admitted, but may be closing."""
        self._handshakes: dict[PeerLink, asyncio.TimerHandle] = {}
        self._probed: dict[PeerLink, tuple[PeerLink, Hello, asyncio.TimerHandle]] = {}
        """For each link that has not answered its probe yet: the new link that claims the same
        server id, the new link's hello, and the probe's timer."""
        self._refusals: dict[NodeId, str] = {}
        """The recently logged reason for refusing a peer, so that a repeat is not logged."""
        self._foreign_callers = Sightings()
        """Servers of other clusters that have dialled this server and list it as a member. This
        server's own dials would miss such a server if a member elsewhere now has the same id."""
        self._closing = False
        self._answer_caller: Callable[[Hello], Answer] = lambda _hello: Answer.DEFER
        self.stopped: set[NodeId] = set()
        """Peers that announced a planned stop, and have not connected since."""
        self.received_bytes = 0
        self.duplicates = 0
        """The number of connections refused because the holder of their id answered a probe."""

    # --- ports.Transport --------------------------------------------------------------------------

    async def listen(self, sock: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        tls = self._tls
        factory: Factory = self._accept if tls is None else tls.acceptor.wrap(self._accept)
        self._server = await loop.create_server(factory, sock=sock)

    def _accept(self) -> PeerLink:
        return PeerLink(self)

    def start(
        self,
        handler: PeerHandler,
        answer_caller: Callable[[Hello], Answer] = lambda _hello: Answer.ADMIT,
    ) -> None:
        """Start dialling, and report to ``handler``. A later call replaces the handler, and reports
        every connected peer to the new one.

        While this server has no cluster, ``answer_caller`` decides whether to admit a connection
        from a peer that belongs to a cluster. This server answers with its hello only if it admits
        that connection.
        """
        self._handler = handler
        self._answer_caller = answer_caller
        self._dial_targets()
        for peer, link in {**self._outgoing, **self._incoming}.items():
            assert link.hello is not None
            handler.on_link_up(peer, link.hello.as_dict())

    def set_members(self, membership: Membership) -> None:
        """Set the current membership, dial new members, and close the links of removed ones."""
        changed = membership != self._roster.membership
        self._roster.set_members(membership, self._applied_index())
        self._dial_targets()
        if changed:
            self._review_links()
            self._announce()

    def set_feature_level(self, level: int) -> None:
        if self._roster.set_feature_level(level):
            self._review_links()

    def send(self, to: NodeId, messages: Sequence[Any]) -> bool:
        """Queue a batch. Returns False if the peer is not a connected member or its queue is
        full."""
        link = self._outgoing.get(to)
        return link is not None and link.send_batch(messages)

    def reset(self, peer: NodeId) -> None:
        for link in (self._outgoing.get(peer), self._incoming.get(peer)):
            if link is not None:
                link.reset("its queue is too long")

    def close(self) -> None:
        """Stop accepting and dialling, and close all links. Admitted links are flushed first."""
        self._closing = True
        if self._server is not None:
            self._server.close()
        for dialler in self._diallers.values():
            if dialler.task is not None:
                dialler.task.cancel()
        self._diallers.clear()
        for _, _, deadline in self._probed.values():
            deadline.cancel()
        self._probed.clear()
        for link, deadline in self._handshakes.items():
            deadline.cancel()
            link.abort("shutting down")
        self._handshakes.clear()
        for link in [*self._outgoing.values(), *self._incoming.values()]:
            link.send_control({"stopping": True})
            link.close("shutting down")

    def settled(self) -> None:
        self.introduce(replace(self._own, empty=False))

    def introduce(self, own: Hello) -> None:
        """Replace this server's hello, check again which peers are acceptable, and send the new
        hello to them."""
        assert own.node_id == self._own.node_id
        self._own = own
        self._review_links()
        self._announce()

    def invite(self, peers: Mapping[NodeId, str]) -> None:
        """Set the *invited* servers, which are dialled although they are not members. A restored
        server invites its former peers, so that they join it instead of bootstrapping."""
        self._roster.invite(peers)
        self._dial_targets()

    @property
    def invited(self) -> dict[NodeId, str]:
        """The invited servers that have not become members yet."""
        return dict(self._roster.invited)

    @property
    def own(self) -> Hello:
        return self._roster.introduction(self._own, self._applied_index())

    def connected(self) -> tuple[NodeId, ...]:
        """Members that batches can be sent to now, sorted."""
        return tuple(
            sorted(
                peer
                for peer, link in self._outgoing.items()
                if link.standing is Standing.MEMBER and link.is_open
            )
        )

    def reached(self) -> list[Hello]:
        """The hellos received on the admitted outgoing links, from members or not, sorted by id."""
        return [link.hello for _, link in sorted(self._outgoing.items()) if link.hello]

    def link_faults(self) -> list[LinkFault]:
        """The peers that this server fails to dial, and the members that fail to dial it."""
        own = self._own
        faults = [
            LinkFault.of(own.node_id, peer, dialler.last_address, dialler.fault)
            for peer, dialler in sorted(self._diallers.items())
            if peer not in self._outgoing and dialler.fault.text
        ]
        return faults + [
            LinkFault(peer, own.node_id, own.peer, NO_CONNECTION_ARRIVES)
            for peer in self.connected()
            if peer not in self._incoming and self._roster.membership.find(peer)
        ]

    def foreign_peers(self) -> list[ForeignPeer]:
        """The servers of other clusters that were recently seen on an outgoing or incoming link."""
        sightings = [self._foreign_callers, *(it.foreign for it in self._diallers.values())]
        return distinct(peer for it in sightings for peer in it.recent(self._now_s()))

    # --- dialling ---------------------------------------------------------------------------------

    def _dial_targets(self) -> None:
        if self._handler is None or self._closing:
            return
        targets = self._roster.targets()
        for peer in targets.keys() - self._diallers.keys():
            dialler = self._diallers[peer] = _Dialler()
            dialler.task = asyncio.ensure_future(self._keep_dialled(peer, dialler))
            dialler.task.add_done_callback(self._on_dialler_done)
        for peer in self._diallers.keys() - targets.keys():
            gone = self._diallers.pop(peer)
            if gone.task is not None:
                gone.task.cancel()
            if peer in self._outgoing:
                self._outgoing[peer].close("no longer a member")

    def _on_dialler_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._on_fatal(error)

    async def _keep_dialled(self, peer: NodeId, dialler: _Dialler) -> None:
        attempt = turn = 0
        while True:
            # Clear this before dialling. If the peer connects during a dial that fails, the event
            # stays set and the retry is immediate.
            dialler.hurry.clear()
            if await self._dial_once(peer, dialler, turn):
                attempt = turn = 0
            else:
                turn += 1
            delay_ms = dial_delay_ms(attempt, self._jitter)
            may_be_empty = dialler.fault.cause in (Cause.PEER_REFUSED, Cause.OTHER)
            if dialler.is_down or may_be_empty or peer in self._roster.invited:
                delay_ms = min(delay_ms, self._redial_ms_max)
            attempt += 1
            try:
                async with asyncio.timeout(delay_ms / 1_000):
                    await dialler.hurry.wait()
                    attempt = 0
            except TimeoutError:
                pass

    async def _dial_once(self, peer: NodeId, dialler: _Dialler, turn: int) -> bool:
        """Dial the peer and wait until the link closes. Returns whether the handshake succeeded.

        Each attempt gets the peer's addresses from the roster and resolves the host name again,
        because both can change. ``turn`` is the number of consecutive failures, and selects which
        address to try and which of its IP addresses.
        """
        link, host = PeerLink(self, peer), ""
        addresses = self._roster.addresses(peer)
        if not addresses:
            dialler.fault = Fault("its peer address is not known yet", Cause.OTHER)
            dialler.is_down = True
            return False
        if not self._own.cluster_id:
            # A server without a cluster joins the cluster that it reaches. Dial only the first
            # address, which is the configured one unless that is a wildcard. An address that a peer
            # advertised could lead to another cluster.
            addresses = addresses[:1]
        address = addresses[turn % len(addresses)]
        found: list[str] = []
        try:
            host, port = split_address(address)
            found = await self._names.addresses(host, port, DIAL_TIMEOUT_S)
            async with asyncio.timeout(DIAL_TIMEOUT_S):
                await self._connect(link, found[turn // len(addresses) % len(found)], port)
        except HandshakeError as error:
            self._tls_failures.add(host, error)
            dialler.last_address, dialler.fault = address, Fault(str(error), Cause.TLS)
            dialler.is_down = False
            return False
        except (OSError, ValueError, KeyError) as error:
            cause = Cause.UNRESOLVED if host and not found else Cause.OTHER
            dialler.last_address, dialler.fault = address, Fault(_dial_error(error), cause)
            dialler.is_down = True
            return False
        dialler.last_address, dialler.is_down = address, False
        await link.closed
        if link.tls_error is not None:
            dialler.fault = Fault(str(link.tls_error), Cause.TLS)
        fault = dialler.fault
        if fault.cause is Cause.OTHER_CLUSTER and fault.subject != self._own.cluster_id.hex():
            dialler.foreign.note(ForeignPeer(fault.subject, peer, address), self._now_s())
        return link.hello is not None

    async def _connect(self, link: PeerLink, address: str, port: int) -> None:
        if self._tls is None:
            await asyncio.get_running_loop().create_connection(lambda: link, address, port)
        else:
            await self._tls.connect(link, address, port, link.dialled)

    # --- LinkOwner --------------------------------------------------------------------------------

    def _before_input(self) -> None:
        if self._handler is not None:
            self._handler.before_input()

    def on_connected(self, link: PeerLink) -> None:
        if self._closing or len(self._handshakes) >= HANDSHAKES_MAX:
            link.abort("too many connections awaiting a handshake")
            return
        loop = asyncio.get_running_loop()
        self._handshakes[link] = loop.call_later(HELLO_TIMEOUT_S, link.abort, "handshake timed out")
        if link.dialled:
            link.tell(replace(self.own, to=link.dialled))

    def on_hello(self, link: PeerLink, hello: Hello) -> None:
        """Admit or refuse the peer, or handle an update on a link that is already admitted."""
        if link.hello is not None:
            self._on_hello_update(link, hello)
            return
        if self._closing:
            return
        if link.dialled and hello.node_id != link.dialled:
            text = f"dialled server {link.dialled}, reached server {hello.node_id}"
            link.is_refused = True
            self._note_fault(link, Fault(text, Cause.PEER_REFUSED))
            link.close(text)
            return
        if not self._is_certified(link, hello.node_id):
            return
        own = self.own
        self._roster.adopt_membership(own, hello)
        verdict = self._roster.judge(own, hello)
        if verdict.standing is Standing.REFUSED:
            self._note_refusal(link, hello.node_id, verdict.refusal)
            if verdict.refusal.cause is Cause.OTHER_CLUSTER:
                self._note_foreign(link, hello)
            link.refuse(verdict.refusal)
        elif link.dialled:
            self._admit(link, hello, self._outgoing)
        elif not self._turns_away(link, hello):
            self._admit_unless_taken(link, hello)

    def _turns_away(self, link: PeerLink, hello: Hello) -> bool:
        """Close the link and return True if ``answer_caller`` (see ``start``) defers or refuses the
        peer."""
        if link.dialled or self._own.cluster_id or not hello.cluster_id:
            return False
        answer = self._answer_caller(hello)
        if answer is Answer.DEFER:
            link.close("still looking for an existing cluster")
        elif answer is Answer.REFUSE:
            text = (
                f"server {self._own.node_id} at this address has no data, and its cluster.initial"
                f" has not led it to cluster {hello.cluster_id.hex()}. If it should join, check"
                " that it runs with --join (cluster.join)"
            )
            refusal = Fault(text, Cause.PEER_REFUSED)
            self._note_refusal(link, hello.node_id, refusal)
            link.refuse(refusal)
        return answer is not Answer.ADMIT

    def _is_certified(self, link: PeerLink, peer: NodeId) -> bool:
        """Refuse the link and return False if it has a certificate that does not name ``peer``."""
        try:
            if link.server_ids is not None:
                check_server_id(link.server_ids, peer)
        except HandshakeError as error:
            link.tls_error = error
            link.refuse(Fault(str(error), Cause.TLS))
            return False
        return True

    def _note_fault(self, link: PeerLink, fault: Fault) -> None:
        if dialler := self._diallers.get(link.dialled):
            dialler.fault = fault

    def _note_foreign(self, link: PeerLink, hello: Hello) -> None:
        """Record a server of another cluster if the membership in its hello lists this server's id.

        A restored server that merely invites its former peers is thus not recorded. A record
        triggers a critical alert, so if peer TLS is enabled, a plaintext link is not recorded.
        """
        is_trusted = self._tls is None or link.server_ids is not None
        if is_trusted and hello.membership.find(self._own.node_id):
            peer = ForeignPeer(hello.cluster_id.hex(), hello.node_id, hello.peer)
            self._foreign_callers.note(peer, self._now_s())

    def _note_refusal(self, link: PeerLink, peer: NodeId, refusal: Fault) -> None:
        self._note_fault(link, refusal)
        reason = refusal.text
        if self._refusals.get(peer) == reason:
            return
        if len(self._refusals) >= HANDSHAKES_MAX:
            self._refusals.clear()
        self._refusals[peer] = reason
        log.warning("peer refused", extra={"peer": peer, "at": link.address, "reason": reason})

    def _admit_unless_taken(self, link: PeerLink, hello: Hello) -> None:
        """Admit an incoming link unless another live process has dialled in with the same id.

        Two processes that act as one member could vote twice in a term. They arise from a copied
        data directory or an id that is configured twice. A process may replace its own connection
        at once. A different process is admitted only after the old link has closed or has failed to
        answer a probe.
        """
        old = self._incoming.get(hello.node_id)
        if old is None or old.hello is None or not old.is_open:
            self._admit(link, hello, self._incoming)
        elif old.hello.process == hello.process:
            self._incoming.pop(hello.node_id)
            old.close("superseded by a new connection")
            self._admit(link, hello, self._incoming)
        elif old in self._probed:
            text = f"another connection from server {hello.node_id} is being checked"
            link.refuse(Fault(text, Cause.PEER_REFUSED))
        else:
            deadline = asyncio.get_running_loop().call_later(
                PROBE_TIMEOUT_S, self._on_probe_unanswered, old
            )
            self._probed[old] = (link, hello, deadline)
            old.send_control({"probe": 1})

    def on_alive(self, link: PeerLink) -> None:
        """Handle the answer to a probe. The process on ``link`` is alive, so refuse the new
        connection that claims the same server id, and log an error."""
        if link not in self._probed:
            return
        second, hello, deadline = self._probed.pop(link)
        deadline.cancel()
        self.duplicates += 1
        log.error(
            "two live processes claim one identity: is a server id used twice,"
            " or was a data directory copied?",
            extra={"peer": hello.node_id, "first": link.address, "second": second.address},
        )
        text = f"server {hello.node_id} is already connected from {link.address}"
        second.refuse(Fault(text, Cause.PEER_REFUSED))

    def _on_probe_unanswered(self, old: PeerLink) -> None:
        assert old.hello is not None
        dialled = self._outgoing.get(old.hello.node_id)
        for link in (dialled, old):
            if link is not None and _is_same_process(link, old):
                link.abort("liveness probe timed out; replaced by a new connection")

    def _admit(self, link: PeerLink, hello: Hello, table: dict[NodeId, PeerLink]) -> None:
        peer = hello.node_id
        own = self.own
        verdict = self._roster.judge(own, hello)
        if verdict.standing is Standing.REFUSED:
            link.refuse(verdict.refusal)
            return
        timer = self._handshakes.pop(link, None)
        if timer is not None:
            timer.cancel()
        link.accept(hello, verdict.standing)
        table[peer] = link
        self._roster.note_address(peer, hello.peer)
        self._refusals.pop(peer, None)
        self._foreign_callers.forget(hello.peer)
        self.stopped.discard(peer)
        link.tell(replace(own, to=peer))
        self._dial_targets()
        dialler = self._diallers.get(peer)
        if dialler is not None:
            dialler.fault, dialler.foreign = Fault(), Sightings()
            if not link.dialled:
                dialler.hurry.set()
        log.debug(
            "peer link up",
            extra={"peer": peer, "dialled": bool(link.dialled), "standing": link.standing.value},
        )
        self._report_up(link)

    def _on_hello_update(self, link: PeerLink, hello: Hello) -> None:
        assert link.hello is not None
        known = link.hello
        if (hello.node_id, hello.process) != (known.node_id, known.process):
            link.abort("the peer changed its identity on a live link")
            return
        if self._roster.adopt_membership(self.own, hello):
            self._dial_targets()
        link.hello = hello
        self._roster.note_address(hello.node_id, hello.peer)
        self._review(link, report_always=True)

    def on_refused(self, link: PeerLink, refusal: Fault) -> None:
        """Close a link that the peer refused. If this server dialled, keep the reason for ``coord
        status``."""
        dialler, reason = self._diallers.get(link.dialled), refusal.text
        if dialler is not None:
            if dialler.fault != refusal:
                log.warning("refused by peer", extra={"peer": link.dialled, "reason": reason})
            dialler.fault = refusal
        link.close(f"refused by the peer: {reason}")

    def on_batch(self, link: PeerLink, messages: list[Any]) -> None:
        assert link.hello is not None
        if self._handler is not None:
            self._handler.on_messages(link.hello.node_id, link.hello.incarnation, messages)

    def on_closed(self, link: PeerLink, reason: str) -> None:
        """Forget the link, and report an admitted peer as lost if its process has no other link.
        No loss is reported during shutdown."""
        timer = self._handshakes.pop(link, None)
        if timer is not None:
            timer.cancel()
        if link.tls_error is not None:
            self._tls_failures.add(link.address.rpartition(":")[0], link.tls_error)
        if link.hello is None:
            if link.tls_error is None and not link.is_refused:
                text = f"connected, but received no peer handshake ({reason})"
                self._note_fault(link, Fault(text, Cause.OTHER))
            return
        self._forget(link, link.hello.node_id, reason)
        # Cancel the probe even if the same process has replaced this link. Otherwise the timer
        # would abort the healthy outgoing link to that process.
        if link in self._probed:
            second, hello, deadline = self._probed.pop(link)
            deadline.cancel()
            if second.is_open:
                self._admit_unless_taken(second, hello)

    def _forget(self, link: PeerLink, peer: NodeId, reason: str) -> None:
        table, other = self._incoming, self._outgoing
        if link.dialled:
            table, other = other, table
        if table.get(peer) is not link:
            return
        del table[peer]
        if link.peer_is_stopping:
            self.stopped.add(peer)
        log.debug("peer link down", extra={"peer": peer, "reason": reason})
        left = other.get(peer)
        if not (left and _is_same_process(left, link)) and self._handler and not self._closing:
            self._handler.on_link_lost(peer)
            if left is not None:
                self._report_up(left)

    # --- review -----------------------------------------------------------------------------------

    def _review_links(self) -> None:
        links = [*self._outgoing.values(), *self._incoming.values()]
        # The roster ignores the membership in a peer's hello while this server has no cluster id.
        # This server may have an id by now, so pass the hellos to the roster again.
        own = self.own
        for link in links:
            assert link.hello is not None
            self._roster.adopt_membership(own, link.hello)
        self._dial_targets()
        for link in links:
            self._review(link)

    def _review(self, link: PeerLink, *, report_always: bool = False) -> None:
        """Check again whether an admitted peer is acceptable, after a change to either side's
        hello, the membership or the feature level."""
        assert link.hello is not None
        verdict = self._roster.judge(self.own, link.hello)
        if verdict.standing is Standing.REFUSED:
            link.refuse(verdict.refusal)
            return
        if self._turns_away(link, link.hello):
            return
        changed = link.standing is not verdict.standing
        link.standing = verdict.standing
        if changed or report_always:
            self._report_up(link)

    def _report_up(self, link: PeerLink) -> None:
        assert link.hello is not None
        if self._handler is not None:
            self._handler.on_link_up(link.hello.node_id, link.hello.as_dict())

    def _announce(self) -> None:
        own = self.own
        for link in [*self._outgoing.values(), *self._incoming.values()]:
            assert link.hello is not None
            link.tell(replace(own, to=link.hello.node_id))
