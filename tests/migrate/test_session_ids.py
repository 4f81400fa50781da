"""The HTTP API gives an imported session's id in a form that each kind of client can read."""

from __future__ import annotations

import json

import pytest
import requests

from coord.migrate.install import session_password
from tests.migrate.conftest import coord, kazoo
from tests.support.cluster.processes import HOST, free_port, initial_members
from tests.support.zookeeper.files import SESSION, create, log, node, snapshot

pytestmark = pytest.mark.slow

NEGATIVE = SESSION - 2**63
"""Issued by the ZooKeeper server 129."""
UNSIGNED = NEGATIVE % 2**64
SIGNED = {"Coord-Session-Ids": "signed"}
TEXT = json.dumps({"session": UNSIGNED})


@pytest.mark.integration
@pytest.mark.needs("kazoo")
def test_a_header_selects_signed_session_ids_in_http_responses(tmp_path, target):
    """A generated client cannot decode a response that contains an id beyond int64."""
    sessions = [(it, 60_000) for it in (SESSION, NEGATIVE, NEGATIVE + 1)]
    short = node("/short", TEXT.encode(), owner=NEGATIVE)
    long = node("/long", TEXT.encode() * 10_000, owner=NEGATIVE)
    snapshot(tmp_path / "zookeeper/version-2", 9, short, long, sessions=sessions)
    log(tmp_path / "zookeeper/version-2", 10, create("/last"))
    coord("import", "zookeeper-files", tmp_path / "zookeeper", *target.flags)
    http = f"{HOST}:{free_port()}"
    target.start(initial_members([target]), "--set", f"node.http={http}")
    target.wait_ready()

    def get(route, headers=SIGNED, **options):
        return requests.get(f"http://{http}/v1/{route}", headers=headers, timeout=30, **options)

    for headers, expected in (({}, UNSIGNED), (SIGNED, NEGATIVE)):
        for name, value in (("short", TEXT), ("long", TEXT * 10_000)):
            found = get(f"nodes/{name}", headers).json()
            assert (found["stat"]["owner_session"], found["value"]) == (expected, value)
        page = get(f"sessions?after={SESSION - 1}&limit=2", headers).json()
        assert [it["session"] for it in page["sessions"]] == [SESSION, expected]
        assert page["next"] == expected
        (last,) = get(f"sessions?after={expected}", headers).json()["sessions"]
        assert last["session"] == expected + 1
        assert get(f"sessions/{expected}", headers).json()["session"] == expected
    assert get("nodes/short", SIGNED | {"Accept": "application/octet-stream"}).text == TEXT
    assert get("sessions", {"Coord-Session-Ids": "hex"}).status_code == 400
    assert get(f"sessions/{-(2**63) - 1}").status_code == 400

    with (
        get("watch/?recursive&values", stream=True) as stream,
        kazoo(target.client, client_id=(NEGATIVE, session_password(NEGATIVE))) as client,
    ):
        lines = (it for it in stream.iter_lines(None) if b'"changes"' in it)
        for value in (b"x", bytes(300_000)):
            client.set("/short", value)
            (change,) = json.loads(next(lines).removeprefix(b"data: "))["changes"]
            assert change["stat"]["owner_session"] == NEGATIVE
