"""The HTML report: it is self-contained, escapes the history's values, and has correct
statistics.
"""

from __future__ import annotations

import json
import re
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import pytest

from jepsen_lite import cli, history_file, report
from jepsen_lite.history import NEVER, Fault, History, Op, Outcome
from jepsen_lite.report.page import page
from jepsen_lite.report.stats import OPS_DRAWN_MAX, Stats
from jepsen_lite.wording import label

S = 1_000_000_000


def _history() -> History:
    """Ten seconds: a success each 100 ms, none from 4 s to 6.5 s, where the leader is dead."""
    history = History("register", "register", {"command": "jepsen-lite run --seed 4"})
    history.add(Op(1, "write", "x", 0, 0, 10, Outcome.OK))
    for tick in range(1, 100):
        at = tick * S // 10
        if 4 * S < at < 6.5 * S:
            history.add(Op(2, "write", "x", tick, at, NEVER, error="timed out"))
        else:
            history.add(Op(1, "write", "x", tick, at, at + 5_000_000, Outcome.OK))
    history.faults.append(Fault("kill:leader", ["n2"], 4 * S, 6 * S, "no process is left"))
    history.faults.append(Fault("pause", ["n1"], 8 * S, 9 * S, "stopped"))
    return history


def _result(*findings: dict[str, Any], verdict: str = "valid") -> dict[str, Any]:
    judgement = {
        "checker": "zones",
        "verdict": verdict,
        "found": len(findings),
        "findings": list(findings),
        "reasons": [],
        "figures": {},
    }
    return {"verdict": verdict, "judgements": [judgement], "figures": {"recovered_s": 0.5}}


class _Outline(HTMLParser):
    """Collects what a browser would fetch, and checks that tags are balanced."""

    def __init__(self) -> None:
        super().__init__()
        self.fetched: list[str] = []
        self.open: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        wanted = {"src", "srcset", "data", "action"} | ({"href"} if tag == "link" else set())
        self.fetched += [value or "" for name, value in attrs if name in wanted]
        if tag not in {"meta", "br", "line", "rect"}:
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        if self.open and self.open[-1] == tag:
            self.open.pop()


def _data(text: str) -> dict[str, Any]:
    found = re.search(r'<script type="application/json" id="data">(.*?)</script>', text, re.S)
    assert found
    data: dict[str, Any] = json.loads(found[1])
    return data


def test_the_page_loads_no_external_resources() -> None:
    """The page's Content-Security-Policy also forbids them."""
    text = page(_history(), _result())
    outline = _Outline()
    outline.feed(text)

    assert not outline.fetched
    assert not outline.open
    assert "default-src 'none'" in text
    assert not re.search(r"(?:url\(|@import|https?://)", text)


def test_the_page_shows_the_verdict_the_rerun_command_and_the_faults() -> None:
    text = page(_history(), _result())

    assert "Every check listed below passed" in text
    assert "jepsen-lite run --seed 4" in text
    assert "kill:leader" in text
    assert "no process is left" in text


def test_values_cannot_become_markup() -> None:
    history = _history()
    evil = "</script><script>alert(1)</script><img src=x>"
    history.ops[5].value = history.ops[6].error = history.ops[7].f = evil
    history.faults[0].name = history.meta["command"] = history.workload = evil
    finding = {"rule": evil, "sentence": evil, "ops": [5]}

    text = page(history, _result(finding, verdict="invalid"))

    assert "<script>alert" not in text
    assert "<img" not in text
    assert any(evil in op[5] for op in _data(text)["ops"])


def test_a_faults_gap_is_the_longest_overlapping_period_without_a_success() -> None:
    stats = Stats(_history())

    killed, paused = stats.spans
    assert 2.4 < killed.gap_s < 2.6
    assert paused.gap_s == pytest.approx(0.1, abs=0.01)
    assert stats.longest_gap_s == killed.gap_s


def test_the_bucket_rates_add_up_to_the_number_of_successful_operations() -> None:
    history = _history()
    stats = Stats(history)
    width_s = stats.length_s / len(stats.buckets)

    shown = sum(bucket.rates["ok"] * width_s for bucket in stats.buckets)
    assert shown == pytest.approx(sum(op.is_ok for op in history.ops))
    assert {bucket.p50_ms for bucket in stats.buckets if bucket.p50_ms} >= {5.0}


@pytest.mark.slow
def test_offending_operations_are_always_drawn() -> None:
    """A history that is too large to draw is sampled around the violations."""
    history = History(model="register")
    for at in range(3 * OPS_DRAWN_MAX):
        history.add(Op(at % 9, "read", "x", None, at * 100, at * 100 + 50, Outcome.OK, 1))

    data = Stats(history).drawn({777, 31_234})

    drawn = {op[4] for op in data["ops"]}
    assert {776, 777, 778, 31_234} <= drawn
    assert len(drawn) <= OPS_DRAWN_MAX
    assert data["total"] == 3 * OPS_DRAWN_MAX


def test_empty_history_has_a_report() -> None:
    assert "Unknown" in page(History(), _result(verdict="unknown"))


def test_long_values_are_truncated() -> None:
    assert len(label(Op(0, "write", "x", "a" * 10_000, 0))) <= 160


def test_report_accepts_a_run_directory_or_a_history_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """For a history file, the command runs the checkers itself."""
    history_file.write(tmp_path / "history.jsonl", _history())
    (tmp_path / "result.json").write_text(json.dumps(_result()))

    assert cli.main(["report", str(tmp_path)]) == 0
    assert "Valid" in (tmp_path / "report.html").read_text()
    assert report.write(tmp_path) == tmp_path / "report.html"

    target = tmp_path / "other.html"
    assert cli.main(["report", str(tmp_path / "history.jsonl"), "--to", str(target)]) == 0
    assert "no read returned a stale" in target.read_text()
    assert str(target) in capsys.readouterr().out


def test_report_of_a_directory_without_a_history_exits_with_2(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert cli.main(["report", str(tmp_path)]) == 2
    assert "history.jsonl" in capsys.readouterr().err


def test_the_header_shows_the_run_settings_or_falls_back_to_the_workload_name() -> None:
    """A history from another source may have missing or malformed settings."""
    history = _history()
    others: list[Any] = [None, [], {}, {"faults": 7}]
    for settings in others:
        history.meta["settings"] = settings
        assert "<p class=what>register</p>" in page(history, _result())
    history.meta["settings"] = {
        "faults": ["kill:leader", "<b>"], "nodes": 3, "cluster": "local", "time_s": 9.0, "seed": 4
    }  # fmt: skip
    shown = "register × kill:leader + &lt;b&gt; on 3 servers (local), 9.0 s, seed 4"
    assert f"<p class=what>{shown}</p>" in page(history, _result())


def test_errors_differing_only_in_numbers_are_grouped_and_latency_excludes_events() -> None:
    """Events take no time, so they would pull the median latency to zero."""
    history = History("w", "register")
    for number in range(20):
        history.add(Op(1, "read", "x", None, number, NEVER, error=f"NoNode: /a/{number}"))
    history.add(Op(1, "event", "x", None, 5, 5, Outcome.OK))
    history.add(Op(1, "read", "x", None, 0, 3_000_000, Outcome.OK))
    stats = Stats(history)
    assert stats.errors() == [("NoNode: /a/…", 20)]
    assert {bucket.p50_ms for bucket in stats.buckets} == {None, 3.0}
