"""A simulated client that drives the client library's ``Session`` state machine in virtual time.

The machine decides what to resend and what each outcome is. This module only supplies the
connection and the timers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from coord.model.errors import ProtocolError
from coord.protocol.native.client import Incoming
from coord_client._session.operations import NEVER_MS, Kind, Operation
from coord_client._session.session import Session
from coord_client._session.settings import SessionSettings
from tests.system.sim.clients import HURRY_MS, PORT, RECONNECT_MS_MAX
from tests.system.sim.engine.network import End, Network
from tests.system.sim.engine.peers import host_name
from tests.system.sim.engine.process import Process
from tests.system.sim.history import WRITE_KINDS, History, Op
from tests.system.sim.recorder import SessionRecorder

if TYPE_CHECKING:
    from tests.system.sim.engine.kernel import Event
    from tests.system.sim.programs import Program


HASTY: Final = 0.1
"""The fraction of operations that have a deadline."""
HASTE_MS_MAX: Final = 200


class LibraryClient:
    """A simulated client built on ``Session``. ``Cluster`` drives it through the same methods as it
    does a ``SimClient``. With a ``patience_ms`` of 0 it has the library's default timeouts."""

    def __init__(
        self,
        network: Network,
        name: str,
        nodes: int,
        program: Program,
        history: History,
        *,
        depth: int = 1,
        think_ms: int = 0,
        timeout_ms: int = 4_000,
        patience_ms: int = 2_000,
    ) -> None:
        self.process = Process(network.kernel, name)
        self.history = history
        self.program = program
        self.stopping = self.vanished = False
        self.connections_lost = 0
        self._network = network
        self.servers = list(range(1, nodes + 1))
        """The servers that the client may use."""
        self._node_index = network.kernel.streams.get(f"client/{name}").randrange(nodes)
        """The server that the client dialled last. It tries the servers in turn."""
        self.hasty = HASTY
        self._depth = depth
        self.think_ms = think_ms
        self._stream = network.kernel.streams.get(f"client/{name}")
        patience = {"attach_ms": patience_ms, "probe_ms": patience_ms} if patience_ms else {}
        settings = SessionSettings(timeout_ms=timeout_ms, client_name=name, **patience)
        self._machine = Session(settings, self._stream.random, self._on_push)
        self._recorder = SessionRecorder(self._machine, self.process, history, self._ended)
        self._end: End | None = None
        self._dialling = False
        self._timer: Event | None = None
        self._pump_due = False

    @property
    def is_idle(self) -> bool:
        return self._recorder.is_idle

    @property
    def writes_done(self) -> int:
        return self._recorder.writes_done

    @property
    def reads_done(self) -> int:
        return self._recorder.reads_done

    @property
    def session(self) -> int:
        """The current session id, or 0 if there is none."""
        return self._machine.session_id

    def start(self) -> None:
        self.process.start()
        self._connect()
        self._pump()

    def vanish(self) -> None:
        """Crash permanently, leaving the session to expire."""
        self.vanished = True
        self.history.gone(self.session, self._network.kernel.now_us)
        self.process.crash()
        self._network.process_died(self.process, power=False)

    def hang_up(self) -> None:
        """Drop the connection. The client then reconnects to the next server."""
        if self._end is not None:
            self._end.close()
            self._lost("hung up")

    # --- connection -----------------------------------------------------------------------------

    def _connect(self) -> None:
        if not self._dialling and self._end is None and self._machine.wants_connection:
            self._dialling = True
            self._node_index = (self._node_index + 1) % len(self.servers)
            node = host_name(self.servers[self._node_index])
            self._network.dial(self.process, node, PORT, self.process.name, self._dialled)

    def _dialled(self, end: End | None, _answer: Any) -> None:
        self._dialling = False
        if end is None:
            self._later()
            return
        self._end = end
        end.handler = self
        self._machine.opened(self._now_ms())
        self._after()

    def _later(self) -> None:
        self.process.call_later(self._stream.randrange(1, RECONNECT_MS_MAX), self._connect)

    def _lost(self, why: str) -> None:
        self.connections_lost += 1
        self._end = None
        self._recorder.lost()
        self._machine.lost(why)
        self._later()
        self._after()

    def on_item(self, item: bytes) -> None:
        self._recorder.note()
        try:
            self._machine.receive(item, self._now_ms())
        except ProtocolError as error:
            self.history.breach("protocol", f"{self.process.name}: {error}")
            self.hang_up()
            return
        self._after()

    def on_end(self) -> None:
        self._lost("the node has gone")

    def _on_push(self, push: Incoming) -> None:
        self.history.breach("event-to-nobody", f"{self.process.name}: {push}")

    def _now_ms(self) -> int:
        return self.process.clock.monotonic_ms()

    def _after(self) -> None:
        """Called after each call into ``Session``. Send its output, drop the connection if it asks
        for that, and set its next timer."""
        machine, end = self._machine, self._end
        while end is not None and (frames := machine.take_output(self._now_ms())):
            end.write(b"".join(frames))
        self._recorder.note()
        if machine.drop_reason is not None and end is not None:
            end.close()
            self._lost(machine.drop_reason)
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if machine.wake_at_ms < NEVER_MS:
            delay_ms = max(1, machine.wake_at_ms - self._now_ms())
            self._timer = self.process.call_later(delay_ms, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self._recorder.note()
        self._machine.tick(self._now_ms())
        self._after()

    def _ended(self, op: Op) -> None:
        self.program.answered(op)
        self._pump()

    # --- requests -------------------------------------------------------------------------------

    def hurry(self) -> None:
        """Limit the pauses between requests, including the current pause, to HURRY_MS."""
        self.think_ms = min(self.think_ms, HURRY_MS)
        if self._pump_due and self.process.alive:
            self.process.call_soon(self._submit)

    def _pump(self) -> None:
        if not self._pump_due and not self.stopping:
            self._pump_due = True
            pause_ms = self._stream.randrange(self.think_ms + 1) if self.think_ms else 0
            self.process.call_later(pause_ms, self._submit)

    def _deadline_ms(self) -> int:
        """Return NEVER_MS for most operations, and a short deadline for the rest."""
        if self._stream.random() >= self.hasty:
            return NEVER_MS
        return self._now_ms() + self._stream.randrange(1, HASTE_MS_MAX)

    def _submit(self) -> None:
        self._pump_due = False
        while not self.stopping and self._recorder.under_way < self._depth:
            intent = self.program.next()
            if intent is None:
                return
            waiting = self._recorder.begin(intent.kind, intent.args, intent.level, None)
            kind = Kind.WRITE if intent.kind in WRITE_KINDS else Kind.READ
            waiting.operation = Operation(intent.request, waiting, kind, self._deadline_ms())
            self._machine.submit(waiting.operation)
        self._after()
