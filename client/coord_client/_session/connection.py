"""The asyncio driver of the session state machine: connections, socket I/O and one timer.

A background task reconnects. Requests submitted in one loop iteration are batched.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final, Protocol

from coord.clocks import boot_clock_ns
from coord.model.errors import AuthFailedError, CoordError, ProtocolError
from coord.model.requests import Auth
from coord_client._network.cluster_choice import Action, ClusterChoice, Survey
from coord_client._network.hosts import Host, Rotation, shuffled
from coord_client._network.survey import survey_hosts
from coord_client._network.transport import (
    DIAL_ERRORS,
    Dial,
    Link,
    TcpDialer,
    reason_of,
)
from coord_client._runtime.log import log, outage_log
from coord_client._session.operations import NEVER_MS
from coord_client._session.session import NO_FAILURES, ConnectionState, Session

TIMER_MAX_S: Final = 0.5
"""The longest sleep between checks of a deadline, because loop timers stop in system suspend."""
_SUSPEND_S: Final = 0.05
"""The shortest system suspend that is noticed."""
_ROUTINE_RECONNECT_MS: Final = 3_000
"""A reconnect that takes longer counts as an outage. An election is shorter."""
_OTHER_HOST_MS: Final = 1_000
"""The minimum time to try other servers before warning of a slow reconnect."""
_LOGIN_REFUSED: Final = "cannot reconnect, still trying"


def boot_clock_ms() -> int:
    """Return monotonic time in milliseconds, including system suspend."""
    return boot_clock_ns() // 1_000_000


def _token_for(request: Auth, host: Host, link: Link) -> asyncio.Future[bytes]:
    from coord_client._network.kerberos import token_for  # noqa: PLC0415  # Few programs need it.

    return token_for(request.credential, host.server_name, link.address)


class Observer(Protocol):
    """Receives a Connector's events."""

    def on_state_change(self, state: ConnectionState) -> None:
        """Handle a change of the session's state, or an earlier deadline for its locks."""
        ...

    def on_attached(self) -> None:
        """Handle a newly usable connection, before any queued request is sent."""
        ...


class _Outage:
    def __init__(self, since_ms: int, warn_at_ms: int, session_id: int, cause: str) -> None:
        self.since_ms = since_ms
        self.warn_at_ms = warn_at_ms
        self.session_id = session_id
        self.cause = cause
        self.is_reported = False


class Connector:
    """Keeps a Session connected until it is closed.

    Invariant: ``_link`` is the connection the session was last ``opened`` on, or None.
    """

    def __init__(
        self,
        session: Session,
        rotation: Rotation,
        observer: Observer,
        *,
        dial: Dial,
        clock_ms: Callable[[], int],
        spread: Callable[[], float],
        on_tick: Callable[[], None],
    ) -> None:
        """While holds are valid, at most TIMER_MAX_S pass between two calls of ``on_tick``."""
        self._session = session
        self._on_tick = on_tick
        self._rotation = rotation
        self._observer = observer
        self._dial = dial
        self._clock_ms = clock_ms
        self._spread = spread
        self._link: Link | None = None
        self._watched: Link | None = None
        """The session's last attached connection, if ``takeover_s`` is in force. The server treats
        its closing as a client crash, so a reconnect keeps it open until a handshake succeeds."""
        self._is_proven = False
        """Whether the server has accepted this client on the latest connection."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = NEVER_MS
        self._suspended_s = 0.0
        """How far the client's clock, which counts system suspend, is ahead of the loop's."""
        self._flush_is_due = False
        self._state = session.state
        self._attaches = self._epoch = 0
        self._choice = ClusterChoice()
        self._conflict = ""
        """The error text while conflicting clusters prevent opening a session."""
        self._warned = ""
        self._outage: _Outage | None = None
        self._blocked_ms = self._unblocked_at_ms = 0
        """The duration and end time of the last reported event loop stall."""
        self.host: Host | None = None
        """The host of the latest attempt to connect the session."""
        self.failures: dict[Host, str] = {}
        """Each host's latest failure since the last successful connection."""
        session.describe_failures = self.describe_failures

    def start(self) -> None:
        """Start connecting, on the running loop."""
        self._loop = asyncio.get_running_loop()
        # Do not warn of a slow first connection, because Client.start reports a timeout itself.
        self._outage = _Outage(self._clock_ms(), NEVER_MS, 0, "")
        self._task = self._loop.create_task(self._keep_connected(), name="coord-client-connector")
        self._task.add_done_callback(self._dialling_ended)

    async def stop(self) -> None:
        """Disconnect, and do not reconnect until :meth:`start` is called again."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
        if self._link is not None:
            self._link.abort("the client was closed")
        self._watch(None)
        if task is not None:
            await asyncio.gather(task, return_exceptions=True)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # --- the takeover period -------------------------------------------------------------------

    def defer_takeover(self) -> None:
        """With ``takeover_s``, try to keep the socket open until the process exits, even after
        :meth:`stop`. Closing the socket would start the takeover period."""
        if self._watched is not None:
            self._watched.outlive()

    def _watch(self, link: Link | None) -> None:
        old, self._watched = self._watched, link
        if old is not None:
            old.on_closed = None
            old.abort("the session has moved")
        if link is not None:
            link.on_closed = self._watched_closed

    def _watched_closed(self) -> None:
        self._session.closed(self._clock_ms())
        self._observer.on_state_change(self._state)

    def _drop(self, link: Link, why: str) -> None:
        if link is self._watched and self._session.takeover_ms:
            link.leave(why)
        else:
            link.abort(why)

    # --- dialling ------------------------------------------------------------------------------

    async def _keep_connected(self) -> None:
        session = self._session
        skipped: dict[Host, str] | None = None  # Hosts to skip in this round, with the reasons.
        while session.wants_connection:
            host, pause_ms = self._rotation.next_host(self._spread())
            if pause_ms:
                await asyncio.sleep(pause_ms / 1_000)
                skipped = None
            if skipped is None and session.wants_survey:
                survey, skipped = await self._survey(is_retry=bool(pause_ms))
                host = self._balance(survey) or host
            if skipped and host in skipped:
                self._failed(host, skipped[host])
                continue
            before = session.session_id, session.attaches, session.epoch
            await self._use(host)
            if before != (session.session_id, session.attaches, session.epoch):
                skipped = None

    async def _use(self, host: Host) -> None:
        link = Link(self)
        self.host = host
        try:
            await self._dial(host, link)
        except DIAL_ERRORS as error:
            self._failed(host, reason_of(error))
            return
        try:
            self._session.credentials.renew()
            await self._fetch_tokens(host, link)
        except CoordError as error:
            self._session.login_refusal = str(error)
            link.abort(str(error))
            self._failed(host, str(error))
            return
        except asyncio.CancelledError:
            link.abort("the client was closed")
            raise
        if link.is_gone.done():
            self._failed(host, link.is_gone.result())
            return
        self._link, self._is_proven = link, False
        self._session.opened(self._clock_ms())
        self._after_input()
        why = await asyncio.shield(link.is_gone)
        if self._is_proven:
            log.info("connection to %s ended: %s", host, why)
            if self._warned.startswith(_LOGIN_REFUSED):
                self._warned = ""
        else:
            self._failed(host, why)

    async def _fetch_tokens(self, host: Host, link: Link) -> None:
        credentials = self._session.credentials
        for request in credentials.needing_tokens():
            try:
                credentials.tokens[request] = await _token_for(request, host, link)
            except AuthFailedError as error:
                if not credentials.give_up(request, error):
                    raise

    async def fetch_token(self, request: Auth) -> bool:
        """Fetch a Kerberos token for the current connection. Return False if there is no
        connection, or if the connection ends during the fetch."""
        link, host = self._link, self.host
        if link is None or host is None:
            return False
        token = await _token_for(request, host, link)
        if link is self._link:
            self._session.credentials.tokens[request] = token
        return link is self._link

    def _balance(self, survey: Survey) -> Host | None:
        """Spread clients evenly by shuffling the servers that have a quorum.

        Return the host to try first, or None if nothing was shuffled. Shuffling host names would be
        uneven: a name can cover several servers, and a server can have several names.
        """
        routes = [
            route
            for server, route in sorted(survey.routes.items())
            if server.has_quorum and server.cluster == self._session.cluster
        ]
        if not routes or not isinstance(self._dial, TcpDialer):
            return None
        routes = shuffled(routes, self._spread())
        for host, _ in routes:
            self._dial.prefer(host, [address for each, address in routes if each == host])
        self._rotation.prefer([host for host, _ in routes])
        return self._rotation.next_host(0.0)[0]

    async def _survey(self, *, is_retry: bool) -> tuple[Survey, dict[Host, str]]:
        """Ask the hosts for their cluster ids and choose the session's cluster. Return the answers,
        and the hosts to skip with the reasons."""
        session, hosts = self._session, self._rotation.hosts
        own = session.cluster if session.last_revision else ""
        survey = await survey_hosts(hosts, self._dial, own, session.attach_ms / 1_000)
        action, session.cluster = self._choice.decide(
            survey,
            own,
            has_session=bool(session.session_id),
            # Wait for a silent cluster until its sessions can time out. Other clients' sessions
            # can outlast ours by a heartbeat interval.
            alive_until_ms=session.timeout_at_ms + session.timeout_ms // 3,
            now_ms=self._clock_ms(),
        )
        found, self._conflict = survey.describe(), ""
        if action is Action.LEAVE:
            session.abandon(f"cluster {own} was restored or recreated: the hosts report {found}")
            self._after_input()
            return await self._survey(is_retry=False)
        if action is Action.REFUSE:
            self._conflict = (
                f"the hosts belong to different clusters: {found};"
                " stop the wrong servers or remove them from the connect string"
            )
            self._warn(f"not opening a session: {self._conflict}", explains_outage=True)
            return survey, dict.fromkeys(hosts, "the hosts belong to different clusters")
        if action is Action.SUSPECT:
            session.drop_holds()
            self._warn(f"giving up locks: cluster {own} is unavailable; the hosts report {found}")
        elif len(survey.clusters(with_quorum=False)) > 1:
            self._warn(f"the hosts belong to different clusters: {found}; using {session.cluster}")
        usable = {host for host, each in survey.answers if each.cluster == session.cluster}
        foreign = {
            host: f"the server is not in cluster {session.cluster}"
            for host, _ in survey.answers
            if host not in usable
        }
        # A host that did not answer may just be slow. Try it on a retry, provided that some other
        # host reports the session's cluster.
        return survey, foreign if is_retry and usable else foreign | survey.silent

    def _warn(self, text: str, *, explains_outage: bool = False) -> None:
        if text != self._warned:
            self._warned = text
            if explains_outage:
                self.warn_of_outage(text)
            else:
                log.warning("%s", text)

    def _failed(self, host: Host, why: str) -> None:
        log.debug("could not connect to %s: %s", host, why)
        self.failures[host] = why
        if self._session.login_refusal:
            # Warn but keep trying, because a lagging server may not know the credential yet.
            text = f"{_LOGIN_REFUSED}: {self._session.login_refusal}"
            self._warn(text, explains_outage=True)
        self._rotation.failed()

    def _dialling_ended(self, task: asyncio.Task[None]) -> None:
        """Report a crash of the reconnect task, which would otherwise look like an outage."""
        if not task.cancelled() and (error := task.exception()) is not None:
            context = {"message": "the coord client's reconnect task failed", "exception": error}
            task.get_loop().call_exception_handler(context)

    def describe_failures(self) -> str:
        """Return one line that says why connecting failed, or NO_FAILURES."""
        if self._conflict:
            return self._conflict
        return "; ".join(f"{host}: {why}" for host, why in self.failures.items()) or NO_FAILURES

    # --- outages and a blocked event loop ------------------------------------------------------

    def warn_of_outage(self, text: str, logger: logging.Logger = log) -> None:
        """Log that there is no connection. The end of the outage will be logged too."""
        if self._outage is not None:
            self._outage.warn_at_ms, self._outage.is_reported = NEVER_MS, True
        logger.warning("%s", text)

    def loss_cause(self, session_id: int) -> str | None:
        """Why ``session_id`` may have expired; None if the current session is closing or closed."""
        session, now_ms = self._session, self._clock_ms()
        if session.is_closing or session.state is ConnectionState.CLOSED:
            return None
        self._check_blocked(now_ms)
        if session.session_id != session_id:
            return "the session has expired"
        cause = "no heartbeat was acknowledged in time"
        if self._blocked_ms and now_ms - self._unblocked_at_ms < session.timeout_ms // 3:
            cause = f"the event loop was blocked for {self._blocked_ms / 1_000:.1f} s"
        elif session.hold_until_ms < session.timeout_at_ms:
            cause = "the connection closed and the client could not reconnect within takeover_s"
        elif self._outage is not None:
            outage_s = (now_ms - self._outage.since_ms) / 1_000
            cause = f"the cluster has been unreachable for {outage_s:.1f} s"
        return f"{cause}, so the session may have expired"

    def _check_blocked(self, now_ms: int) -> None:
        late_ms, session = now_ms - self._timer_ms, self._session
        if self._timer is not None and session.session_id and late_ms >= session.timeout_ms // 3:
            self._blocked_ms, self._unblocked_at_ms, self._timer_ms = late_ms, now_ms, now_ms
            log.warning(
                "the event loop was blocked, or the process paused, for %.1f s; without heartbeats "
                "the session expires after %g s. Run blocking calls in a thread and long "
                "computations in another process",
                late_ms / 1_000,
                session.timeout_ms / 1_000,
            )

    def _begin_outage(self, now_ms: int, cause: str) -> None:
        """Record the start of an outage. It may be backdated to a missed heartbeat, because the
        server may have lost its quorum before the connection ended."""
        session, since_ms = self._session, now_ms
        if session.timeout_at_ms:
            missed_ms = session.timeout_at_ms - session.timeout_ms * 2 // 3
            since_ms = min(now_ms, max(missed_ms, self._unblocked_at_ms))
        warn_at_ms = max(since_ms + _ROUTINE_RECONNECT_MS, now_ms + _OTHER_HOST_MS)
        self._outage = _Outage(since_ms, warn_at_ms, session.session_id, cause)

    def _check_outage(self, now_ms: int) -> None:
        outage = self._outage
        if outage is not None and now_ms >= outage.warn_at_ms and not self._session.is_closing:
            self.warn_of_outage(
                f"no connection to the cluster for {(now_ms - outage.since_ms) / 1_000:.1f} s, "
                f"still trying: {outage.cause}; {self.describe_failures()}",
                outage_log,
            )

    def _end_outage(self, now_ms: int) -> None:
        outage, self._outage = self._outage, None
        if outage is not None and outage.is_reported:
            fate = ""
            if outage.session_id:
                is_kept = outage.session_id == self._session.session_id
                fate = "; the session was kept" if is_kept else "; the session is new"
            text = "connected to %s after %.1f s without a connection%s"
            outage_log.warning(text, self.host, (now_ms - outage.since_ms) / 1_000, fate)

    # --- entry points for Link and Client --------------------------------------------------------

    def received(self, link: Link, data: bytes) -> None:
        """Process bytes from ``link``."""
        if link is not self._link:
            return
        now_ms = self._clock_ms()
        self._check_blocked(now_ms)
        try:
            self._session.receive(data, now_ms)
        except ProtocolError as error:
            self._drop(link, f"protocol error: {error}")
            return
        if not self._is_proven and self._session.is_attached and not self._session.login_refusal:
            self._is_proven = True
            self._rotation.succeeded()
            self.failures.clear()
        self._after_input()

    def link_lost(self, link: Link, why: str) -> None:
        """Handle the loss of ``link``."""
        if link is self._link:
            self._link = None
            now_ms = self._clock_ms()
            self._check_blocked(now_ms)
            if self._outage is None:
                self._begin_outage(now_ms, f"the connection to {self.host} ended ({why})")
            self._session.lost(why)
            self._after_input()

    def flush_soon(self) -> None:
        """Schedule a write of the session's output for the next loop iteration."""
        if not self._flush_is_due:
            self._flush_is_due = True
            assert self._loop is not None
            self._loop.call_soon(self._flush)

    # --- internals -------------------------------------------------------------------------------

    def _after_input(self) -> None:
        session = self._session
        if session.attaches != self._attaches:
            self._attaches = session.attaches
            log.info("session %#x connected to %s", session.session_id, self.host)
            self._end_outage(self._clock_ms())
            self._watch(self._link if session.takeover_ms else None)
            self._choice.attached()
            self._observer.on_attached()
        if session.epoch != self._epoch:
            self._epoch = session.epoch
            log.warning("%s; watches will list again", session.epoch_reason)
        if session.state is not self._state:
            self._state = session.state
            if session.state is ConnectionState.EXPIRED and not session.is_closing:
                log.warning("the session has expired; opening a new session")
            self._observer.on_state_change(session.state)
        if session.drop_reason is not None and self._link is not None:
            self._drop(self._link, session.drop_reason)
            return
        if session.has_output:
            self.flush_soon()
        else:
            self._arm()

    def _flush(self) -> None:
        self._flush_is_due = False
        link = self._link
        while link is not None and link.can_write and self._session.has_output:
            frames = self._session.take_output(self._clock_ms())
            if not frames:
                break
            link.write(b"".join(frames))
        self._arm()

    def _arm(self) -> None:
        wake_ms = self._session.wake_at_ms
        if self._outage is not None and self._task is not None and not self._session.is_closing:
            wake_ms = min(wake_ms, self._outage.warn_at_ms)
            if self._session.hold_until_ms > self._clock_ms():
                wake_ms = min(wake_ms, self._session.hold_until_ms)
        if self._timer is not None:
            if wake_ms >= self._timer_ms:
                return
            self._timer.cancel()
            self._timer = None
        if wake_ms < NEVER_MS and self._loop is not None:
            now_ms = self._clock_ms()
            self._timer_ms = min(wake_ms, now_ms + round(TIMER_MAX_S * 1_000))
            delay_ms = max(0, self._timer_ms - now_ms)
            self._timer = self._loop.call_later(delay_ms / 1_000, self._on_timer)

    def _on_timer(self) -> None:
        now_ms = self._clock_ms()
        self._check_blocked(now_ms)
        self._timer = None
        suspended_s = now_ms / 1_000 - asyncio.get_running_loop().time()
        if abs(suspended_s - self._suspended_s) > _SUSPEND_S:
            self._suspended_s = suspended_s
            self._observer.on_state_change(self._state)  # The holds' timers stood still.
        self._on_tick()
        self._check_outage(now_ms)
        self._session.tick(now_ms)
        self._after_input()
