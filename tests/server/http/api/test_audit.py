"""The values in an HTTP request's audit record. ``test_outsider`` checks that none is missing."""

from __future__ import annotations

import pytest

from coord.model.recipes import MARKS
from coord.node.gateway.auth import disclosure
from coord.node.gateway.auth.audit import Audit
from coord.server.http.monitoring.health import PROBES
from tests.support.node.audit import Records
from tests.support.node.single import create

pytestmark = pytest.mark.parametrize(
    "api", [{"audit": Audit(Records(), reads=True)}], indirect=True
)

TREE = {"/d": b"top", "/d/a": b"one", "/d/b": b"two", "/d/raw": b"\0", "/lock": MARKS["lock"]}


@pytest.fixture(autouse=True)
def _tree(api):
    client = api.single.client()
    for path, value in TREE.items():
        assert client.call(create(path, value)).code == 0


async def disclosed(api, url):
    """The keys about values in the record of a GET."""
    await api.ask("GET", url)
    record = api.single.node.gateway.audit.sink[-1]
    assert record["url"] == url.partition("?")[0]
    return {key: sorted(it) for key, it in record.items() if key.startswith("values")}


async def test_a_record_names_only_the_values_in_the_response(api):
    """A user who has only listed names must not look like one who has read a secret."""
    expected = {
        "/v1/children/d": {},
        "/v1/children/d?previews=true": {"values": ["/d/a", "/d/b"]},
        "/v1/children/d?previews=true&child=b": {"values": ["/d/b"]},
        "/v1/nodes/d/missing": {},
        "/v1/history/d/a?values=false": {},
        "/v1/search?q=a": {},
        "/v1/search?q=two&in=values": {"values": ["/d/b"]},
        "/v1/locks": {"values_under": ["/lock"]},
        "/v1/locks/d": {},
        "/v1/export/d": {"values_under": ["/d"]},
        "/v1/revert/new/copy?source=/d&recursive=true": {
            "values": ["/d", "/d/a", "/d/b", "/d/raw"]
        },
        "/v1/revert/d/a?source=/d/b": {"values": ["/d/a", "/d/b"]},
    }
    assert {url: await disclosed(api, url) for url in expected} == expected


@pytest.mark.parametrize(("relation", "holds"), [(">", True), ("<", False)])
async def test_a_compared_value_is_in_the_record_of_the_transaction(api, relation, holds):
    records = api.single.node.gateway.audit.sink
    records.clear()
    compare = {"op": "compare", "path": "/d/a", "field": "value", "operand": "m"}
    body = {"operations": [compare | {"relation": relation}]}
    assert ((await api.ask("POST", "/v1/transactions", body)).status == 200) is holds
    named = [(it["protocol"], it["op"], it["values"]) for it in records if "values" in it]
    assert named == [("http", "multi", ["/d/a"])]


async def test_too_many_paths_are_recorded_as_their_subtree(api, monkeypatch):
    monkeypatch.setattr(disclosure, "LISTED_CHARS_MAX", 5)
    assert await disclosed(api, "/v1/children/d?previews=true") == {"values_under": ["/d"]}


async def test_health_probes_are_not_recorded(api):
    """With ``audit.reads``, each poll of /commands/isro would otherwise add a record."""
    records = api.single.node.gateway.audit.sink
    before = len(records)
    for path in sorted(PROBES):
        await api.ask("GET", path)
    assert records[before:] == []
