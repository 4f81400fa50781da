"""jepsen-lite judges the histories that earlier releases saved."""

from __future__ import annotations

import gzip
import json

import pytest

from tests.support.cluster.releases import CURRENT, for_releases_with

pytestmark = pytest.mark.slow


def _check(lines, file):
    """The verdict, and each checker's judgement."""
    file.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    result = json.loads(CURRENT.run("-m", "jepsen_lite", "check", "--json", file).stdout)
    return result["verdict"], {each["checker"]: each for each in result["judgements"]}


@for_releases_with("history.jsonl.gz")
def test_saved_history_is_valid_until_a_read_is_falsified(release, tmp_path):
    """The run on a register recorded its operations, its requests and the server's log."""
    saved = gzip.decompress((release.directory / "history.jsonl.gz").read_bytes())
    lines = [json.loads(line) for line in saved.splitlines()]
    operations = [line for line in lines if "f" in line]
    verdict, judgements = _check(lines, tmp_path / "saved.jsonl")
    assert verdict == "valid"
    assert judgements["linearizability"]["figures"]["operations"] == len(operations)
    assert judgements["order"]["figures"]["entries"] > 0

    read = next(it for it in operations if it["f"] == "read" and it.get("result") is not None)
    read["result"] = -1
    assert _check(lines, tmp_path / "falsified.jsonl")[0] == "invalid"
