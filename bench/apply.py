"""Measure the CPU time to apply one write, without network, log or clients.

    python -m bench.apply                              100-byte sets on 1,000 znodes
    python -m bench.apply --what create --batch 200    creates, 200 per batch
    python -m bench.apply --what multi                 multis of ten sets
    python -m bench.apply --what long --keys 20000     long multis and the end of a session

Equal digests show that two builds produced the same tree.
"""

from __future__ import annotations

import argparse
import gc
import random
import resource
import tempfile
import time
from pathlib import Path
from typing import Final

from coord.app.collector import THRESHOLDS
from coord.model import commands, requests
from coord.model.acl import OPEN
from coord.model.features import LIMITS_LEVEL
from coord.model.limits import MIB
from coord.model.znode import CreateMode
from coord.raft.types import EntryKind, Index, LogSlice, Term
from coord.store.apply.state_machine import StateMachine
from coord.store.engine.lmdb_kv import create_environment, open_environment
from coord.store.tables.write_behind import WriteBehind

SESSIONS: Final = 16
STAMP: Final = commands.STAMP.pack(1, 1)
DATA: Final = b"x" * 100


class Bench:
    """A tree, sessions that write in turn, and the log they make."""

    def __init__(self, directory: Path) -> None:
        create_environment(directory, map_bytes=4_096 * MIB)
        engine = open_environment(directory, sync=False, map_bytes=4_096 * MIB)
        self.machine = StateMachine(WriteBehind(engine))
        opened = [
            commands.open_session(10_000, bytes(32), "127.0.0.1:1", "bench")
            for _ in range(SESSIONS)
        ]
        slice_ = LogSlice(Index(1), Term(1), EntryKind.NORMAL, [STAMP + one for one in opened])
        self.seqs = {applied.session: 0 for applied in self.machine.apply([slice_]).results}
        self._turn = 0
        self._drawn = random.Random(1)

    def batch(self, options: argparse.Namespace, number: int) -> list[bytes]:
        """Entries of one batch."""
        if options.what == "set":
            return [self.command(self._set(options.keys)) for _ in range(options.batch)]
        if options.what == "multi":
            sets = [tuple(self._set(options.keys) for _ in range(10)) for _ in range(options.batch)]
            return [self.command(requests.Multi(ten)) for ten in sets]
        paths = [f"/b/c{number}-{position}" for position in range(options.batch)]
        return [self.command(requests.Create(path, DATA, OPEN, 0, 0)) for path in paths]

    def _set(self, keys: int) -> requests.Set:
        return requests.Set(f"/b/k{self._drawn.randrange(keys)}", DATA, -1)

    def command(self, request: requests.Write) -> bytes:
        """The next session's next write, as an entry."""
        session = list(self.seqs)[self._turn % SESSIONS]
        self._turn += 1
        self.seqs[session] += 1
        seq = self.seqs[session]
        return STAMP + commands.encode_write(request, session, 1, seq, seq - 1, None)

    def apply(self, payloads: list[bytes]) -> None:
        """One batch, and the flush that may then be due."""
        first = Index(self.machine.applied_index + 1)
        self.machine.apply([LogSlice(first, Term(1), EntryKind.NORMAL, payloads)])
        if self.machine.must_flush:
            self.machine.flush_tree()


def measure_long(bench: Bench, count: int) -> None:
    """Print the time of commands that change ``count`` flushed znodes, without their flush."""
    gc.set_threshold(*THRESHOLDS)
    machine, paths = bench.machine, [f"/b/k{key}" for key in range(count)]
    bench.apply([STAMP + commands.raise_feature_level(LIMITS_LEVEL)])

    def measure(name: str, payload: bytes) -> int:
        entry = LogSlice(Index(machine.applied_index + 1), Term(1), EntryKind.NORMAL, [payload])
        began_s = time.process_time()
        (result,) = machine.apply([entry]).results
        took_ms = (time.process_time() - began_s) * 1_000
        assert not result.code, result.body[0]
        machine.flush_tree()
        print(f"{name}, {count} znodes: {took_ms:.0f} ms, digest {machine.digest:016x}")
        return result.session

    def multi(name: str, operations: list[requests.Operation]) -> int:
        return measure(f"multi of {name}", bench.command(requests.Multi(tuple(operations))))

    multi("creates", [requests.Create(path, DATA, OPEN, 0, 0) for path in paths])
    multi("sets", [requests.Set(path, DATA, -1) for path in paths])
    multi("deletes", [requests.Delete(path, -1) for path in paths])
    mode = CreateMode.EPHEMERAL
    owner = multi("ephemerals", [requests.Create(path, DATA, OPEN, mode, 0) for path in paths])
    measure("session end", STAMP + commands.expire_session(owner, 1, {}))


def main() -> None:
    """Parse, prepare, measure, print."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--what", choices=("set", "multi", "create", "long"), default="set")
    parser.add_argument("--batch", type=int, default=36)
    parser.add_argument("--batches", type=int, default=500)
    parser.add_argument("--keys", type=int, default=1_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="coord-apply-") as folder:
        bench = Bench(Path(folder) / "tree")
        bench.apply([bench.command(requests.Create("/b", b"", OPEN, 0, 0))])
        if options.what == "long":
            measure_long(bench, options.keys)
            return
        for key in range(options.keys):
            bench.apply([bench.command(requests.Create(f"/b/k{key}", DATA, OPEN, 0, 0))])
        batches = [bench.batch(options, number) for number in range(options.batches)]
        gc.collect()
        gc.freeze()
        gc.set_threshold(*THRESHOLDS)
        before = resource.getrusage(resource.RUSAGE_SELF)
        for payloads in batches:
            bench.apply(payloads)
        after = resource.getrusage(resource.RUSAGE_SELF)
        writes = options.batch * options.batches
        user = (after.ru_utime - before.ru_utime) / writes * 1e6
        system = (after.ru_stime - before.ru_stime) / writes * 1e6
        print(
            f"{options.what}, batches of {options.batch}: {user + system:.2f} us"
            f" (user {user:.2f}, kernel {system:.2f}), digest {bench.machine.digest:016x}"
        )


if __name__ == "__main__":
    main()
