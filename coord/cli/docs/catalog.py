"""The files that a wheel installs in ``share/coord``, and their names.

The wheel's build runs this file before coord is installed, so it imports only the standard library.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

SHARE: Final = "share/coord"

NAMED: Final = (
    "docs/index.md",
    "docs/guide/*.md",
    "docs/operations/*.md",
    "SECURITY.md",
    "docs/reference/**/*.md",
    "docs/internals/*.md",
    "docs/internals/decisions/*.md",
    "CHANGELOG.md",
    "deploy/systemd/coord*",
    "deploy/prometheus/*.y*ml",
    "deploy/grafana/*.json",
    "deploy/kubernetes/*.yaml",
    "deploy/haproxy/gateway.cfg",
    "deploy/haproxy/reload.py",
    "examples/README.md",
    "examples/*.py",
    "examples/fault-testing/*",
    "examples/http/*.sh",
    "tests/jepsen_lite/services/Latch.java",
)
"""The files that ``coord docs`` can show. An ambiguous name selects the first match."""

SHIPPED: Final = (*NAMED, "deploy/helm/coord/*", "deploy/helm/coord/*/*")


def home() -> Path | None:
    """Return this code's checkout or installed ``share/coord``, or None if neither is found."""
    # Search only near this package. Root may install the systemd units found here, so they must be
    # as trusted as the code. sys.prefix would be wrong after `pip install --user` or `--target`.
    packages = Path(__file__).parents[3]
    places = [packages, packages / SHARE]
    if packages.name in {"site-packages", "dist-packages"}:
        # ``packages`` is in PREFIX/lib/python3.X, or on Windows in PREFIX/Lib.
        places += [prefix / SHARE for prefix in packages.parents[1:3]]
    elif packages.parent.name == "build":  # `make compile` copies the package below build/.
        places.append(packages.parents[1])
    return next((it for it in places if (it / "deploy/systemd/coord.service").is_file()), None)


def paths(root: Path, patterns: tuple[str, ...] = NAMED) -> list[str]:
    found = (file for pattern in patterns for file in sorted(root.glob(pattern)))
    return [file.relative_to(root).as_posix() for file in found if file.is_file()]


def names(root: Path) -> dict[str, str]:
    """Map names to paths. A file's names are listed shortest first: "tls", "operations/tls", …"""
    found: dict[str, str] = {}
    for path in paths(root):
        parts = normalized(path).split("/")
        if path.endswith(".md") and parts[0] != "docs":
            parts.insert(0, "docs")  # The manual links to CHANGELOG.md as a page below docs/.
        for start in reversed(range(len(parts))):
            found.setdefault("/".join(parts[start:]), path)
    return found


def normalized(name: str) -> str:
    """Convert a path, which may be copied from a sentence or link, to the form used for lookup."""
    path = name.rpartition(f"{SHARE}/")[2].partition("#")[0].strip("./,;:()").lower()
    return path.removesuffix(".md").removesuffix("/readme")
