"""Members report silent sessions as absent, so that leader changes cannot keep them open.

Each new leader restarts all timeouts, but can expire a session that all members report as absent.
"""

from __future__ import annotations

import pytest

from coord.model.limits import SESSION_TIMEOUT_MS_CEILING
from coord.session.absences import Absences
from coord.session.expiry import CHECK_INTERVAL_MS, GRACE_MS, ExpiryPolicy

TIMEOUT_MS = 10_000
MEMBERS = [1, 2, 3]


def running(table):
    """A server that has been running for a long time."""
    absences = Absences(GRACE_MS, table.get)
    absences.report([], MEMBERS)
    absences.advance(2 * SESSION_TIMEOUT_MS_CEILING)
    return absences


@pytest.mark.parametrize("is_attached_here", [True, False])
@pytest.mark.parametrize("timeout_ms", [TIMEOUT_MS, SESSION_TIMEOUT_MS_CEILING])
def test_a_session_is_reported_absent_after_two_timeouts_until_its_next_heartbeat(
    timeout_ms, is_attached_here
):
    absences = running({7: (1, timeout_ms)})
    if is_attached_here:
        absences.attached(7, 1, timeout_ms)
    else:
        absences.suspects = [[7, 1]]
    for _ in range(2):
        assert absences.report([(7, 0)], MEMBERS) == []
        absences.advance(2 * timeout_ms)
        assert absences.report([], MEMBERS) == []
        absences.advance(GRACE_MS)
        assert absences.report([], MEMBERS) == absences.report([(8, 0)], MEMBERS) == [[7, 1]]


def test_a_session_that_reattached_elsewhere_or_ended_is_not_reported_absent():
    absences = running({7: (2, TIMEOUT_MS), 9: (1, TIMEOUT_MS)})
    for session in (7, 8, 9):
        absences.attached(session, 1, TIMEOUT_MS)
    absences.advance(3 * TIMEOUT_MS)
    assert absences.report([], MEMBERS) == [[9, 1]]


def test_a_lagging_server_does_not_report_an_absence_by_an_outdated_shorter_timeout():
    absences = running(table := {7: (1, TIMEOUT_MS)})
    absences.suspects = [[7, 2]]
    assert absences.report([], MEMBERS) == absences.report([(7, 0)], MEMBERS) == []
    table[7] = (2, 4 * TIMEOUT_MS)
    absences.advance(3 * TIMEOUT_MS)
    assert absences.report([], MEMBERS) == []
    absences.advance(6 * TIMEOUT_MS)
    assert absences.report([], MEMBERS) == [[7, 2]]


def test_no_absence_is_reported_for_one_timeout_after_startup_or_a_member_removal():
    absences = Absences(GRACE_MS, {7: (1, TIMEOUT_MS)}.get)
    absences.suspects = [[7, 1]]
    for members in (MEMBERS, MEMBERS[:-1]):
        assert absences.report([], members) == []
        absences.advance(TIMEOUT_MS)
        assert absences.report([], members) == []
        absences.advance(GRACE_MS)
        assert absences.report([], members) == [[7, 1]]


@pytest.mark.parametrize(
    ("servers", "generation", "heard", "expired_ms"),
    [
        pytest.param(MEMBERS, 2, [], GRACE_MS, id="absent"),
        pytest.param(MEMBERS[:-1], 2, [], TIMEOUT_MS + GRACE_MS, id="one member does not agree"),
        pytest.param(MEMBERS, 1, [], TIMEOUT_MS + GRACE_MS, id="attached again"),
        pytest.param(MEMBERS, 2, [(7, 500)], TIMEOUT_MS + GRACE_MS, id="heard"),
    ],
)
def test_a_new_leader_expires_a_session_early_only_if_all_members_report_it_absent(
    servers, generation, heard, expired_ms
):
    policy, table = ExpiryPolicy(leader=1), {7: (2, TIMEOUT_MS)}
    policy.activate(table, table.get, 0)
    policy.record_heartbeats(heard, 0, server=3)
    for server in servers:
        policy.record_absences(server, [[7, generation]])
    proposed = []
    for now_ms in range(0, 2 * TIMEOUT_MS, CHECK_INTERVAL_MS):
        policy.review_absences(MEMBERS, now_ms)
        proposed += [now_ms for _ in policy.check(now_ms)]
    assert proposed == [expired_ms]
