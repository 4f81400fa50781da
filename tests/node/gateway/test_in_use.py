"""Which certificates and tokens of clients are reported as expiring."""

from __future__ import annotations

from coord.model.accounts import Accounts, Token, login
from coord.node.gateway.base.in_use import CredentialsInUse, most_urgent
from coord.tls.expiry import Credential

HOUR = 3_600_000
DAY = 24 * HOUR


class Server:
    def __init__(self):
        self.now_ms, self.accounts = 1_000 * DAY, Accounts()
        self.in_use = CredentialsInUse(lambda: self.now_ms, lambda: self.accounts)

    def connect(self, name, left_ms, lifetime_ms):
        certificate = Credential.of_certificate(name, self.now_ms + left_ms, lifetime_ms)
        self.in_use.add_certificate(name, certificate)

    def token(self, key, lifetime_ms):
        self.accounts.tokens[key] = Token("app", b"", self.now_ms, self.now_ms + lifetime_ms, "")
        return login("app", "token", key)

    def due(self, after_ms=0):
        self.now_ms += after_ms
        found = most_urgent({*self.in_use.certificates(), *self.in_use.tokens()}, self.now_ms, 10)
        return [it.name for it in found if it.due_ms < self.now_ms]


def test_certificates_are_reported_by_urgency_not_by_earliest_expiry():
    server = Server()
    server.connect("fresh", 20 * HOUR, DAY)
    server.connect("about to be renewed", DAY // 20, DAY)
    server.connect("late", HOUR // 2, DAY)
    server.connect("old", DAY, 730 * DAY)
    assert server.due() == ["old", "late"]


def test_an_old_connection_is_reported_for_a_yearly_but_not_a_daily_certificate():
    server = Server()
    server.connect("daily", DAY, DAY)
    server.connect("yearly", 365 * DAY, 365 * DAY)
    assert server.due(23 * HOUR) == []
    assert server.due(360 * DAY) == ["yearly"]


def test_an_expired_quarterly_certificate_of_an_open_connection_is_not_critical():
    """It is reported, but after a long-lived certificate that is about to expire."""
    server = Server()
    server.connect("quarterly", 90 * DAY, 90 * DAY)
    server.connect("old", 101 * DAY, 730 * DAY)
    assert server.due(100 * DAY) == ["old", "quarterly"]
    found = server.in_use.certificates()
    assert [it.name for it in found if it.critical_ms < server.now_ms] == ["old"]


def test_a_certificate_is_still_reported_for_a_while_after_its_client_disconnects():
    server = Server()
    server.connect("job", DAY, 730 * DAY)
    server.in_use.release("job")
    assert server.due(60_000) == ["job"]
    assert server.due(HOUR) == []


def test_a_short_lived_token_is_reported_until_a_newer_token_is_issued():
    server = Server()
    server.in_use.add_login(server.token("a", DAY), "connection")
    assert server.due(12 * HOUR) == []
    assert server.due(8 * HOUR) == ["a"]
    server.token("b", DAY)
    assert server.due() == []


def test_a_token_is_reported_until_its_clients_switch_tokens_or_it_is_revoked():
    server = Server()
    old = server.token("a", 30 * DAY)
    server.in_use.add_login(old, "connection")
    assert server.due(25 * DAY) == ["a"]
    new = server.token("b", 30 * DAY)
    assert server.due() == ["a"]
    server.in_use.add_login(new, "connection")
    assert server.due() == []
    server.in_use.add_login(old)
    assert server.due() == ["a"]
    del server.accounts.tokens["a"]
    assert server.due() == []
