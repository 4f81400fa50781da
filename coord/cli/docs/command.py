"""``coord docs``: list the manual's pages and the deployment files, or show one."""

from __future__ import annotations

import difflib
import sys
from pathlib import Path

import click

from coord.cli.common import output
from coord.cli.docs import catalog
from coord.model.errors import ConfigError


@click.command("docs")
@click.argument("name", required=False)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def docs_command(name: str | None, as_json: bool) -> None:
    r"""Show a page of the manual, or print a deployment file. Without NAME, list them.

    NAME is a file's path, as coord's messages and the manual's links give it. Leading directories
    and .md may be left out. On a terminal, a page is formatted and shown in $PAGER. A pipe gets its
    Markdown. Other files are printed unchanged.

    \b
    Examples:
      coord docs tls
      coord docs docs/operations/recovery.md
      coord docs coord.service > /etc/systemd/system/coord.service
    """
    root = catalog.home()
    if root is None:
        raise ConfigError(f"this installation has no directory {catalog.SHARE}; reinstall coord")
    names = catalog.names(root)
    with output.until_pipe_closes():
        if name is None:
            _list(root, names, as_json=as_json)
        else:
            _show(root, _find(root, name, names), as_json=as_json)


def _find(root: Path, name: str, names: dict[str, str]) -> str:
    wanted = catalog.normalized(name)
    if wanted in names:
        return names[wanted]
    titled = [it for it, path in names.items() if wanted in _title(root / path).lower().split()]
    close = titled or difflib.get_close_matches(wanted, names, 1)
    hint = f" Did you mean {close[0]!r}?" if close else ""
    raise click.UsageError(f"No page or file is named {name!r}; `coord docs` lists them.{hint}")


def _list(root: Path, names: dict[str, str], *, as_json: bool) -> None:
    shortest: dict[str, str] = {}
    for name, path in names.items():
        shortest.setdefault(path, name)
    table = output.Table(("name", "directory", "title"))
    for path, name in shortest.items():
        file, directory = root / path, path.rpartition("/")[0]
        if as_json:
            output.json_line({"name": name, "path": str(file), "title": _title(file)})
        elif file.parent.name != "decisions" or file.stem == "index":
            # Design decisions are left out, because their index page lists them.
            table.add(name, directory, _title(file))
    if not as_json:
        footer = f"Show one with `coord docs NAME`. The files and the Helm chart are in {root}"
        click.echo_via_pager("\n".join([*table.lines(), "", footer]))


def _title(file: Path) -> str:
    lines = file.read_text(encoding="utf-8").splitlines() if file.suffix == ".md" else []
    return next((line[2:] for line in lines if line.startswith("# ")), "")


def _show(root: Path, path: str, *, as_json: bool) -> None:
    file = root / path
    data = file.read_bytes()
    if as_json:
        output.json_line({"path": str(file), "text": data.decode()})
    elif file.suffix == ".md" and sys.stdout.isatty():
        from coord.cli.docs.rendering import render

        click.echo_via_pager(render(data.decode(), path))
    else:
        output.raw_value(data)
