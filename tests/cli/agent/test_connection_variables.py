"""The connection settings that the agent passes to its tasks' commands."""

from __future__ import annotations

import contextvars
import os
from pathlib import Path

from coord.agent.tasks import CONNECTION_VARIABLES
from coord.cli.agent.runner import export_connection
from coord.cli.common.context import Target


def exported(auth_file):
    """The variables for a target with these credentials."""
    context = contextvars.Context()
    context.run(export_connection, Target("h:1", 1, False, auth_file=auth_file))
    return context[CONNECTION_VARIABLES]


def test_commands_get_the_absolute_path_of_the_auth_file_unless_it_is_a_pipe(tmp_path, monkeypatch):
    """A command may run in another directory, and would block on reading a pipe again."""
    monkeypatch.chdir(tmp_path)
    Path("auth").write_text("digest:ann:secret")
    os.mkfifo("pipe")

    assert exported(Path("auth"))["COORD_AUTH_FILE"] == str(tmp_path / "auth")
    assert exported(Path("pipe")) == exported(None) == {"COORD_HOSTS": "h:1"}
