"""How the scheduler shares the iterations of the event loop between jobs."""

from __future__ import annotations

import pytest

from coord.node.scheduler import END_SLICE, JobQueue, Priority, Scheduler, named, one_step
from tests.support.node import zookeeper as zk
from tests.support.node.single import Hands, Single, create
from tests.support.node.stepping import ONE_STEP, fill, iterate

SLICE_MS = 10
"""A step that takes this long uses up any slice, and is not yet slow."""


class Loop:
    """A scheduler whose jobs record their steps."""

    def __init__(self):
        self.hands = Hands()
        self.scheduler = Scheduler(self.hands, self.hands.stopwatch)
        self.ran = []

    def job(self, name, steps=1_000, step_ms=SLICE_MS, pause=None):
        """Return a job that yields ``pause`` between its steps."""
        for number in range(steps):
            if number:
                yield pause
            self.ran.append(name)
            self.hands.take_ms(step_ms)

    def add(self, name, priority=Priority.BACKGROUND, **options):
        """Queue a job."""
        self.scheduler.add(self.job(name, **options), named(name), priority)

    def iterations(self, count):
        """Run the loop, and return the names of the steps of each iteration."""
        found = []
        for _ in range(count):
            self.ran.clear()
            for _ in range(len(self.hands.soon)):
                self.hands.soon.popleft()()
            found.append("".join(self.ran))
        return found


@pytest.fixture
def loop():
    """A scheduler without jobs."""
    return Loop()


def test_each_priority_gets_a_slice_in_every_iteration(loop):
    """CONTROL jobs, such as heartbeats, run first regardless of the order of arrival."""
    loop.add("a", Priority.APPLY)
    loop.add("b", Priority.BACKGROUND)
    loop.add("f", Priority.FOREGROUND, steps=1)
    loop.add("c", Priority.CONTROL)

    assert loop.iterations(3) == ["cfba", "cba", "cba"]


def test_jobs_of_one_priority_take_turns(loop):
    """The loop is idle once they have ended."""
    for name, steps in ("a", 3), ("b", 1), ("c", 2):
        loop.add(name, steps=steps)
    assert loop.scheduler.waiting() == 3

    assert loop.iterations(6) == list("abcaca")
    assert (loop.scheduler.waiting(), len(loop.hands.soon)) == (0, 0)


def test_quick_steps_share_a_slice(loop):
    """A slice is limited by time, not by the number of steps or jobs."""
    for name in "ab":
        loop.add(name, steps=100, step_ms=0)
    loop.add("c", Priority.APPLY, step_ms=1)

    (ran,) = loop.iterations(1)

    assert ran.rstrip("c") == "a" * 100 + "b" * 100
    assert 1 < ran.count("c") <= SLICE_MS


def test_a_foreground_job_moves_to_the_background_after_one_step(loop):
    """A short request therefore waits neither for long jobs nor for a pipeline ahead of it."""
    loop.add("x")
    loop.add("y")
    loop.add("p", Priority.FOREGROUND, steps=3, step_ms=0)
    loop.add("s", Priority.FOREGROUND, steps=1, step_ms=0)

    assert loop.iterations(3) == ["psx", "y", "ppx"]


def test_a_job_can_end_its_slice_early(loop):
    """The other priorities keep their slices."""
    loop.add("a", steps=2, step_ms=0, pause=END_SLICE)
    loop.add("b", steps=1, step_ms=0)
    loop.add("c", Priority.APPLY, steps=1)

    assert loop.iterations(2) == ["ac", "ba"]


def test_a_sleeping_job_leaves_the_loop_idle(loop):
    """Other jobs get the rest of its slice, and it keeps its priority."""
    loop.add("a", Priority.CONTROL, steps=2, step_ms=0, pause=50)
    loop.add("b", Priority.CONTROL, steps=1, step_ms=0)

    assert loop.iterations(1) == ["ab"]
    assert not loop.hands.soon
    ((due_ms, _, wake, _),) = loop.hands.later
    assert due_ms == loop.hands.now_ms + 50

    loop.add("x")
    wake()
    assert loop.iterations(1) == ["ax"]


def test_has_time_is_true_for_one_slice_per_iteration(loop):
    """Time that passes between two iterations does not count."""
    for _ in range(2):
        assert loop.scheduler.has_time()
        assert loop.scheduler.has_time()
        loop.hands.take_ms(SLICE_MS)
        assert not loop.scheduler.has_time()
        loop.iterations(1)
        loop.hands.take_ms(1_000)


def test_run_takes_steps_while_there_is_time_and_queues_the_rest(loop):
    loop.scheduler.run(loop.job("a", steps=3, step_ms=0), dict)
    loop.scheduler.run(loop.job("b", steps=2), dict)
    loop.scheduler.run(one_step(lambda: loop.ran.append("c")), dict)

    assert "".join(loop.ran) == "aaab"
    assert loop.iterations(2) == ["b", "c"]


def test_start_runs_a_job_for_a_slice_even_if_the_request_slice_is_used_up(loop):
    loop.scheduler.run(loop.job("r", steps=1), dict)

    loop.scheduler.start(loop.job("a", steps=3, step_ms=0), dict, Priority.APPLY)
    assert not loop.scheduler.has_time()
    loop.scheduler.start(loop.job("b", steps=2), dict, Priority.APPLY)

    assert "".join(loop.ran) == "raaab"
    assert loop.iterations(2) == ["b", ""]


def test_run_alone_suspends_all_jobs_except_control_jobs(loop):
    """Requests are not served on arrival either. Everything resumes when the job ends."""
    loop.add("b")
    loop.add("f", Priority.FOREGROUND, steps=1)
    loop.scheduler.run_alone(loop.job("X", steps=3), dict)
    loop.add("c", Priority.CONTROL, steps=1)
    loop.scheduler.start(loop.job("a"), dict, Priority.APPLY)
    loop.scheduler.start(loop.job("p", steps=1), dict, Priority.CONTROL)

    assert loop.ran == ["p"]
    assert loop.iterations(3) == ["X", "c", "X"]
    assert not loop.scheduler.has_time()
    assert loop.iterations(1) == ["Xfba"]
    assert loop.scheduler.has_time()


def test_a_job_that_calls_run_alone_is_suspended_at_its_next_yield(loop):
    """Apply must not begin the next batch, although its slice has time left."""

    def apply():
        loop.scheduler.run_alone(loop.job("X", steps=2), dict)
        yield
        loop.ran.append("a")

    loop.scheduler.add(apply(), dict, Priority.APPLY)

    assert loop.iterations(3) == ["", "X", "Xa"]


def test_a_job_that_raises_does_not_stop_the_others(loop):
    """The error reaches the event loop."""
    loop.scheduler.add(one_step(lambda: 1 // 0), dict)
    loop.add("a", steps=2)

    with pytest.raises(ZeroDivisionError):
        loop.iterations(1)

    assert loop.iterations(2) == ["a", "a"]


def test_a_job_queue_runs_its_jobs_in_order_and_is_scheduled_as_one_job(loop):
    queue = JobQueue(loop.scheduler)
    for name in "abc":
        queue.add(loop.job(name, steps=2), dict)
    loop.add("x", steps=6)

    assert "".join(loop.iterations(13)) == "axaxbxbxcxcx"
    assert loop.scheduler.waiting() == 0
    queue.add(loop.job("d", steps=1), dict)
    assert loop.iterations(1) == ["d"]


def test_a_job_may_add_to_its_own_queue(loop):
    """The new job runs once, after the one that added it."""
    queue = JobQueue(loop.scheduler)

    def first():
        queue.add(loop.job("b", steps=2), dict)
        yield from loop.job("a", steps=2)

    queue.add(first(), dict)

    assert "".join(loop.iterations(6)) == "aabb"


def test_slow_slices_are_counted_and_logged_at_a_limited_rate(loop, caplog):
    """The warning names the job that was slow, also in a job queue."""
    queue = JobQueue(loop.scheduler)
    for name, step_ms in ("a", SLICE_MS), ("b", 300), ("c", 300), ("d", 5_000):
        queue.add(loop.job(name, steps=1, step_ms=step_ms), named(name))

    loop.iterations(5)

    logged = [(it.message, it.request, it.duration_ms) for it in caplog.records]
    assert logged == [("slow time slice", "b", 300), ("slow time slice", "d", 5_000)]
    assert loop.scheduler.slow_slices == 3


def test_hundreds_of_long_reads_do_not_starve_apply():
    single = Single()
    writer, readers = single.client(), [zk.zoo(single) for _ in range(200)]
    fill(writer, 600)
    single.hands.step_ms = ONE_STEP

    def iterations_for(write):
        (xid,) = writer.send(write)
        return next(n for n in range(1_000) if not iterate(single) or writer.reply(xid))

    alone = iterations_for(create("/a"))
    single.run()
    for peer in readers:
        peer.send(zk.count("/d"))

    assert iterations_for(create("/b")) <= alone + 1
    assert single.node.reader.stat("/b")
    assert single.node.scheduler.waiting() > 100
