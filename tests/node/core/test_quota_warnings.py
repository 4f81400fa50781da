"""The leader logs rate-limited warnings about exceeded quotas."""

from __future__ import annotations

import pytest

from coord.node.core.quota_warnings import NAMED_MAX, SILENCE_MS, QuotaWarnings


class Setting:
    """A fake clock and leader flag that the test controls."""

    def __init__(self) -> None:
        self.now_ms = 5
        self.leads = True
        self.warnings = QuotaWarnings(self, lambda: self.leads)

    def monotonic_ms(self) -> int:
        """The test's time."""
        return self.now_ms

    def wall_ms(self) -> int:
        """Not used."""
        raise NotImplementedError


def named(caplog: pytest.LogCaptureFixture) -> list[str]:
    """Paths warned of since the last call."""
    found = [record.__dict__["path"] for record in caplog.records]
    caplog.clear()
    return found


def test_a_warning_is_logged_at_most_once_a_minute_per_subtree(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Suppressed warnings are still counted."""
    setting = Setting()
    setting.warnings.note({"/a": "too much"})
    setting.warnings.note({"/a": "more", "/b": "too much"})
    assert named(caplog) == ["/a", "/b"]

    setting.now_ms += SILENCE_MS - 1
    setting.warnings.note({"/a": "more"})
    assert named(caplog) == []
    setting.now_ms += 1
    setting.warnings.note({"/a": "more"})
    assert named(caplog) == ["/a"]
    assert setting.warnings.count == 5


def test_a_follower_logs_no_quota_warning(caplog: pytest.LogCaptureFixture) -> None:
    """All members apply the same entries, so they would log the same warnings."""
    setting = Setting()
    setting.leads = False
    setting.warnings.note({"/a": "too much"})

    assert named(caplog) == []
    assert setting.warnings.count == 0


def test_warnings_are_logged_for_a_limited_number_of_subtrees_per_minute(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The limit bounds the memory used for rate limiting. Further warnings are only counted."""
    setting = Setting()
    setting.warnings.note({f"/{n}": "too much" for n in range(NAMED_MAX + 5)})
    assert len(named(caplog)) == NAMED_MAX
    assert setting.warnings.count == NAMED_MAX + 5

    setting.now_ms += SILENCE_MS
    setting.warnings.note({"/new": "too much"})
    assert named(caplog) == ["/new"]
