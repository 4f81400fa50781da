"""Files, durations, sizes and paths are read as people write them."""

from __future__ import annotations

import pytest

from coord.model.errors import ConfigError
from coord.model.user_input import decode_text, parse_duration_s, parse_size_bytes, trim_path


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le"])
@pytest.mark.parametrize("ending", ["\n", "\r\n"])
def test_decode_text_removes_a_byte_order_mark_and_normalizes_crlf(encoding, ending):
    assert decode_text(f"é {ending}b".encode(encoding), "file") == "é \nb"


def test_invalid_utf8_is_rejected_with_the_file_name_and_line():
    """Latin-1 cannot be distinguished from other single-byte encodings, so it is not guessed."""
    with pytest.raises(ConfigError, match=r"a\.txt is not valid UTF-8 \(line 2\)"):
        decode_text("a\né".encode("latin-1"), "a.txt")


def test_truncated_utf16_is_rejected_with_its_encoding_and_line():
    with pytest.raises(ConfigError, match=r"not valid UTF-16-.E \(line 2\); save it as UTF-8"):
        decode_text("\u010a\nb".encode("utf-16")[:-1], "a.txt")


@pytest.mark.parametrize(
    ("raw", "seconds"),
    [(5, 5), (0.25, 0.25), ("5", 5), ("500ms", 0.5), (" 1.5 s", 1.5), ("1h30m", 5400), ("0", 0)],
)
def test_durations(raw, seconds):
    """A plain number means seconds."""
    assert parse_duration_s(raw) == seconds


@pytest.mark.parametrize("raw", ["", "s", "-1", "nan", "inf", "1,5s", "5x", "1m30", True, None])
def test_an_invalid_duration_is_rejected_with_an_example(raw):
    with pytest.raises(ValueError, match="500ms"):
        parse_duration_s(raw)


@pytest.mark.parametrize(
    ("raw", "size"),
    [(7, 7), ("1GB", 10**9), ("1.5 gib", 3 << 29), ("64Mi", 64 << 20), ("4.1MB", 4_100_000)],
)
def test_sizes(raw, size):
    """Decimal and binary units keep their standard values."""
    assert parse_size_bytes(raw) == size


@pytest.mark.parametrize(
    ("raw", "cause"), [("1G", "1GiB .* or 1GB"), ("1,5GB", "not a size"), (True, "not a size")]
)
def test_ambiguous_and_malformed_sizes_are_rejected(raw, cause):
    """Programs disagree on whether 1G is decimal or binary."""
    with pytest.raises(ValueError, match=cause):
        parse_size_bytes(raw)


def test_only_one_trailing_slash_is_removed():
    """Two slashes usually surround an unset variable, and must not become the root."""
    assert [trim_path(each) for each in ("/a/", "/", "//", "/a//")] == ["/a", "/", "//", "/a//"]
