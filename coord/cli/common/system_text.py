"""Check text that is passed to the operating system as a file name or a program's argument."""

from __future__ import annotations

import os
import sys


def problem_of(text: str) -> str | None:
    """Why the locale's encoding cannot hold ``text``. None if it can, or if the locale is UTF-8.

    The message quotes one character only, because the text may contain a secret.
    """
    try:
        os.fsencode(text)
    except UnicodeEncodeError as error:
        if (encoding := sys.getfilesystemencoding()) != "utf-8":
            return (
                f"the locale's encoding, {encoding}, has no character {text[error.start]!r};"
                " use a UTF-8 locale, such as LC_ALL=C.UTF-8"
            )
    return None
