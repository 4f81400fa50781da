"""Directives that generate the command reference with sphinx-click.

sphinx-click reads help as reStructuredText and prints defaults as Python values. Its events are
used here to show what ``--help`` shows, and to replace the common options with one link.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Iterator
from typing import Final

import click
from docutils import nodes
from help_text import inline, paragraphs
from sphinx.application import Sphinx
from sphinx.util.docutils import SphinxDirective
from sphinx_click.ext import ClickDirective

from coord.cli.agent import config
from coord.cli.root import COMMANDS, root

# The help is compared too, because `serve --tls-dir` and others reuse a name with another meaning.
_COMMON: Final = {(each.name, each.help) for each in config.CONNECTION_PARAMS}


class Command(ClickDirective):
    """``coord-command:: NAME`` describes a command and its subcommands below the page's heading."""

    def run(self) -> list[nodes.Node]:
        (name,) = self.arguments
        root.get_command(click.Context(root), name)  # Loading it marks the blocks in its help.
        self.arguments = [f"coord.cli.{COMMANDS[name].module}:{COMMANDS[name].attribute}"]
        self.options = {"prog": f"coord {name}", "nested": "full"}
        (section,) = super().run()
        for child in section.findall(nodes.section, include_self=False):
            child[0] = nodes.title(text=child["names"][0])
        return section.children[1:]


class AgentKeys(SphinxDirective):
    """``agent-keys:: TABLE`` lists the keys of a task, or without TABLE the top-level keys."""

    optional_arguments = 1

    def run(self) -> list[nodes.Node]:
        params = [*config.CONNECTION_PARAMS, config.METRICS_PARAM]
        if self.arguments:
            (kind,) = self.arguments
            module = importlib.import_module(f"coord.cli.agent.{kind}")
            params = getattr(module, config.KINDS[kind]).task_params
        lines = [".. list-table::", "   :header-rows: 1", ""]
        lines += ["   * - Key", "     - Value", "     - Description"]
        ctx = click.Context(root)
        for key, param in config.file_keys(params).items():
            if isinstance(param, click.Option):  # Arguments have no help; the page explains them.
                value = "true or false" if param.is_flag else _value(ctx, param)
                text = re.sub(r"--([a-z-]+)", _as_key, _help(ctx, param))
                lines += [f"   * - ``{key}``", f"     - {inline(value)}", f"     - {inline(text)}"]
        return self.parse_text_to_nodes("\n".join(lines))


def _as_key(flag: re.Match[str]) -> str:
    return f"`{flag[1].replace('-', '_')}`"


def _value(ctx: click.Context, option: click.Option) -> str:
    return option.make_metavar(ctx).removesuffix(" RANGE")


def _help(ctx: click.Context, option: click.Option) -> str:
    text = re.sub(r"\[([A-Z_]+)\]", r"Environment variable: `\1`.", option.help or "")
    text = re.sub(r"\[default: (.*?)\]", r"Default: `\1`.", text)
    extra = option.get_help_extra(ctx)
    if isinstance(option.show_default, str):
        text += f" Default: {option.show_default}."
    elif "default" in extra:
        text += f" Default: `{extra['default']}`."
    if "range" in extra:
        text += f" Range: `{extra['range']}`."
    return f"Required. {text}" if option.required else text


def _options(ctx: click.Context) -> Iterator[str]:
    common = []
    for option in ctx.command.params:
        if not isinstance(option, click.Option) or option.hidden:
            continue
        if (option.name, option.help) in _COMMON:
            common.append(f"``{option.opts[0]}``")
            continue
        flags = ", ".join([*sorted(option.opts, key=len), *option.secondary_opts])
        value = "" if option.is_flag else _value(ctx, option)
        yield from (f".. option:: {flags} {value}", "", f"   {inline(_help(ctx, option))}", "")
    link = ":ref:`common options <common-options>`"
    if len(common) == len(_COMMON):
        yield from (f"This command takes all {link}.", "")
    elif common:
        yield from (f"This command takes these {link}: {', '.join(common)}.", "")


def _replace_options(_app: Sphinx, ctx: click.Context, lines: list[str]) -> None:
    lines[:] = _options(ctx)


def _replace_description(_app: Sphinx, ctx: click.Context, lines: list[str]) -> None:
    lines[:] = paragraphs(ctx.command.help or "")


def _replace_epilog(_app: Sphinx, ctx: click.Context, lines: list[str]) -> None:
    lines[:] = paragraphs(ctx.command.epilog or "")


def _plain_usage(_app: Sphinx, _ctx: click.Context, lines: list[str]) -> None:
    lines[0] = ".. code-block:: text"


def _omit(_app: Sphinx, _ctx: click.Context, lines: list[str]) -> None:
    lines.clear()


def setup(app: Sphinx) -> dict[str, bool]:
    app.setup_extension("sphinx_click")
    app.add_css_file("commands.css")
    app.add_directive("coord-command", Command)
    app.add_directive("agent-keys", AgentKeys)
    app.connect("sphinx-click-process-description", _replace_description)
    app.connect("sphinx-click-process-usage", _plain_usage)
    app.connect("sphinx-click-process-options", _replace_options)
    app.connect("sphinx-click-process-epilog", _replace_epilog)
    # The description explains the arguments, and an option's help names its variable.
    # sphinx-click 6.2 declares the event "envvars" but emits "envars".
    app.add_event("sphinx-click-process-envars")
    for part in ("arguments", "envvars", "envars"):
        app.connect(f"sphinx-click-process-{part}", _omit)
    # Sphinx cannot tell that a help text has changed, so these pages are always read again.
    app.connect("env-get-outdated", lambda _app, env, *_: _generated(env.found_docs))
    return {"parallel_read_safe": True}


def _generated(pages: set[str]) -> list[str]:
    return [page for page in pages if page.startswith("reference/commands/")]
