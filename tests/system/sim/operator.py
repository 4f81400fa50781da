"""A simulated operator, who sends admin requests over the native protocol as the CLI does.

Each request uses its own connection and may never be answered.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from coord.model import requests as rq
from coord.model.errors import ConnectionLostError
from coord.protocol.native.client import OPENING, ClientCodec, Reply, encode_request
from tests.system.sim.clients import PORT
from tests.system.sim.engine.kernel import US_PER_S
from tests.system.sim.engine.network import End, Network
from tests.system.sim.engine.peers import host_name
from tests.system.sim.engine.process import Process

ADDRESS: Final = "127.0.0.1:9"
"""The operator connects from loopback, which permits every admin request."""
PATIENCE_US: Final = 8 * US_PER_S

Answered = Callable[[Reply], None]


class Operator:
    """Sends admin requests, and counts those ``answered``, ``refused`` and still ``waiting``."""

    def __init__(self, network: Network) -> None:
        self.process = Process(network.kernel, "operator")
        self.answered = 0
        self.refused = 0
        self.waiting = 0
        self.changes = 0
        """The number of membership changes that got no reply so far and may still take effect."""
        self.has_lost_change = False
        """Whether a membership change was answered with ConnectionLostError. The server had
        forwarded the change to the leader, so it may still take effect."""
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
        """Send a request to a server. The reply is passed to ``then`` if it is a success, and to
        ``refused`` if it is an error."""
        question = _Question(self, rq.Admin(op, arguments), then, refused)
        self.waiting += 1
        self.changes += question.is_change
        name = host_name(node)
        self._network.dial(self.process, name, PORT, ADDRESS, question.dialled)


class _Question:
    """One admin request and its connection."""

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
        """Stop waiting for the reply.

        Unless ``is_settled``, a membership change may still reach the leader, so it counts as
        pending for another PATIENCE_US.
        """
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
        self._over()
