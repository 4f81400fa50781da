"""The check in ``coord doctor`` that compares the servers' settings."""

from __future__ import annotations

from dataclasses import replace

import pytest

from coord.cli.monitor.checks import NOT_CHECKED, OK, WARNING, examine
from coord.config import OPTIONS, load
from coord.config.comparison import security_settings, shared_settings
from tests.cli.monitor.reports import report, status_of

EQUAL = [key for key, option in OPTIONS.items() if option.must_be_equal]


def _sent(settings):
    given = {"node.id": "1", "node.dir": "/data", "cluster.initial": "1=127.0.0.1:1", **settings}
    config = load({}, {OPTIONS[key].variable: value for key, value in given.items()}, None)
    return {"settings": shared_settings(config), "security": security_settings(config)}


def _checked(*sent):
    return examine([report(n, **each) for n, each in enumerate(sent, 1)], ["kerberos"])["settings"]


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("zookeeper.digest_algorithm", "sha256"),
        ("zookeeper.ensemble_names", "shop"),
        ("zookeeper.allow_sasl_failed_clients", "true"),
        ("tls.http_auth", "off"),
        ("auth.keytab", "/a.keytab"),
    ],
)
def test_a_setting_that_differs_between_servers_is_named_in_a_warning(key, value):
    """Each of these lets one server accept a client that another refuses."""
    (result,) = _checked(_sent({}), _sent({key: value}))

    assert (result.level, result.message.split()[0]) == (WARNING, key)


@pytest.mark.parametrize(("version", "advice"), [("0.2.0", "same value"), ("0.1.0", "upgrade")])
def test_servers_are_not_told_to_adopt_the_default_of_an_older_release(version, advice):
    other = {"status": status_of(2, version=version), **_sent({"local.trust_loopback": "true"})}

    (result,) = _checked(_sent({}), other)

    assert advice in result.remedy


def test_servers_with_kerberos_must_agree_on_principals_without_users():
    keytab, key = {"auth.keytab": "/a"}, "auth.kerberos_require_account"

    (result,) = _checked(_sent(keytab), _sent({**keytab, key: "false"}))

    assert (result.level, result.message.split()[0]) == (WARNING, key)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ({"auth.keytab": "/a"}, {"auth.keytab": "/b"}),
        ({}, {"auth.kerberos_require_account": "false"}),
        ({"zookeeper.ensemble_names": "a,b"}, {"zookeeper.ensemble_names": "b,a"}),
        ({"tls.dir": "/a"}, {"tls.dir": "/b", "tls.mode": "required", "tls.http": "required"}),
        ({}, {"tls.http_auth": "required", "tls.mode": "off", "log.level": "debug"}),
    ],
)
def test_different_settings_with_the_same_effect_on_clients_give_no_warning(one, other):
    assert [it.level for it in _checked(_sent(one), _sent(other))] == [OK]


@pytest.mark.slow
@pytest.mark.parametrize("older", [(2,), (1, 2)])
def test_an_unreported_setting_is_not_checked_and_not_counted_as_equal(older):
    """This holds for every setting, even if no server reports it."""
    new = _sent({})
    for key in EQUAL:
        old = {part: {k: v for k, v in each.items() if k != key} for part, each in new.items()}

        skipped, equal = _checked(*(old if n in older else new for n in (1, 2)))

        assert (skipped.level, skipped.servers) == (NOT_CHECKED, older)
        assert skipped.message.endswith(f"does not report {key}")
        assert equal.message == f"{len(EQUAL) - 1} settings are equal"


def test_an_unset_keytab_is_reported_as_empty_text():
    """The doctor takes any other text to mean that Kerberos is on."""
    assert _sent({})["settings"]["auth.keytab"] == ""


def test_secrets_and_paths_are_not_sent_even_if_declared_must_be_equal(monkeypatch):
    for key, option in OPTIONS.items():
        monkeypatch.setitem(OPTIONS, key, replace(option, must_be_equal=True))
    paths = "node.dir", "tls.dir", "tls.key", "auth.keytab", "audit.file", "local.socket"
    secret = {"zookeeper.super_digest": "private:" + "A" * 27 + "="}

    sent = _sent({key: f"/private/{key}" for key in paths} | secret)

    assert "private" not in str(sent)
    assert sent["settings"]["tls.key"] == "set"
    assert not sent["settings"].keys() & {"audit.file", "audit.reads", *secret}


def test_a_setting_of_a_later_release_is_reported_as_not_checked():
    ours = _sent({})
    later = {**ours, "settings": ours["settings"] | {"limits.later": "1"}}

    skipped, equal = _checked(ours, later)

    assert (skipped.level, skipped.servers) == (NOT_CHECKED, (1,))
    assert "limits.later" in skipped.message
    assert equal.message == f"{len(EQUAL)} settings are equal"
