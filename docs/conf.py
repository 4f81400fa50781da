"""The documentation site: `make docs` builds it from these pages and from docstrings."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "_ext"))

project = "coord"
author = "the coord maintainers"
extensions = [
    "myst_parser",
    "sphinx.ext.autodoc",
    "fitted_tables",
    "python_links",
    "repository_pages",
    "search_scope",
]
root_doc = "index"
html_theme = "furo"
html_static_path = ["_static"]
html_title = "coord"
html_search_scorer = str(Path(__file__).parent / "_ext/search_scorer.js")
html_copy_source = False
html_show_sphinx = False
python_maximum_signature_line_length = 90
python_use_unqualified_type_names = True
toc_object_entries_show_parents = "hide"
smartquotes = False  # Quoted values must survive being copied into code.
myst_heading_anchors = 4
autodoc_member_order = "bysource"
autodoc_typehints = "signature"
