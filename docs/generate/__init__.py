"""The parts of the reference that come from the code. ``python -m docs.generate`` rewrites them.

They are committed as plain Markdown, because a git host does not run Sphinx directives. In a page,
each stands between ``<!-- generated: KIND [ARGUMENT] -->`` and ``<!-- end -->``.
"""
