"""The examples of docs/reference/http.md work in their order, and print what the page shows."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster.processes import Cluster, free_port

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "http.md"
# A command continues on lines that are indented by four more columns. Its output follows.
EXAMPLE = re.compile(r"^    \$ (.*\n(?: {8}.*\n)*)((?:    (?!\$).*\n|\n)*)", re.MULTILINE)
# This stands in for the reader's other terminal, and for Ctrl-C.
WATCH = """exec 3< <(exec {command})
sed -u '/^data/q' <&3
curl -sf -X PUT $API/nodes/greeting -H 'Content-Type: text/plain' -d bye -o /dev/null
sed -u '/"changes"/q' <&3
kill $!
"""


def comparable(output):
    """Without white space, and without the numbers that differ between runs."""
    return re.sub(r'("(?:revision|session|token)":|id:)(\w+\.)?\d+', r"\1", "".join(output.split()))


@pytest.fixture
def address(tmp_path):
    http = f"127.0.0.1:{free_port()}"
    cluster = Cluster(tmp_path, 1, trusts_loopback=False)
    try:
        cluster.nodes[1].start(cluster.initial, "--set", f"node.http={http}")
        cluster.nodes[1].wait_ready()
        yield http
    finally:
        cluster.close()


@pytest.mark.integration
@pytest.mark.smoke
@pytest.mark.needs("curl", "jq")
def test_the_examples_print_what_the_page_shows(address, tmp_path):
    page = PAGE.read_text(encoding="utf-8").replace("localhost:2381", address)
    examples = EXAMPLE.findall(page)
    commands = [WATCH.format(command=it) if "/watch/" in it else it for it, _ in examples]
    assert len(examples) == page.count(" $ ") > 0

    printed = subprocess.check_output(
        ["bash", "-euc", "printf '\\0'\n".join(commands)],
        cwd=tmp_path,
        env=os.environ | {"no_proxy": "*"},
        text=True,
        timeout=60,
    )

    wrong = []
    for (command, shown), output in zip(examples, printed.split("\0"), strict=True):
        pattern = ".*".join(map(re.escape, comparable(shown).split("…")))
        if not re.fullmatch(pattern, comparable(output)):
            wrong.append(command + output)
    assert not wrong, "\n\n".join(wrong)
