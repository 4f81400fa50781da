"""The figures and the layout of coord top."""

from __future__ import annotations

import pytest
from rich.cells import cell_len

from coord.cli.cluster.reports import Report
from coord.cli.monitor.layout import lines_of
from coord.cli.monitor.rates import frame_of
from coord.model.causes import Cause
from tests.cli.monitor.reports import BOUNDS, NOW_MS, old, report, status_of


def _later(server, count=3, uptime_ms=62_000, **changes):
    status = status_of(server, count, uptime_ms=uptime_ms, commit=160, applied=150)
    return report(server, status, sent_ms=NOW_MS + 2_000, **changes)


def test_figures_cover_the_interval_and_all_servers():
    """Earlier requests do not count, and a path's rate is summed over the servers."""
    busy = {
        "reads": 400,
        "writes": 50,
        "write_latency": (BOUNDS, [1_000, 0, 5, 0, 0, 0]),
        "paths": [["/rare", 2, 0], ["/hot", 300, 50]],
        "clients": [["10.0.0.9:4", 16, "app", 400, 50]],
    }
    now = [_later(1, **busy), _later(2, **busy), _later(3)]
    now[0].status["members"][1]["lag"] = 7

    frame = frame_of([report(n) for n in (1, 2, 3)], now, NOW_MS)

    assert (frame["reads_per_s"], frame["writes_per_s"], frame["entries_per_s"]) == (400, 50, 25)
    assert [it["write_p50_ms"] for it in frame["servers"]] == [50, 50, None]
    assert [it["lag"] for it in frame["servers"]] == [10, 17, 10]
    assert frame["paths"][0] == {"path": "/hot", "reads_per_s": 300, "writes_per_s": 50}
    assert [(it["server"], it["session"]) for it in frame["clients"]] == [(1, "0x10"), (2, "0x10")]


@pytest.mark.parametrize("uptime_before_ms", [60_000, 500])
def test_a_restarted_server_has_no_rates(uptime_before_ms):
    """Its counters started again, so a difference would be negative."""
    before = report(1, status_of(1, uptime_ms=uptime_before_ms), reads=9_000)

    frame = frame_of([before], [_later(1, uptime_ms=900, reads=10)], NOW_MS)

    assert frame["reads_per_s"] is None


def test_unknown_rates_of_old_and_dead_servers_are_not_shown_as_zero():
    dead = Report("n3:2181", 3, error="Connection refused", cause=Cause.CONNECTION_REFUSED)
    now = [old(n, uptime_ms=62_000, applied=120, commit=120, down=[3]) for n in (1, 2)]

    lines = lines_of(frame_of([old(1), old(2), dead], [*now, dead], NOW_MS))

    text = "\n".join(line.text for line in lines)
    assert "- reads/s, - writes/s, 10 log entries/s" in text
    assert "3 n3:2181: Connection refused" in text
    assert "not reported by any server" in text


def test_an_observer_is_shown_with_the_role_observer():
    """The server's own status reports the role follower."""
    now = _later(3)
    now.status["members"][2]["role"] = "learner"

    assert frame_of([], [now], NOW_MS)["servers"][0]["role"] == "observer"


def _crowded():
    paths = [[f"/{'配置' * 60}/\x1b[2J/{n}", 9_999_999, 5] for n in range(50)]
    clients = [[f"10.0.0.9:{n}", n, "a\x1b]0;b\x07\n", 10, 1] for n in range(50)]
    now = [_later(n, 5, paths=paths, clients=clients, reads=10**7) for n in range(1, 6)]
    return frame_of([report(n) for n in range(1, 6)], now, NOW_MS)


def test_five_busy_servers_fit_80_by_24():
    """Both lists get rows, a path keeps its end, and control characters are escaped."""
    lines = [line.text for line in lines_of(_crowded(), (80, 24))]

    assert len(lines) == 24
    assert max(map(cell_len, lines)) <= 80
    assert all(line.isprintable() for line in lines)
    assert sum("10.0.0.9" in line for line in lines) >= 5
    assert any(line.endswith("\\x1b[2J/0") for line in lines)


@pytest.mark.parametrize("size", [(1, 1), (22, 5), (200, 90)])
def test_the_number_of_lines_never_exceeds_the_screen_height(size):
    assert 0 < len(lines_of(_crowded(), size)) <= size[1]


def test_the_longest_role_is_not_truncated_and_the_columns_stay_aligned():
    now = [_later(1), report(2, status_of(2, role="pre-candidate"))]

    rows = [it.text for it in lines_of(frame_of([report(1), report(2)], now, NOW_MS))[3:6]]

    assert "pre-candidate " in rows[2]
    assert len(set(map(len, rows))) == 1
