"""Authentication, ACL validation and expansion, and redaction of password hashes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model.acl import ALL, OPEN, READ, SUPER, WRITE, Acl
from coord.model.acl_validation import resolve_acl_in_steps
from coord.model.authorization import redacted
from coord.model.errors import AuthFailedError
from coord.model.limits import ACL_ENTRIES_MAX
from coord.model.steps import to_end
from coord.node.gateway.auth.identity import (
    USER_BYTES_MAX,
    digest_of,
    prove,
    user_names,
)

BOB = ("digest", "bob:fyVmFCwVbTJYrznoSu1koqYEYF0=")
"""The hash is the output of ``echo -n bob:secret | openssl dgst -sha1 -binary | base64``."""


def resolve_acl(acl, identities, *, is_zookeeper=False):
    """Run resolve_acl_in_steps to completion."""
    return to_end(resolve_acl_in_steps(acl, identities, is_zookeeper=is_zookeeper))


def test_digest_authentication_yields_the_same_identity_as_zookeeper() -> None:
    """This keeps migrated ACLs valid."""
    assert digest_of("super:test") == "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
    assert prove("digest", b"bob:secret", "") == (BOB,)
    assert prove("digest", b"bob:a:b", "")[0][1] == digest_of("bob:a:b")
    assert prove("digest", b"nobody", "")[0][1].startswith("nobody:")


def test_only_the_configured_digest_authenticates_as_superuser() -> None:
    configured = digest_of("super:test")

    assert prove("digest", b"super:test", configured) == (SUPER, ("digest", configured))
    assert SUPER not in prove("digest", b"super:wrong", configured)
    assert SUPER not in prove("digest", b"", "")


@pytest.mark.parametrize("scheme", ["world", "auth", "super", "sasl", "x509", "", "Digest"])
def test_an_unsupported_scheme_fails_with_advice_to_use_digest(scheme: str) -> None:
    with pytest.raises(AuthFailedError, match="use digest"):
        prove(scheme, b"a:b", "")


def test_ip_authentication_succeeds_but_adds_no_identity() -> None:
    """A connection already has the identity of its address."""
    assert prove("ip", b"10.0.0.1", "") == ()


def test_the_length_of_a_user_name_is_limited() -> None:
    """The name is stored with every write. The password may be as long as a frame allows."""
    assert prove("digest", b"u" * USER_BYTES_MAX + b":" + b"p" * 10_000, "")
    with pytest.raises(AuthFailedError, match="longer than"):
        prove("digest", b"u" * (USER_BYTES_MAX + 1) + b":p", "")


@given(st.binary(max_size=64))
def test_any_credential_yields_one_digest_identity_that_is_valid_in_an_acl(
    credential: bytes,
) -> None:
    ((scheme, name),) = prove("digest", credential, "")

    assert scheme == "digest"
    assert resolve_acl((Acl(READ, scheme, name),), ()) == (Acl(READ, scheme, name),)


@pytest.mark.parametrize(
    ("scheme", "name", "is_valid"),
    [
        ("world", "anyone", True),
        ("world", "someone", False),
        ("digest", "bob:hash", True),
        ("digest", ":hash", True),
        ("digest", "bob:hash:", True),
        ("digest", "bob", False),
        ("digest", "bob:", False),
        ("digest", "a:b:c", False),
        ("digest", "", False),
        ("ip", "10.0.0.1", True),
        ("ip", "10.0.0.0/8", True),
        ("ip", "10.0.0.0/33", False),
        ("ip", "host", False),
        ("super", "", False),
        ("sasl", "bob", True),
        ("x509", "CN=bob", True),
        ("", "", False),
    ],
)
def test_acl_identities_are_validated_by_scheme(scheme: str, name: str, is_valid: bool) -> None:
    """The rules are ZooKeeper's. One invalid entry makes the whole ACL invalid."""
    acl = (Acl(READ, "world", "anyone"), Acl(WRITE, scheme, name))
    found = resolve_acl(acl, ())

    assert isinstance(found, tuple) is is_valid
    if not is_valid:
        assert "is not a valid ACL identity" in found


def test_an_auth_entry_expands_to_the_clients_identities_except_ip_and_super() -> None:
    ann = ("digest", "ann:x")
    who = (SUPER, BOB, ("ip", "10.0.0.1"), ann)
    acl = (Acl(ALL, "auth", ""), Acl(READ, "world", "anyone"), Acl(ALL, *ann))

    assert resolve_acl(acl, who) == (
        Acl(ALL, *BOB),
        Acl(ALL, *ann),
        Acl(READ, "world", "anyone"),
    )


@pytest.mark.parametrize("who", [(), (("ip", "10.0.0.1"),), (SUPER,)])
def test_an_auth_entry_is_invalid_without_an_authenticated_identity(
    who: tuple[tuple[str, str], ...],
) -> None:
    """The ip and super identities do not count."""
    assert "requires an authenticated" in resolve_acl((Acl(ALL, "auth", ""),), who)


def test_resolve_acl_removes_duplicates_and_keeps_the_order() -> None:
    one, two = Acl(READ, *BOB), Acl(WRITE, *BOB)

    assert resolve_acl((two, one, two, one), ()) == (two, one)
    assert resolve_acl((Acl(ALL, "world", "anyone"),), ()) is OPEN
    assert isinstance(resolve_acl((), ()), str)


def test_duplicates_from_expanding_auth_are_kept_for_zookeeper_clients() -> None:
    """ZooKeeper removes duplicates before it expands ``auth``."""
    bob = Acl(READ, *BOB)
    acl = (Acl(READ, "auth", ""), bob, bob)

    assert resolve_acl(acl, (BOB,)) == (bob,)
    assert resolve_acl(acl, (BOB,), is_zookeeper=True) == (bob, bob)


def test_expanded_auth_entries_count_towards_the_acl_size_limit() -> None:
    """A short request from a client with many identities can expand to a very large ACL."""
    who = [("digest", f"user{number}:hash") for number in range(ACL_ENTRIES_MAX // 16)]
    acl = tuple(Acl(perms, "auth", "") for perms in range(1, 18))

    assert len(resolve_acl(acl[:16], who)) == ACL_ENTRIES_MAX
    assert f"at most {ACL_ENTRIES_MAX} entries" in resolve_acl(acl, who)


def test_password_hashes_are_removed_from_redacted_acls_and_user_names() -> None:
    acl = (Acl(ALL, *BOB), Acl(READ, "ip", "::1"), Acl(READ, "world", "anyone"))

    assert redacted(acl) == (Acl(ALL, "digest", "bob:x"), *acl[1:])
    assert user_names((BOB, ("ip", "::1"), SUPER)) == [
        ("digest", "bob"),
        ("ip", "::1"),
        ("super", ""),
    ]
