"""The share of stale reads on made-up clients, and the plan of the cases about reads."""

from __future__ import annotations

import itertools
from types import SimpleNamespace

import pytest

from bench import run, stale_reads
from bench.cases import GROUPS, PUBLISHED_SYSTEMS, READ_PATTERNS
from bench.plan import KINDS, Scale, plan


class Znode:
    """Stands in for both clients. Each read misses as many writes as the next of ``lags``."""

    def __init__(self, lags):
        self.version, self.lags = 0, itertools.cycle(lags)

    def set(self, _path, _value):
        self.version += 1
        return SimpleNamespace(version=self.version)

    def get(self, _path):
        return b"", SimpleNamespace(version=self.version - next(self.lags))


@pytest.mark.parametrize("pattern", READ_PATTERNS, ids=lambda it: it.figure)
@pytest.mark.parametrize(("lags", "percent"), [([0], 0), ([0, 1, 0, 0], 25), ([1, 3], 100)])
def test_a_read_is_stale_unless_it_sees_the_last_write(pattern, lags, percent):
    znode = Znode(lags)

    assert stale_reads.stale_percent(znode, znode, pattern, 4) == percent
    assert znode.version == 4 * pattern.writes


def reads_block():
    (block,) = plan(Scale(), list(PUBLISHED_SYSTEMS), list(GROUPS["reads"]))
    return block


def test_only_linearizable_cases_set_linearizable_reads_and_trials_use_the_right_build(tmp_path):
    trials = [it for it in reads_block() if it.round == 0 and it.system != "zookeeper"]

    assert len(trials) == 2 * len(GROUPS["reads"])
    for trial in trials:
        system, kind = trial.cluster
        servers = kind(tmp_path, 0)
        has_setting = "zookeeper.linearizable_reads=true" in servers.command(0)
        assert has_setting == ("linearizable" in trial.case)
        assert servers.environment() == KINDS[system](tmp_path, 0).environment()


def test_every_cluster_starts_with_the_warm_up_that_creates_its_keys():
    first_cases = {trial.cluster: trial.case for trial in reversed(reads_block())}

    assert list(first_cases.values()) == ["mixed-64x1"] * 5


def test_the_reads_are_measured_by_default():
    assert set(GROUPS["reads"]) <= set(run.cases_of(None))
