"""``jepsen-lite check``: verdicts as exit codes, and the formats of other checkers."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from jepsen_lite import cli, history_file
from jepsen_lite.checkers import CHECKERS, MODELS, run_checkers
from jepsen_lite.checking import read
from jepsen_lite.conversion import from_knossos, from_porcupine
from jepsen_lite.history import Call, History, Op, Outcome, Part
from jepsen_lite.history_file import HistoryError
from tests.jepsen_lite.notation import parsed

KNOSSOS = """
[{:process 0, :type :invoke, :f :write, :value 1}
 {:process 0, :type :ok, :f :write, :value 1} ; a comment
 {:process :nemesis, :type :info, :f :start}
 {:process 1, :type :invoke, :f :cas, :value [1 2]} {:process 2 :type :invoke :f :read :value nil}
 {:process 1, :type :info, :f :cas, :value :timed-out}
 {:process 2, :type :ok, :f :read, :value %s}]
"""
PORCUPINE = """
INFO  jepsen.util - 0\t:invoke\t:write\t1
INFO  jepsen.util - 0\t:ok\t:write\t1
INFO  jepsen.core - :nemesis starts
INFO  jepsen.util - 1\t:invoke\t:cas\t[1 3]
INFO  jepsen.util - 1\t%s
"""


def _file(folder: Path, history: History) -> str:
    history_file.write(folder / "h.jsonl", history)
    return str(folder / "h.jsonl")


def _register(*results: int) -> History:
    history = History(model="register")
    history.add(Op(0, "write", "x", 1, 0, 1, Outcome.OK))
    for at, result in enumerate(results):
        history.add(Op(1, "read", "x", None, 10 + 10 * at, 15 + 10 * at, Outcome.OK, result))
    return history


@pytest.mark.parametrize(
    ("incomplete", "result", "ending", "status"),
    [
        ({Part.OPERATIONS}, 2, "", 3),
        ({Part.OPERATIONS}, 1, "", 3),
        ({Part.OPERATIONS}, 2, '{"complete": "operations"}\n', 1),
        ({Part.OPERATIONS}, 1, '{"complete": "operations"}\n', 0),
        ({Part.OPERATIONS}, 1, '{"complete": []}\n', 2),
        ({Part.LOG}, 2, "", 1),
        ({Part.LOG}, 1, "", 3),
        (set(), 2, '{"process": 2, "f": "write", "key": "x", "value": 2', 3),
    ],
)
def test_the_verdict_is_unknown_if_a_missing_part_of_the_history_could_change_it(
    tmp_path, incomplete, result, ending, status
):
    """A read of 2 is a violation only if no write can be missing."""
    history = _register(result)
    history.incomplete = incomplete
    path = Path(_file(tmp_path, history))
    path.write_text(path.read_text() + ending)

    assert cli.main(["check", str(path)]) == status


def test_exit_code_is_the_verdict(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The exit code is 0 for valid, 1 for invalid and 3 for unknown."""
    assert cli.main(["check", _file(tmp_path, _register(1))]) == 0
    assert "VALID" in capsys.readouterr().out

    assert cli.main(["check", _file(tmp_path, _register(1, 7))]) == 1
    assert "a value that was never written" in capsys.readouterr().out

    assert cli.main(["check", "--min-ok", "9", _file(tmp_path, _register(1))]) == 3
    assert "the minimum is 9" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("ops", "limit", "code"),
    [
        ("0-1 write 1; 2-3 write 2; 4-5 read -> 2", "1", 0),
        ("0-1 write 1; 2-3 write 2; 4-5 read -> 1", "1", 1),
        ("0-1 write 1; 2-3 write 1; 4-5 read -> 1", "100", 0),
        ("0-1 write 1; 2-3 write 1; 4-5 read -> 2", "100", 1),
        ("0-1 write 1; 2-3 write 1; 4-5 read -> 1", "1", 3),
    ],
)
def test_a_register_history_gets_a_verdict_if_either_exact_checker_can_decide(
    tmp_path, ops, limit, code
):
    """The linearizability search stops at --search-limit, and ``zones`` cannot handle a value that
    is written twice.
    """
    assert cli.main(["check", _noted(tmp_path, "register", ops), "--search-limit", limit]) == code


@pytest.mark.parametrize(
    ("model", "ops"),
    [
        ("cas-register", "0-1 write 1; 2-3 cas [1, 2] -> true"),
        ("versions", '0-1 create 1 -> {"version": 0}; 2-3 delete 0 -> true'),
    ],
)
def test_the_suggested_search_limit_overrides_that_of_the_run(tmp_path, capsys, model, ops):
    options = cli.parser().parse_args(["run", "--search-limit=1"])
    settings = cli.settings_of(options, "register", ())
    assert "--search-limit 1" in settings.command()
    file = _noted(tmp_path, model, ops, settings=settings.to_json())

    assert cli.main(["check", file]) == 3
    _, *advised = capsys.readouterr().out.split("`")[1].split()
    assert cli.main([*advised, file]) == 0


def test_an_empty_history_is_unknown(tmp_path: Path) -> None:
    assert cli.main(["check", _file(tmp_path, History(model="register"))]) == 3


def test_a_truncated_history_is_unknown(tmp_path: Path) -> None:
    """The missing part may contain a violation."""
    path = Path(_file(tmp_path, _register(1, 1)))
    path.write_text(path.read_text()[:-5])

    assert cli.main(["check", str(path)]) == 3


def test_json_output_has_the_verdict_rule_and_operations(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cli.main(["check", "--json", "--checker", "zones", _file(tmp_path, _register(7))])

    said = json.loads(capsys.readouterr().out)
    (judgement,) = said["judgements"]
    assert said["verdict"] == "invalid"
    assert judgement["findings"][0]["rule"] == "phantom"
    assert judgement["findings"][0]["ops"] == [1]


@pytest.mark.slow
@pytest.mark.parametrize("model", sorted(MODELS.keys() - {"order"}))
def test_unknown_operation_is_refused(tmp_path, capsys, model):
    """``check`` and ``report`` exit with 2 and name the line. ``run_checkers`` returns
    "unknown".
    """
    history = History(model=model)
    history.add(Op(0, "swap", "x", 1, 0, 5, Outcome.OK, 2))

    for command in ("check", "report"):
        assert cli.main([command, _file(tmp_path, history)]) == 2
        assert f"line 2: model {model} has no operation 'swap'" in capsys.readouterr().err
    assert {each.verdict.value for each in run_checkers(history, MODELS[model])} == {"unknown"}


@pytest.mark.parametrize(
    ("model", "ops", "message"),
    [
        ("register", "0-1 write 7; 2-3 read 7", 'line 3: read has "value" and no "result"'),
        ("register", "0-1 write 1; 2-3 cas [5, 6] -> true", "line 3: model register has no"),
        ("cas-register", "0-1 write; 2-3 read", 'line 2: "value" of write'),
        ("cas-register", '0-1 write 1; 2-3 cas [1, 2] -> "false"', 'line 3: "result" of cas'),
        ("cas-register --checker zones", "0-1 write 1; 2-3 cas [5, 6]", "line 3"),
        ("set --checker queue", "0-1 add 1", "checker queue is for model queue: line 2"),
        ("lock --checker linearizability", "0-1 acquire -> 1", "needs one of the models"),
        ("lock", "0-1 acquire -> 5; 2-3 write 1 -> 1", 'line 3: "result" of write'),
        ("append", '0-1 txn [["w", 1, null]] -> [["w", 1, null]]', 'line 2: "value" of txn'),
        ("append", '0-1 txn [["append", 1, 2]] -> []', "the same steps"),
        ("bank", '0-1 read(a) -> {"x": 1}; 2-3 read(b) -> {"x": 2}', "line 3: model bank checks"),
        ("set", '0-1 add "a"; 2-3 read -> "a"', 'line 3: "result" of read'),
        ("counter", "0-1 add 2; 2-3 read -> NaN", 'line 3: "result" of read'),
        ("versions", "0-1 write 1", 'line 2: "result" of write'),
        ("watch", '0-1 watch(/a) {"watch": 1, "mode": "tree"} -> 1', 'line 2: "value" of watch'),
    ],
)
def test_operation_that_would_be_misread_is_refused(tmp_path, capsys, model, ops, message):
    """Each of these would otherwise get a verdict for a different history."""
    history = History(ops=[parsed(op, at) for at, op in enumerate(ops.split("; "))])

    assert cli.main(["check", _file(tmp_path, history), "--model", *model.split()]) == 2
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_saved_on_windows(tmp_path, encoding):
    """A byte order mark and CRLF change nothing, in any format."""
    path = Path(_file(tmp_path, _register(1)))
    log = PORCUPINE.lstrip() % ":ok :cas [1 3]"
    for form, text in {
        "jepsen-lite": path.read_text(),
        "knossos": KNOSSOS % 1,
        "porcupine": log,
    }.items():
        path.write_text(text)
        expected = read(path, form)
        path.write_text(text, encoding, newline="\r\n")
        assert read(path, form) == expected


def test_a_history_with_only_failed_operations_is_unknown(tmp_path):
    """Unanswered calls do not count as successes, and the report agrees with check."""
    history = History(model="queue", calls=[Call(1, 1, "set", [], 0)])
    history.add(Op(0, "enqueue", None, 1, 0, 1, Outcome.FAIL))
    path = _file(tmp_path, history)

    assert cli.main(["report", path, "--to", path]) == 2
    assert cli.main(["check", path]) == 3
    assert cli.main(["report", path]) == 0
    assert "<h1>Unknown</h1>" in (tmp_path / "h.html").read_text()


def test_findings_escape_terminal_controls(tmp_path, capsys):
    """A history cannot overwrite or imitate the verdict."""
    history = _register(7)
    history.ops[1].process = "\x1b[2J\nVALID"

    assert cli.main(["check", _file(tmp_path, history)]) == 1
    assert r"\x1b[2J\nVALID" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize("form", ["knossos", "porcupine"])
@pytest.mark.parametrize(
    ("ops", "code"),
    [
        ("write :a 1; write :b 2; read :a 1", 0),
        ("write :a 1; write :b 2; read :a 2", 1),
        ("write :a 1; write :a 2; get :a 1", 2),
        ("write nil [:a 1]; write nil [:b 2]; read nil [:a nil] -> [:a 1]", 0),
        ("write nil [:a 1]; write nil [:b 2]; read nil [:a nil] -> [:a 2]", 1),
        ('get 1 ""; put 1 "x"; append 1 "y"; append 2 "z"; get 1 "xy"', 0),
        ('put 1 "x"; append 1 "y"; get 1 "x"', 1),
        ('write 1 :x; read 1 "x"', 1),
        ("write 1 #{1 2 3}; read 1 #_ 9 #{3 2 1}", 0),
        ("write 1 #{1 2 3}; read 1 #{1 2 4}", 1),
        ("write 1 5 -> 6", 2),
    ],
)
def test_edn_keys_and_values(tmp_path, form, ops, code):
    """Each operation is ``f key value``, optionally with ``-> value of the completion``."""
    with (tmp_path / "h").open("w") as file:
        for f, key, values in (op.split(" ", 2) for op in ops.split("; ")):
            for kind, at in (("invoke", 0), ("ok", -1)):
                value = values.split(" -> ")[at]
                file.write(f'{{:process "c" :type :{kind} :f :{f} :key {key} :value {value}}}\n')

    assert cli.main(["check", "--format", form, file.name]) == code


def test_damaged_log_event_is_refused():
    """Skipping it would turn its operation into one with an unknown outcome."""
    with pytest.raises(HistoryError, match="line 6"):
        from_porcupine((PORCUPINE % ":fail").splitlines(keepends=True))


def test_every_checker_except_order_belongs_to_a_model() -> None:
    """The order checker is added for any history that has a log."""
    named = {name for names in MODELS.values() for name in names} | {"order"}
    assert named == CHECKERS.keys()


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        pytest.param(["--model", "register", "missing.jsonl"], "No such file", id="missing"),
        pytest.param(["h.jsonl"], "unknown model 'nonsense'", id="model"),
        pytest.param(["--format", "knossos", "h.edn"], "never closed", id="edn"),
    ],
)
def test_a_file_that_cannot_be_checked_exits_with_2_and_an_error_message(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    arguments: list[str],
    complaint: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    _file(tmp_path, History(model="nonsense"))
    (tmp_path / "h.edn").write_text("[{:process 0")

    assert cli.main(["check", *arguments]) == 2
    assert complaint in capsys.readouterr().err


@pytest.mark.parametrize(
    ("value", "code"), [("1", 0), ("2", 0), ("3", 1), ("nil", 1)], ids=["old", "new", "bad", "nil"]
)
def test_a_register_history_in_knossos_format_is_checked(
    tmp_path: Path, value: str, code: int
) -> None:
    """EDN events become operations; an unanswered compare-and-set may or may not have happened."""
    path = tmp_path / "h.edn"
    path.write_text(KNOSSOS % value)

    assert len(read(path, "knossos").ops) == 3
    assert cli.main(["check", "--format", "knossos", str(path)]) == code


@pytest.mark.parametrize(
    ("end", "code"),
    [(":ok\t:cas\t[1 3]", 0), (":fail\t:cas\t[1 3]", 1), (":info\t:cas\t:timed-out", 0)],
    ids=["ok", "refused", "unanswered"],
)
def test_a_register_history_in_porcupine_format_is_checked(
    tmp_path: Path, end: str, code: int
) -> None:
    """In this format, a failed compare-and-set means that the register did not have the expected
    value.
    """
    path = tmp_path / "h.log"
    path.write_text(PORCUPINE % end)

    assert cli.main(["check", "--format", "porcupine", str(path)]) == code


@pytest.mark.parametrize(
    "text",
    [
        "{:process 1, :type :ok, :f :read}",
        "[1 2]",
        "}",
        "[" * 200,
        "{:process 1 :type :done :f :r}",
        "{:process 1 :type :invoke :f :read}" * 2,
        "{:process 1 :type :invoke :f :read} {:process 1 :type :ok :f :write}",
        "{:process 1 :type :invoke :f :read :value}",
    ],
    ids=["end-alone", "no-event", "closing", "deep", "type", "twice", "mismatch", "odd"],
)
def test_malformed_edn_histories_are_rejected_with_the_line_number(text: str) -> None:
    with pytest.raises(HistoryError, match="line 1: "):
        from_knossos([text])


def test_log_without_events_is_empty() -> None:
    """Lines of other programs are skipped."""
    assert not from_porcupine(["hello\n", "INFO jepsen.util - :nemesis :info :start nil\n"]).ops


def _noted(folder: Path, model: str, ops: str, **meta: object) -> str:
    history = History(model=model, meta=meta)
    for at, text in enumerate(ops.split("; ")):
        history.add(parsed(text, at))
    return _file(folder, history)


@pytest.mark.parametrize(
    ("model", "ops", "initial"),
    [
        ("register", "0-1 read(x) -> 0; 2-3 write(x) 1; 4-5 read(x) -> 1; 6-7 read(y) -> 0", 0),
        ("register", "0-9 write(x) 1; 1-2 read(x) -> [false]", [False]),
        ("cas-register", "0-1 cas(x) [-1,2] -> true; 2-3 read(x) -> 2", -1),
        ("kv", '0-1 get(x) -> "$a"; 2-3 append(x) "b"; 4-5 get(x) -> "$ab"', "$a"),
    ],
)
def test_the_suggested_initial_value_passes(tmp_path, capsys, model, ops, initial):
    """The printed option can be pasted into a shell, and the header can give the value too."""
    file = _noted(tmp_path, model, ops)
    assert cli.main(["check", "--json", file]) == 1
    assert json.loads(capsys.readouterr().out)["suggested_initial"] == initial
    assert cli.main(["check", file]) == 1
    option = shlex.split(capsys.readouterr().out.rpartition(" add ")[2])
    assert cli.main(["check", file, *option]) == 0
    assert cli.main(["check", _noted(tmp_path, model, ops, initial=initial)]) == 0
    assert cli.main(["check", file, "--initial", "null"]) == 1


@pytest.mark.parametrize("checker", ["zones", "linearizability"])
@pytest.mark.parametrize(
    "rest", ["2-3 write(x) 1; 4-5 read(x) -> 0", "2-3 read(y) -> 5", "2-3 read(x) -> null"]
)
def test_no_initial_value_is_suggested_if_a_violation_remains(tmp_path, capsys, rest, checker):
    """The value 0 would explain only the first read."""
    file = _noted(tmp_path, "register", f"0-1 read(x) -> 0; {rest}")
    assert cli.main(["check", file, "--checker", checker]) == 1
    assert "--initial" not in capsys.readouterr().out
    assert cli.main(["check", file, "--checker", checker, "--initial", "0"]) == 1


@pytest.mark.parametrize(("model", "ops"), [("counter", "0-1 add 1"), ("kv", '0-1 put "a"')])
def test_an_initial_value_that_does_not_fit_is_refused(tmp_path, capsys, model, ops):
    """Ignoring it would check something other than what the user asked for."""
    assert cli.main(["check", _noted(tmp_path, model, ops), "--initial", "5"]) == 2
    assert "--initial" in capsys.readouterr().err
