"""When an ACL is more open than another."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from coord.model.acl import ALL, OPEN, READ, READ_ONLY, WRITE, Acl, permits
from coord.model.exposure import newly_granted

NAMES = [("world", "anyone"), ("sasl", "ann"), ("sasl", "bob"), ("x509", "CN=ann")]
ACLS = st.lists(
    st.builds(lambda perms, name: Acl(perms, *name), st.integers(0, ALL), st.sampled_from(NAMES)),
    max_size=4,
).map(tuple)


def test_only_the_added_permissions_are_reported():
    ann = Acl(READ | WRITE, "sasl", "ann")

    assert newly_granted([ann], READ_ONLY) == [Acl(WRITE, "sasl", "ann")]
    assert newly_granted(OPEN, [ann]) == list(OPEN)
    assert newly_granted([ann], OPEN) == []


@given(ACLS, ACLS)
def test_newly_granted_is_non_empty_exactly_when_a_client_gains_a_permission(acl, than):
    gains = any(
        permits(acl, 1 << bit, who) and not permits(than, 1 << bit, who)
        for bit in range(5)
        for who in [(), *((name,) for name in NAMES[1:])]
    )

    assert bool(newly_granted(acl, than)) == gains
