"""Keep Internals and the changelog out of the search, where they would outrank the manual."""

from __future__ import annotations

from sphinx.application import Sphinx


def _mark(app: Sphinx, _doctree: object) -> None:
    # Front matter in each page would do the same, but a git host would display it.
    page = app.env.docname
    if page == "changelog" or page.startswith("internals/"):
        app.env.metadata[page]["no-search"] = ""


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("doctree-read", _mark)
    return {"parallel_read_safe": True}
