"""Parsing and validation of single values in the agent's configuration file."""

from __future__ import annotations

import re

import pytest

from coord.cli.agent import config
from coord.model.errors import ConfigError

WEB = '[[register]]\nname = "web"\naddress = "10.0.0.1"\nport = 80\n'


@pytest.fixture
def settings(tmp_path):
    """The settings of the first task in a file with the given text."""

    def loaded(text):
        (tmp_path / "a.toml").write_text(text)
        return config.load(tmp_path / "a.toml", {}).tasks[0].task.settings

    return loaded


def test_decimals_keep_their_digits(settings):
    """Version 1.10 is not version 1.1, and a duration is still a number of seconds."""
    found = settings(f"{WEB}meta.version = 1.10\ntags = [2.50]\ndrain_time = 0.50\ngrace = 1e1")

    assert (found.instance.meta, found.instance.tags) == ({"version": "1.10"}, ("2.50",))
    assert (found.drain_s, found.grace_s) == (0.5, 10)


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("check_http = '10.0.0.1/health'", "line 5: [register] check_http: give a URL"),
        ("check_tcp = 80", "line 5: [register] check_tcp: invalid endpoint"),
        ("check_cmd = ''", "line 5: [register] check_cmd must not be empty"),
        ("check_cmd = ['pg_isready', '-q']", "line 5: [register] check_cmd must not start with"),
        ("check_http = 'http://a'\ncheck_header = 'A b'", "line 6: [register] check_header must"),
    ],
)
def test_errors_name_the_key_at_fault(settings, lines, expected):
    """The bad value may resemble the address or the port on another line."""
    with pytest.raises(ConfigError, match=re.escape(expected)):
        settings(WEB + lines)
