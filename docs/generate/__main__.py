"""Rewrite the pages that are out of date, and print their names."""

from __future__ import annotations

import sys

from docs.generate.pages import outdated

for page, text in outdated().items():
    page.write_text(text, encoding="utf-8", newline="\n")
    sys.stdout.write(f"{page}\n")
