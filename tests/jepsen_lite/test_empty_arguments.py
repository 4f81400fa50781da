"""An unset shell variable does not make jepsen-lite write to the working directory."""

from __future__ import annotations

import argparse
import contextlib

from jepsen_lite import cli


def test_an_empty_string_is_refused_or_stays_empty_for_every_argument():
    (commands,) = (it for it in cli.parser()._actions if it.nargs == argparse.PARSER)
    for name, parser in commands.choices.items():
        parser.exit_on_error = False
        required = ["file" for it in parser._actions if it.required]
        for action in (it for it in parser._actions if it.nargs != 0):
            before = [*required, action.option_strings[0]] if action.option_strings else []
            with contextlib.suppress(argparse.ArgumentError):
                assert getattr(parser.parse_args([*before, ""]), action.dest) == "", (name, action)


def test_an_empty_faults_option_prints_a_warning(capsys):
    cli.parser().parse_args(["run", "--faults", ""])

    assert "--faults has an empty value" in capsys.readouterr().err
