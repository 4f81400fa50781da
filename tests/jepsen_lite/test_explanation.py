"""An invalid result begins with one sentence and a short timeline, in the terminal and the page.

The sentences of each checker are in ``histories/`` and ``test_order.py``.
"""

from __future__ import annotations

import io
import json
import re
from html import escape
from pathlib import Path

import pytest

from jepsen_lite import checking, cli, history_file, matrix
from jepsen_lite.explanation import explain
from jepsen_lite.history import Fault, History
from jepsen_lite.run import Result
from jepsen_lite.settings import Settings
from jepsen_lite.verdict import Judgement, Verdict
from tests.conftest import CHROMIUM
from tests.jepsen_lite.notation import parsed

MS = 1_000_000
MANUAL = Path(__file__).parents[2] / "docs/reference/jepsen-lite.md"
STALE = "a 0-4 write(x) 1; b 2100-2104 write(x) 2; c 2110-2112 read(x) -> 1"
SENTENCE = (
    'At 2.112 s, during kill:leader (n1), client c read 1 on key "x", but should have seen 2 or a'
    " newer value: client b had already written 2, which is newer than 1."
)
KILL = Fault("kill:leader", ["n1"], 1_000 * MS, 5_000 * MS)


def _history(ops=STALE, faults=(KILL,)):
    """The times in ``ops`` are milliseconds."""
    history = History(model="register", faults=list(faults))
    for at, text in enumerate(ops.split("; ")):
        history.add(parsed(re.sub(r"(\d+)-(\d+)", r"\g<1>000000-\g<2>000000", text), at))
    return history


def _explained(history, *more):
    judgements = [*more, *checking.check_history(history, None, 1)]
    return explain(history, [judgement.to_json() for judgement in judgements])


def _run(tmp_path, history, *words):
    history_file.write(tmp_path / "h.jsonl", history)
    return cli.main([*words, str(tmp_path / "h.jsonl")])


def test_the_output_of_check_matches_the_example_in_the_manual(tmp_path, capsys):
    """Whitespace is normalized, because the manual wraps the sentence."""
    assert _run(tmp_path, _history(), "check") == 1

    out = capsys.readouterr().out
    lead, timeline, rest = out.split("\n\n")
    assert lead == f"INVALID\n{SENTENCE}"
    assert " ".join(lead.split()) in " ".join(MANUAL.read_text().split())
    assert "".join(f"    {line}\n" for line in timeline.splitlines()) in MANUAL.read_text()
    assert "zones: invalid, 1 violation [stale]" in rest
    assert "client" not in rest


@pytest.mark.parametrize(("ops", "sentence"), [(STALE, SENTENCE), ("0-1 write(x) 1", None)])
def test_json_output_has_an_explanation_only_for_an_invalid_history(
    tmp_path, capsys, ops, sentence
):
    _run(tmp_path, _history(ops), "check", "--json")
    assert json.loads(capsys.readouterr().out)["explanation"] == sentence


@pytest.mark.parametrize(
    ("faults", "clause"),
    [
        ([], ""),
        ([KILL, Fault("pause", [], 0)], "during kill:leader (n1) and pause, "),
        ([Fault("pause", [], 0, 112 * MS)], "2.0 s after pause ended, "),
        ([Fault("pause", [], 0, 2_111 * MS)], "0.001 s after pause ended, "),
        ([Fault("pause", [], 2_113 * MS)], "before the first fault, "),
    ],
)
def test_the_explanation_places_the_violation_before_during_or_after_a_fault(faults, clause):
    """The clause is omitted if the history records no faults."""
    assert _explained(_history(faults=faults)).sentence.startswith(f"At 2.112 s, {clause}client c")


def test_smallest_and_then_earliest_violation_is_chosen():
    """A server's exit is used as the explanation only if no client saw a violation."""
    own = Judgement("run")
    own.add("node-ended", "server n1 exited")
    history = _history(f"{STALE}; e 4000-4001 read(y) -> 8; d 3000-3001 read(z) -> 9")

    assert 'client d read 9 on key "z"' in _explained(history, own).sentence
    assert _explained(_history("0-1 write(x) 1"), own)[:2] == ("Server n1 exited.", [])


@pytest.mark.parametrize(
    ("process", "name"), [(1_000_000, "the final reader"), ("listener 1", "listener 1")]
)
def test_clients_of_a_run_have_plain_names(process, name):
    """A newcomer would wonder about "client 1000000" or "client listener 1"."""
    history = _history()
    history.ops[2].process = process

    assert _explained(history).sentence == SENTENCE.replace("client c", name)


def test_close_timestamps_are_shown_with_enough_digits_to_differ():
    """Rounding them would make the read seem concurrent with the write."""
    history = _history("0-1 write(x) 1; 1-2 read(x) -> null", ())
    history.ops[1].invoke_ns += 20_000

    whens = [row.when for row in _explained(history).rows]
    assert whens == ["0.00000 s to 0.00100 s", "0.00102 s to 0.00200 s"]


@pytest.mark.parametrize(
    ("model", "ops"),
    [
        ("kv", "0-1 put A; 2-3 get -> B"),
        ("register", "0-1 write A; 2-3 write B; 4-5 read -> A"),
        ("cas-register", "0-1 write A; 2-3 cas [B, 0]"),
        ("append", '0-1 txn -> [["r", 0, [A]], ["r", 0, [B]]]'),
        (
            "tree-cache",
            (
                '0-1 write {"version": 1, "tree": {"/a": A}} -> true;'
                ' 2-3 read -> {"version": 1, "tree": {"/a": B}}'
            ),
        ),
        (
            "watch",
            (
                '0-1 watch(/a) {"watch": 1} -> 0; 2-3 set(/a) A @1;'
                ' 4-4 event {"watch": 1} -> {"revision": 1, "changes": [["data", "/a", B]]}'
            ),
        ),
    ],
)
def test_long_values_are_shown_where_they_differ(model, ops):
    """If the middle were always cut out, the wrong value would look like the right one."""
    padding = "x" * 100
    history = _history(re.sub("[AB]", rf'"{padding}<\g<0>>{padding}"', ops))
    history.model = model

    sentences = [each.sentence for each in checking.check_history(history, None, 1)[0].findings]

    assert any("<A>" in sentence and "<B>" in sentence for sentence in sentences)


def test_history_without_times_names_lines(tmp_path, capsys):
    """Positions in a Knossos file are not times."""
    (tmp_path / "h").write_text(
        "{:process 0 :type :invoke :f :write :value 1}\n{:process 0 :type :ok :f :write :value 1}\n"
        "{:process 1 :type :invoke :f :read}\n{:process 1 :type :ok :f :read :value 3}\n"
    )
    assert cli.main(["check", "--format", "knossos", str(tmp_path / "h")]) == 1

    _, sentence, *rest = capsys.readouterr().out.splitlines()
    assert sentence == (
        "In the operation on line 3, client 1 read 3, but no order of the operations allows that:"
        " by then the value can only have been 1."
    )
    assert rest[:3] == [
        "",
        "  ====        line 1  #0 client 0: write 1",
        ">       ====  line 3  #1 client 1: read → 3",
    ]


def test_read_of_a_failed_write_shows_that_write(tmp_path, capsys):
    """The failed write explains the violation, so the timeline must include it."""
    (tmp_path / "h").write_text(
        "{:process 1 :type :invoke :f :read}\n{:process 0 :type :invoke :f :write :value 3}\n"
        "{:process 0 :type :fail :f :write :value 3}\n{:process 1 :type :ok :f :read :value 3}\n"
    )
    assert cli.main(["check", "--format", "knossos", str(tmp_path / "h")]) == 1

    _, sentence, *rest = capsys.readouterr().out.splitlines()
    assert sentence.endswith("null; client 0's write of 3 was reported as failed.")
    assert rest[2].endswith("#1 client 0: write 3 (failed)")


def test_run_prints_the_explanation_first_and_still_reports_a_server_crash(
    tmp_path, capsys, monkeypatch
):
    """The HTML report, which is written from result.json, has the same explanation."""
    history, own = _history(), Judgement("run")
    own.add("node-ended", "server n1 exited")
    figures = dict.fromkeys(("ok", "fail", "info", "strikes", "longest_gap_s"), 0)

    def execute(run):
        judgements = [own, *checking.check_history(history, None, 1)]
        explanation = _explained(history, own)
        result = Result(run.settings, Verdict.INVALID, judgements, figures, tmp_path, explanation)
        history_file.write(tmp_path / "history.jsonl", history)
        (tmp_path / "result.json").write_text(json.dumps(result.to_json()))
        return result

    monkeypatch.setattr(cli, "execute", execute)
    assert cli.main(["run", "--workload", "register"]) == 1

    out = capsys.readouterr().out
    assert out.startswith(f"INVALID: {SENTENCE}\n\n")
    assert "server n1 exited" in out
    assert f"<p id=explanation>{escape(SENTENCE)}</p>" in (tmp_path / "report.html").read_text()


def test_output_need_not_be_utf_8(tmp_path, monkeypatch):
    """The timeline has an arrow even if the history is all ASCII."""
    with io.TextIOWrapper(io.BytesIO(), "latin-1") as out, monkeypatch.context() as patch:
        patch.setattr("sys.stdout", out)
        assert _run(tmp_path, _history(), "check") == 1
        out.seek(0)
        assert SENTENCE in out.read()


def test_matrix_gives_each_reason_once(tmp_path):
    """The explanation replaces the finding that it describes."""
    history, base = _history(), Settings("register")
    judgements = checking.check_history(history, None, 1)
    result = Result(base, Verdict.INVALID, judgements, {}, tmp_path, _explained(history))

    row = matrix.row_of(matrix.Cell("register", "none", 3, 1), base, result)

    assert row["why"] == [SENTENCE, judgements[1].findings[0].sentence]


def test_html_and_terminal_controls_in_a_history_are_escaped(tmp_path, capsys):
    evil = "<img src=x>\x1b[2J\u202e\nVALID"
    history = _history(faults=[Fault(evil, [evil], 0)])
    history.ops[0].value = history.ops[2].result = history.ops[2].process = evil
    for op in history.ops:
        op.key = op.error = evil

    _run(tmp_path, history, "check")
    _run(tmp_path, history, "report")

    out, page = capsys.readouterr().out, (tmp_path / "h.html").read_text()
    assert "<img src=x>" in out
    assert "<img" not in page
    for text in (out, page.partition("</header>")[0]):
        assert not re.search("[\x1b\u202e]|\nVALID", text)


@pytest.mark.needs("playwright", "chromium")
def test_the_html_report_shows_the_violation_and_collapses_the_other_sections(tmp_path):
    """On a phone the violation fits the first screen, and a finding's link opens the timeline."""
    playwright = pytest.importorskip("playwright.sync_api")
    _run(tmp_path, _history(), "report")
    with playwright.sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        page = browser.new_page(viewport={"width": 390, "height": 800})
        page.goto((tmp_path / "h.html").as_uri())

        assert page.inner_text("#explanation") == SENTENCE
        playwright.expect(page.locator("#violation")).to_be_in_viewport(ratio=1)
        assert page.locator("#violation li").count() == 4
        assert not page.locator("details[open]").count()

        page.press("summary >> nth=0", "Enter")
        page.click("a[data-op='2']")
        playwright.expect(page.locator("#tip")).to_contain_text('#2 read on key "x" → 1')
        assert page.evaluate("document.querySelector('canvas').width") > 300


def test_the_server_of_the_offending_operation_is_named(tmp_path, capsys):
    """The timeline also names the servers of the other operations."""
    history = _history()
    history.ops[1].node, history.ops[2].node = "n2", "n3"
    _run(tmp_path, history, "check")

    out = capsys.readouterr().out
    assert f"{SENTENCE} The offending operation was answered by server n3.\n" in out
    assert 'write 2 on key "x" (server n2)\n' in out
