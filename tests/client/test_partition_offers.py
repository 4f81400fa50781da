"""A member offers a partition to the others if its work keeps failing.

The partitions in these tests are called feeds.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import queue
import random
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord.model.acl import CREATE, DELETE, READ, Acl
from coord_client import Client, Partitioner, errors
from coord_client.sync import SyncClient
from tests.support.client.helpers import client_of
from tests.support.client.virtual import fast_in_virtual_time, now_ms

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("for_hours")]
FEEDS = frozenset(f"feed-{number}" for number in range(12))
SOON = {"offer_after_s": 1}


@pytest.fixture(autouse=True)
def _no_tracebacks(monkeypatch):
    """Formatting hundreds of tracebacks for the captured log would take most of the time."""
    monkeypatch.setattr("logging.Formatter.formatException", lambda *_: "")


class Crawlers:
    """Members on one client, whose work fails if the member or the feed is in ``broken``."""

    def __init__(self, client, broken, options):
        self.client, self.broken, self.options = client, set(broken), options
        self.error, self.fails_after_s = OSError("No space left on device"), 0
        self.stops_after_s = 0
        self.members, self.tasks = {}, {}
        self.working, self.overlaps = {}, []
        self.starts = defaultdict(list)
        """For each feed, the member and the time in seconds of each start."""
        self._breaks = defaultdict(asyncio.Event)

    def join(self, identity, feeds=FEEDS, **options):
        async def work(partition):
            feed = partition.name
            if feed in self.working:
                self.overlaps.append(feed)
            self.working[feed] = identity
            self.starts[feed].append((identity, now_ms() / 1_000))
            try:
                while not self.broken & {identity, feed}:
                    await self._breaks[identity].wait()
                await asyncio.sleep(self.fails_after_s)
                raise self.error
            except asyncio.CancelledError:
                if self.stops_after_s:
                    await asyncio.sleep(self.stops_after_s)
                raise
            finally:
                del self.working[feed]

        options = self.options | options
        member = self.members[identity] = Partitioner(self.client, "/p", feeds, identity, **options)
        self.tasks[identity] = asyncio.create_task(member.run_forever(work))

    def fall_sick(self, identity):
        self.broken.add(identity)
        self._breaks.pop(identity, asyncio.Event()).set()

    async def leave(self, identity):
        task = self.tasks.pop(identity)
        assert task.cancel(), task.exception()
        del self.members[identity]
        await asyncio.wait([task])

    def feeds_of(self, *identities):
        return {feed for feed, identity in self.working.items() if identity in identities}


@contextlib.asynccontextmanager
async def crawlers(cluster, *identities, broken=(), options=SOON):
    """Yield a group of members. On exit, assert that no feed ran twice at once and no member has
    ended.
    """
    async with client_of(cluster, timeout_ms=60_000) as client:
        group = Crawlers(client, broken, options)
        for identity in identities:
            group.join(identity)
        try:
            yield group
        finally:
            for identity in list(group.tasks):
                await group.leave(identity)
        assert not group.overlaps


@pytest.mark.parametrize("healthy", ["a", "abc"])
@fast_in_virtual_time
async def test_healthy_members_take_over_the_feeds_of_a_failing_member(cluster, caplog, healthy):
    """Otherwise the failing member would retry its share forever, and those feeds would never be
    crawled.
    """
    async with crawlers(cluster, "sick", *healthy) as group:
        await asyncio.sleep(2)
        undisturbed = {feed: list(group.starts[feed]) for feed in group.feeds_of(*healthy)}
        group.fall_sick("sick")
        await asyncio.sleep(10)
        assert group.feeds_of(*healthy) == FEEDS
        await asyncio.sleep(300)
        assert group.feeds_of(*healthy) == FEEDS
        assert {feed: group.starts[feed] for feed in undisturbed} == undisturbed
    assert "offering it to the other members" in caplog.text


@fast_in_virtual_time
async def test_no_feed_moves_if_the_work_of_all_members_fails_for_four_minutes(cluster):
    """If feeds moved, each new owner would restart its backoff, and healthy runs would be cancelled
    when the offers ended.
    """
    async with crawlers(cluster, *"abc", options={}) as group:
        await asyncio.sleep(2)
        owners = dict(group.working)
        for _ in range(2):  # The second outage does not add to the first.
            group.starts.clear()
            for identity in "abc":
                group.fall_sick(identity)
            await asyncio.sleep(240)
            group.broken.clear()
            await asyncio.sleep(35)
            resumed = {feed: list(starts) for feed, starts in group.starts.items()}
            await asyncio.sleep(310)
            assert (group.working, group.starts) == (owners, resumed)
            for feed, starts in resumed.items():
                assert {identity for identity, _ in starts} == {owners[feed]}
                assert len(starts) < 25


@pytest.mark.parametrize(("options", "moves"), [({}, True), ({"offer_after_s": None}, False)])
@fast_in_virtual_time
async def test_feeds_are_offered_after_five_minutes_unless_disabled(cluster, options, moves):
    async with crawlers(cluster, "sick", "a", "b", options=options) as group:
        await asyncio.sleep(2)
        share = group.feeds_of("sick")
        group.fall_sick("sick")
        await asyncio.sleep(295)
        assert group.feeds_of("a", "b") == FEEDS - share
        await asyncio.sleep(45)
        assert group.feeds_of("a", "b") == (FEEDS if moves else FEEDS - share)
        assert (sick := group.members["sick"]).failing == share
    assert not sick.failing


@fast_in_virtual_time
async def test_old_failures_do_not_count_when_a_member_gets_a_feed_back(cluster):
    async with crawlers(cluster, "sick", broken=["sick"], options={}) as group:
        await asyncio.sleep(10)
        group.join("a")
        await asyncio.sleep(70)
        moved = group.feeds_of("a")
        assert group.members["sick"].failing == FEEDS - moved
        await asyncio.sleep(300)
        group.members["a"].set_partitions([])
        await asyncio.sleep(5)
        group.join("b", moved)
        await asyncio.sleep(5)
        returned = moved - group.feeds_of("b")
        await asyncio.sleep(100)
        assert returned
        assert not returned & group.feeds_of("b")


@fast_in_virtual_time
async def test_a_feed_that_is_handed_back_slowly_is_offered_again_at_once(cluster):
    """If the wait erased the failures, the sick member would keep the feed for five minutes."""
    async with crawlers(cluster, "sick", "a", options={}) as group:
        await asyncio.sleep(2)
        feed = min(group.feeds_of("sick"))
        group.stops_after_s = 70
        group.fall_sick("sick")
        await asyncio.sleep(560)
        group.stops_after_s = 0
        assert [identity for identity, _ in group.starts[feed][-3:]] == ["a", "sick", "a"]


@fast_in_virtual_time
async def test_an_error_every_few_minutes_moves_no_feed(cluster):
    """Each such error is a failure of its own, so the feed is healthy in between."""
    async with crawlers(cluster, *"abc", options={}) as group:
        await asyncio.sleep(2)
        owners = dict(group.working)
        for _ in range(4):
            for identity in "abc":
                group.fall_sick(identity)
            await asyncio.sleep(0.1)
            group.broken.clear()
            await asyncio.sleep(35)
            assert group.working == owners
            assert not any(member.failing for member in group.members.values())
            await asyncio.sleep(205)


@fast_in_virtual_time
async def test_connection_error_between_two_distant_failures_does_not_cause_an_offer(cluster):
    """If each restart kept the first failure on record, the two would count as one long period of
    failure.
    """
    async with crawlers(cluster, options={"offer_after_s": 60}) as group:
        for identity in "ab":
            group.join(identity, ["feed"])
        await asyncio.sleep(2)
        owner = group.working["feed"]
        for group.error in (OSError(), errors.ConnectionLostError("no leader"), OSError()):
            group.fall_sick(owner)
            await asyncio.sleep(0.1)
            group.broken.clear()
            await asyncio.sleep(40)
            assert group.working == {"feed": owner}


@pytest.mark.parametrize("error", [OSError(), errors.OverloadedError("busy")])
@fast_in_virtual_time
async def test_failing_property_lists_a_feed_until_it_recovers_or_is_removed(cluster, error):
    async with crawlers(cluster, "a", broken=["feed-0", "feed-1"], options={}) as group:
        group.error, member = error, group.members["a"]
        for _ in range(50):
            await asyncio.sleep(2)
            assert member.failing == {"feed-0", "feed-1"}
        member.set_partitions(FEEDS - {"feed-0"})
        assert member.failing == {"feed-1"}
        group.broken.clear()
        await asyncio.sleep(61)
        assert not member.failing


@pytest.mark.parametrize("value", [-1, float("nan"), "300", False])
@fast_in_virtual_time
async def test_an_invalid_offer_after_s_is_refused(cluster, value):
    with pytest.raises(errors.BadArgumentsError, match="offer_after_s must be a number"):
        Partitioner(client_of(cluster), "/p", FEEDS, "a", offer_after_s=value)


@fast_in_virtual_time
async def test_offers_last_longer_each_time_and_a_recovered_member_regains_its_share(cluster):
    async with crawlers(cluster, "sick", "a", broken=["sick"]) as group:
        await asyncio.sleep(600)
        starts = max(group.starts.values(), key=len)
        tries = [time for identity, time in starts if identity == "sick"][-4:]
        gaps = [later - earlier for earlier, later in itertools.pairwise(tries)]
        assert 30 < gaps[0] < gaps[1] / 1.5 < gaps[2] / 1.5**2
        group.broken.clear()
        await asyncio.sleep(600)
        assert len(group.feeds_of("sick")) == len(group.feeds_of("a")) == 6


@pytest.mark.parametrize("identities", ["ab", "abc", "abcde"])
@fast_in_virtual_time
async def test_feed_that_fails_on_every_member_does_not_restart_other_feeds(cluster, identities):
    async with crawlers(cluster, *identities, broken=["feed-0", "feed-4"]) as group:
        await asyncio.sleep(0.2)
        healthy = {feed: list(group.starts[feed]) for feed in FEEDS - group.broken}
        await asyncio.sleep(500)
        assert {feed: group.starts[feed] for feed in group.working} == healthy
        assert {identity for identity, _ in group.starts["feed-0"]} == set(identities)
        assert len(group.starts["feed-0"]) < 100
        group.broken.clear()
        await asyncio.sleep(35)
        assert group.working.keys() == FEEDS


@pytest.mark.parametrize("other", [None, [], ["other"]])
@fast_in_virtual_time
async def test_failing_feed_is_retried_locally_until_another_member_lists_it(cluster, other):
    async with crawlers(cluster, broken=["sick"]) as group:
        group.join("sick", ["feed"])
        if other is not None:
            group.join("other", other)
        await asyncio.sleep(200)
        times = [time for _, time in group.starts["feed"]] + [now_ms() / 1_000]
        assert max(later - earlier for earlier, later in itertools.pairwise(times)) < 31
        group.join("a", ["feed"])
        await asyncio.sleep(35)
        assert group.feeds_of("a") == {"feed"}


@fast_in_virtual_time
async def test_all_feeds_resume_soon_after_all_members_recover(cluster):
    async with crawlers(cluster, *"abc", broken="abc") as group:
        await asyncio.sleep(150)
        group.broken.clear()
        await asyncio.sleep(35)
        assert group.working.keys() == FEEDS


@pytest.mark.parametrize("change", ["leaves", "drops its list"])
@fast_in_virtual_time
async def test_offer_ends_when_no_other_member_can_accept_it(cluster, change):
    async with crawlers(cluster, "sick", "a", broken=["sick"]) as group:
        await asyncio.sleep(10)
        assert group.feeds_of("a") == FEEDS
        group.broken.clear()
        if change == "leaves":
            await group.leave("a")
        else:
            group.members["a"].set_partitions([])
        await asyncio.sleep(4)
        assert group.feeds_of("sick") == FEEDS


@fast_in_virtual_time
async def test_partition_list_changes_take_effect_during_an_offer(cluster):
    async with crawlers(cluster, "sick", "a", broken=["sick"]) as group:
        await asyncio.sleep(10)
        for feeds in (FEEDS | {"new", "newer"}, {"feed-1", "feed-2", "new"}):
            for member in group.members.values():
                member.set_partitions(feeds)
            await asyncio.sleep(10)
            assert group.feeds_of("a") == feeds
        await asyncio.sleep(60)  # The end of an offer does not bring a removed feed back.
        assert group.working.keys() == feeds


@fast_in_virtual_time
async def test_feeds_are_rebalanced_after_a_member_permanently_shortens_its_list(cluster):
    async with crawlers(cluster, "a", "b") as group:
        await asyncio.sleep(2)
        group.members["b"].set_partitions(group.feeds_of("a"))
        await asyncio.sleep(600)
        assert group.feeds_of("b")
        assert group.working.keys() == FEEDS


@fast_in_virtual_time
async def test_recovered_member_takes_over_all_feeds_from_a_member_that_still_fails(cluster):
    async with crawlers(cluster, "sick", "a", broken=["sick", "a"]) as group:
        await asyncio.sleep(1_000)
        group.broken.remove("a")
        await asyncio.sleep(600)
        assert group.feeds_of("a") == FEEDS


@fast_in_virtual_time
async def test_offer_survives_a_session_expiry(cluster):
    async with crawlers(cluster, "sick", "a", broken=["sick"]) as group:
        await asyncio.sleep(10)
        cluster.expire(group.client.session_id)
        await asyncio.sleep(20)
        assert group.feeds_of("a") == FEEDS


@pytest.mark.parametrize(
    ("error", "after_s", "moves"),
    [(OSError(), 25, True), (OSError(), 35, False), (errors.OverloadedError("busy"), 0, False)],
    ids=["slow failures", "rare failures", "outage"],
)
@fast_in_virtual_time
async def test_only_repeated_work_failures_cause_an_offer(cluster, error, after_s, moves):
    async with crawlers(cluster, broken=["feed"], options={"offer_after_s": 60}) as group:
        group.error, group.fails_after_s = error, after_s
        for identity in "ab":
            group.join(identity, ["feed"])
        await asyncio.sleep(1)
        group.starts.clear()
        await asyncio.sleep(3 * after_s + 100)
        assert len(group.starts["feed"]) >= 3
        assert (len({identity for identity, _ in group.starts["feed"]}) > 1) == moves


@fast_in_virtual_time
async def test_member_without_write_permission_keeps_retrying_instead_of_offering(cluster, caplog):
    """A program with a fixed list needs no WRITE permission."""
    acl = [Acl(READ | CREATE | DELETE, "world", "anyone")]
    async with crawlers(cluster, broken=["sick"]) as group:
        for identity in ("sick", "a"):
            group.join(identity, acl=acl)
        await asyncio.sleep(20)
        group.broken.clear()
        cluster.expire(group.client.session_id)
        await asyncio.sleep(35)
        assert len(group.feeds_of("sick")) == len(group.feeds_of("a")) == 6
    assert caplog.text.count("cannot offer partitions") == 1


@pytest.mark.parametrize("seed", range(3))
@fast_in_virtual_time
async def test_every_feed_runs_after_random_changes(cluster, seed):
    dice, numbers, lists = random.Random(seed), itertools.count(), {}
    async with crawlers(cluster) as group:
        for _ in range(4):
            for step in dice.choices(["join", "leave", "list", "sick", "sick"], k=10):
                if step == "join" or len(lists) < 2:
                    lists[identity := f"m{next(numbers)}"] = FEEDS
                    group.join(identity)
                elif step == "leave":
                    del lists[identity := dice.choice(list(lists))]
                    await group.leave(identity)
                elif step == "list":
                    identity = dice.choice(list(lists))
                    lists[identity] = dice.sample(sorted(FEEDS), dice.choice([0, 6, 12]))
                    group.members[identity].set_partitions(lists[identity])
                else:
                    group.fall_sick(dice.choice(list(lists)))
                await asyncio.sleep(dice.choice([0.01, 0.5, 2, 30]))
            group.broken.clear()
            await asyncio.sleep(35)
            assert group.working.keys() == set().union(*lists.values())
            assert all(feed in lists[identity] for feed, identity in group.working.items())


def test_a_blocking_member_offers_its_feeds(cluster):
    started = queue.Queue()

    def crawl(partition):
        started.put(partition.name)
        partition.wait_lost()

    with (
        ThreadPoolExecutor() as threads,
        SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial)) as client,
    ):
        sick, healthy = (client.partitioner("/p", FEEDS, name, **SOON) for name in ("sick", "a"))
        running = [
            threads.submit(sick.run_forever, lambda _: 1 / 0),
            threads.submit(healthy.run_forever, crawl),
        ]
        crawled = set()
        while crawled != FEEDS:
            crawled.add(started.get(timeout=30))
        assert sick.failing
        assert not healthy.failing
    assert [each.result() for each in running] == [None, None]
