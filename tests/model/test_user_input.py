"""Files and durations are read as people write them."""

from __future__ import annotations

import pytest

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text, parse_duration_s


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("ending", ["\n", "\r\n"])
def test_editors_give_the_same_text(encoding, ending):
    """A byte order mark and CRLF do not change the result."""
    assert decode_text(f"é {ending}b".encode(encoding), "file") == "é \nb"


def test_other_encodings_are_named_with_their_line():
    """Latin-1 cannot be told from other single-byte encodings, so it is refused."""
    with pytest.raises(ConfigError, match=r"a\.txt is not valid UTF-8 \(line 2\)"):
        decode_text("a\né".encode("latin-1"), "a.txt")


@pytest.mark.parametrize(
    ("raw", "seconds"),
    [(5, 5), (0.25, 0.25), ("5", 5), ("500ms", 0.5), (" 1.5 s", 1.5), ("1h30m", 5400), ("0", 0)],
)
def test_durations(raw, seconds):
    """A plain number means seconds."""
    assert parse_duration_s(raw) == seconds


@pytest.mark.parametrize("raw", ["", "s", "-1", "nan", "inf", "1,5s", "5x", "1m30", True, None])
def test_invalid_durations(raw):
    """The message shows the accepted forms."""
    with pytest.raises(ValueError, match="500ms"):
        parse_duration_s(raw)
