"""An operator at a simulated cluster: asks nodes by admin requests on the native wire, as the
command line does. Each question has a connection of its own, and an answer may never come.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from coord.model import requests as rq
from coord.model.errors import ConnectionLostError
from coord.protocol.native.client import OPENING, ClientCodec, Reply, encode_request
from tests.sim.clients import PORT
from tests.sim.engine.kernel import US_PER_S
from tests.sim.engine.network import End, Network
from tests.sim.engine.peers import host_name
from tests.sim.engine.process import Process

ADDRESS: Final = "127.0.0.1:9"
"""It sits at each node's own machine: there it may do everything."""
PATIENCE_US: Final = 8 * US_PER_S

Answered = Callable[[Reply], None]


class Operator:
    """``answered`` and ``refused`` count what came of its requests, ``waiting`` those that may
    still be answered."""

    def __init__(self, network: Network) -> None:
        self.process = Process(network.kernel, "operator")
        self.answered = 0
        self.refused = 0
        self.waiting = 0
        self.changes = 0
        """Changes of the members that were asked for and may still be made."""
        self.has_lost_change = False
        """A server could not tell what became of a change that it had passed on."""
        self._network = network
        self.process.start()

    def ask(
        self,
        node: int,
        op: int,
        arguments: dict[str, object],
        then: Answered,
        refused: Answered = lambda _reply: None,
    ) -> None:
        """Send one request to a node; ``then`` gets its answer, or ``refused`` its refusal."""
        question = _Question(self, rq.Admin(op, arguments), then, refused)
        self.waiting += 1
        self.changes += question.is_change
        name = host_name(node)
        self._network.dial(self.process, name, PORT, ADDRESS, question.dialled)


class _Question:
    """One connection: a request and what comes back."""

    def __init__(
        self, operator: Operator, request: rq.Admin, then: Answered, refused: Answered
    ) -> None:
        self.is_change = request.op == rq.MEMBER_CHANGE
        self._operator = operator
        self._request = request
        self._then = then
        self._refused = refused
        self._codec = ClientCodec()
        self._end: End | None = None
        self._is_over = False

    def _over(self, *, is_settled: bool = False) -> None:
        """Answered, or not to be answered any more: then it may still be on its way to a leader."""
        if self._is_over:
            return
        self._is_over = True
        self._operator.waiting -= 1
        if self.is_change and is_settled:
            self._forget_change()
        elif self.is_change:
            process = self._operator.process
            process.kernel.schedule(PATIENCE_US, self._forget_change, process)

    def _forget_change(self) -> None:
        self._operator.changes -= 1

    def dialled(self, end: End | None, _answer: Any) -> None:
        """See Network.dial."""
        if end is None:
            self._over(is_settled=True)
            return
        self._end = end
        end.handler = self
        end.write(OPENING + encode_request(1, self._request))
        process = self._operator.process
        process.kernel.schedule(PATIENCE_US, self._give_up, process)

    def _give_up(self) -> None:
        if self._end is not None:
            self._end.close()
        self._over()

    def on_item(self, item: bytes) -> None:
        """See StreamHandler."""
        for message in self._codec.feed(item):
            if isinstance(message, Reply) and self._end is not None:
                end, self._end = self._end, None
                end.close()
                self._over(is_settled=True)
                if self.is_change and message.code == ConnectionLostError.code:
                    self._operator.has_lost_change = True
                if message.code:
                    self._operator.refused += 1
                    self._refused(message)
                else:
                    self._operator.answered += 1
                    self._then(message)

    def on_end(self) -> None:
        """See StreamHandler: no answer will come."""
        self._over()
