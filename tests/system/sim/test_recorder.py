"""``SessionRecorder`` records the client library's operations in enough detail to check them."""

from __future__ import annotations

import pytest

from coord.model.errors import NoAuthError, NoNodeError
from tests.system.sim.checkers import revision_order
from tests.system.sim.plan import Plan
from tests.system.sim.run import run_plan

pytestmark = pytest.mark.slow


def test_checker_reports_a_recorded_read_that_failed_with_the_wrong_error():
    """The checker needs the read's revision, so the recorder must capture it even though the client
    library's exceptions do not carry it.
    """
    clusters = []
    plan = Plan(1, nodes=1, clients=1, library_every=1, programs=("tree",), fault_ms=500)
    assert run_plan(plan, alter=clusters.append).problems == []
    history = clusters[0].history
    refused = next(
        op
        for op in history.ops
        if op.client == "c1" and op.kind == "get" and op.code == NoNodeError.code
    )

    refused.code = NoAuthError.code

    (problem,) = revision_order.check(history)
    assert problem.startswith("revision_order/read: ")
