"""A simulated application that uses the real ``coord_client.Client``.

The client, with its connector, watches and recipes, runs on an event loop in virtual time.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable
from typing import Any, Protocol

from coord.model.errors import ProtocolError
from coord_client._api.client import Client
from coord_client._network.hosts import Host
from coord_client._network.transport import Link
from coord_client._session.settings import SessionSettings
from tests.system.sim.clients import HURRY_MS, PORT
from tests.system.sim.engine.network import End, Network
from tests.system.sim.engine.peers import host_name
from tests.system.sim.engine.process import Process
from tests.system.sim.history import History
from tests.system.sim.recorder import SessionRecorder
from tests.system.sim.tap import Tap
from tests.system.sim.virtual_loop import VirtualLoop

logging.getLogger("coord_client").addHandler(logging.NullHandler())
"""Silences the client library's warnings about expired sessions. The simulation's history records
each expiry anyway."""


class App(Protocol):
    """A workload that repeats ``turn`` until it is stopped."""

    async def turn(self, client: Client) -> None:
        """Run one iteration of the workload, handling any CoordError. The call is cancelled when
        the client stops."""
        ...


MakeApp = Callable[["AppClient"], App]


class _Wire(asyncio.Transport):
    """An asyncio transport that connects the library's link to a simulated stream."""

    def __init__(self, end: End, link: Link, loop: VirtualLoop, tap: Tap) -> None:
        super().__init__()
        self._end = end
        self._link = link
        self._loop = loop
        self._tap = tap

    def write(self, data: Any) -> None:
        if not self._end.process.alive:
            return  # The process has died, and its tasks are being cancelled.
        self._tap.sent(bytes(data))
        self._end.write(bytes(data))

    def abort(self) -> None:
        self._end.close()

    def on_item(self, item: bytes) -> None:
        self._tap.received(item)
        with self._loop.turn():
            self._link.data_received(item)

    def on_end(self) -> None:
        with self._loop.turn():
            self._link.connection_lost(None)


class AppClient:
    """A client process that runs an ``App``. It offers the simulated cluster the same controls as
    ``SimClient``, the other kind of simulated client."""

    def __init__(
        self,
        network: Network,
        name: str,
        nodes: int,
        make_app: MakeApp,
        history: History,
        *,
        think_ms: int = 0,
        timeout_ms: int = 4_000,
        patience_ms: int = 2_000,
        takeover_ms: int = 0,
    ) -> None:
        self.process = Process(network.kernel, name)
        self.history = history
        self.vanished = False
        self.think_ms = think_ms
        self.stream = network.kernel.streams.get(f"client/{name}")
        self._network = network
        self._settings = SessionSettings(
            timeout_ms=timeout_ms, client_name=name, attach_ms=patience_ms, probe_ms=patience_ms
        )
        self._takeover_ms = takeover_ms
        self._hosts = ",".join(host_name(node + 1) for node in range(nodes))
        self._app = make_app(self)
        self._stopping = False
        self._wire: _Wire | None = None
        self._main: asyncio.Task[None] | None = None
        self._turn: asyncio.Task[None] | None = None
        self._hurried = asyncio.Event()
        self._client: Client
        self._recorder: SessionRecorder
        self._loop: VirtualLoop

    # --- interface for the cluster --------------------------------------------------------------

    @property
    def session(self) -> int:
        """The current session id, or 0 if there is none."""
        return self._client.session_id

    @property
    def is_relying_on_session(self) -> bool:
        """Whether the client considers its holds valid, if it has any."""
        return self._client.hold_remaining_s > 0

    @property
    def is_idle(self) -> bool:
        """Whether the app has stopped and no operation or background task is pending."""
        if self._main is None or not self._main.done():
            return False
        return self._recorder.is_idle and not self._client._tasks

    @property
    def writes_done(self) -> int:
        return self._recorder.writes_done

    @property
    def reads_done(self) -> int:
        return self._recorder.reads_done

    @property
    def stopping(self) -> bool:
        """Setting this to True cancels the running ``App.turn`` and prevents further turns."""
        return self._stopping

    @stopping.setter
    def stopping(self, value: bool) -> None:
        self._stopping = value
        if value and self._turn is not None and not self.vanished:
            with self._loop.turn():
                self._turn.cancel()

    def start(self) -> None:
        self.process.start()
        # VirtualLoop omits the methods for real I/O, which a simulation must not use.
        loop = self._loop = VirtualLoop(self.process)  # type: ignore[abstract]
        self.process.on_death.append(lambda _power: loop.close())
        client = self._client = Client(
            self._hosts,
            self._settings,
            dial=self._dial,
            clock_ms=self.process.clock.monotonic_ms,
            spread=self.stream.random,
            takeover_ms=self._takeover_ms,
        )
        machine = client._session
        self._recorder = SessionRecorder(machine, self.process, self.history)
        _stand_around(client, self._recorder)
        with loop.turn():
            self._main = loop.create_task(self._run())
        self._main.add_done_callback(self._ended)

    def _ended(self, main: asyncio.Task[None]) -> None:
        """Fail the run if the app ended with an exception."""
        if not main.cancelled() and (error := main.exception()) is not None:
            self._loop.call_exception_handler({"message": "a program died", "exception": error})

    def close(self) -> None:
        self._loop.close()

    def vanish(self) -> None:
        """Crash permanently, leaving the session to expire."""
        self.vanished = True
        self.history.gone(self.session, self._network.kernel.now_us)
        self.process.crash()
        self._network.process_died(self.process, power=False)

    def hang_up(self) -> None:
        """Drop the connection. The client then reconnects to any server."""
        if self._wire is not None:
            self._wire.abort()
            self._wire.on_end()

    # --- the program ----------------------------------------------------------------------------

    async def _round(self) -> None:
        await self._app.turn(self._client)
        await self.think()

    async def think(self) -> None:
        """Pause for a random time between operations."""
        pause_s = self.stream.randrange(self.think_ms + 1) / 1_000
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(pause_s):
                await self._hurried.wait()
                await asyncio.sleep(min(pause_s, HURRY_MS / 1_000))

    def hurry(self) -> None:
        """Limit the pauses between operations, including the current pause, to HURRY_MS."""
        if not self.vanished:
            with self._loop.turn():
                self._hurried.set()

    async def _run(self) -> None:
        await self._client.start(math.inf)
        while not self._stopping:
            self._turn = self._loop.create_task(self._round())
            await asyncio.wait([self._turn])
            if not self._turn.cancelled():
                self._turn.result()

    async def _dial(self, host: Host, link: Link) -> None:
        """Connect the library's link through the simulated network instead of a socket."""
        dialled = self._loop.create_future()

        def done(end: End | None, _answer: Any) -> None:
            with self._loop.turn():
                if dialled.done():
                    if end is not None:
                        end.close()
                elif end is None:
                    dialled.set_exception(OSError("nobody listens there"))
                else:
                    tap = Tap(self.history, self.process.name)
                    self._wire = end.handler = _Wire(end, link, self._loop, tap)
                    link.connection_made(self._wire)
                    dialled.set_result(None)

        self._network.dial(self.process, host.name, PORT, self.process.name, done)
        await dialled


def _stand_around(client: Client, recorder: SessionRecorder) -> None:
    """Wrap the library's ``Session`` so that the recorder sees all operations and state changes.

    Only this instance is patched, not its class.
    """
    machine = client._session

    def noted(method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **named: Any) -> Any:
            recorder.note()
            try:
                return method(*args, **named)
            except ProtocolError as error:
                recorder.breach("protocol", error)
                raise
            finally:
                recorder.note()

        return call

    submit, lost = machine.submit, machine.lost

    def watched_submit(operation: Any, **named: bool) -> None:
        recorder.observe(operation)
        submit(operation, **named)

    def watched_lost(why: str) -> None:
        recorder.lost()
        lost(why)

    machine.submit = watched_submit  # type: ignore[method-assign]
    machine.lost = watched_lost  # type: ignore[method-assign]
    machine.receive = noted(machine.receive)  # type: ignore[method-assign]
    machine.tick = noted(machine.tick)  # type: ignore[method-assign]
    machine.take_output = noted(machine.take_output)  # type: ignore[method-assign]
