"""Which paths an exclusion covers, and how mistyped exclusions are detected."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.steps import to_end
from coord.revert.exclusions import Exclusions, near_misses


@pytest.mark.parametrize(
    "typed",
    ["app/secret", "app/Secrets", "app/secrest", "app/secrats", "app/secrets ", "apps/secrets"],
)
def test_a_typo_in_an_excluded_path_is_detected(typed):
    assert to_end(near_misses([f"/{typed}"], ["/app", "/app/secrets"]))


@pytest.mark.parametrize(
    "pair", ["db1 db2", "db db2", "shard-1 shard-10", "zone-a zone-b", "a b", "secrets secrets-old"]
)
def test_names_in_a_series_are_not_mistaken_for_typos(pair):
    typed, other = pair.split()
    assert not to_end(near_misses([f"/{typed}"], [f"/{other}"]))


@pytest.mark.parametrize("typed", ["/*/secrets", "/db,/app/secrets", "/app/secrets,"])
def test_a_glob_or_comma_list_is_a_near_miss_only_for_paths_in_its_subtrees(typed):
    assert to_end(near_misses([typed], ["/app/secrets/db"]))
    assert not to_end(near_misses([typed], ["/app", "/app/secrets-old/db"]))


async def test_the_client_filters_history_from_a_server_that_ignores_exclusions():
    async def ask(_request):
        return ({"states": dict.fromkeys(["/a", "/a-b", "/a/b", "/a/c", "/ab"])},)

    excluded = Exclusions(["/a", "/a/b", "/a.b"])
    (page,) = await excluded.reading(ask)(rq.Admin(rq.HISTORY, {"recursive": True}))
    assert list(page["states"]) == ["/a-b", "/ab"]
    assert excluded.unmatched() == ["/a.b"]
