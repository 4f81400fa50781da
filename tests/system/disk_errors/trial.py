"""One run of a scenario: its servers, its acknowledged writes, and the checks after its fault."""

from __future__ import annotations

import json
import random
import re
import shutil
from contextlib import contextmanager, suppress
from pathlib import Path

from coord.store.datadir.origin import claim
from tests.support.cluster.processes import initial_members
from tests.support.polling import HANG_AFTER_S, wait_until
from tests.support.zookeeper import jute
from tests.support.zookeeper.wire import Disconnected, Wire
from tests.system.disk_errors import forked

DATA = "/data-of-"
"""The paths of the data directories contain this, followed by the server's id."""
STORAGE = 74
NO_NODE, NODE_EXISTS = -101, -110
SETTINGS = ("storage.reserve_bytes=1MiB", "storage.log_entries_kept=0")
PROMPT_ELECTION = (
    "raft.heartbeat_ms=20",
    "raft.election_timeout_ms_min=100",
    "raft.election_timeout_ms_max=140",
)
"""A single server starts sooner with these settings. It has no peer that could miss them."""


class Trial:
    """Servers that are restarted after a storage error, as a supervisor would restart them.

    ``nodes`` supply the addresses and directories. Methods raise AssertionError for a finding.
    """

    def __init__(self, nodes, switch, mode, depth, environment, bug=None):
        self.nodes = {node.id: node for node in nodes}
        self.directory = nodes[0].directory.parent
        self.settings = []
        self.exits = 0
        self._switch, self._mode, self._depth = switch, mode, depth
        self._environment, self._bug = {**switch.environment, **environment}, bug
        self._log_file = self.directory / "output"
        self._processes = {}
        self._sizes = {}
        """The size of each acknowledged znode's value."""
        self._boots = 0

    # --- files ----------------------------------------------------------------------------------

    def save(self, template):
        (self.directory / "sizes").write_text(json.dumps(self._sizes))
        shutil.copytree(self.directory, template, ignore=shutil.ignore_patterns("output", "fault"))

    def load(self, template):
        shutil.copytree(template, self.directory, dirs_exist_ok=True)
        self._sizes = json.loads((template / "sizes").read_text())
        for node in self.nodes.values():
            claim(node.directory)

    def output(self):
        """Everything that the servers and commands have printed."""
        return self._log_file.read_text(errors="replace") if self._log_file.exists() else ""

    @contextmanager
    def fault(self, server=1, files=""):
        """Within the block, fail the first call on these files whose site has not failed before."""
        self._switch.on(self._mode, f"{DATA}{server}{files}", self._depth)
        yield
        self._switch.off()

    # --- processes ------------------------------------------------------------------------------

    def _fork(self, *words):
        boot_id = f"boot {self._boots}"
        return forked.start(words, self._log_file, self._environment, boot_id, self._bug)

    def start(self, *servers):
        election = PROMPT_ELECTION if len(self.nodes) == 1 else ()
        local = "local.trust_loopback=true", "local.socket="  # ``save`` cannot copy a socket.
        settings = [f"--set={it}" for it in (*SETTINGS, *local, *election, *self.settings)]
        for server in servers or [1]:
            words = self.nodes[server].command(initial_members(self.nodes.values()), *settings)
            self._processes[server] = self._fork(*words[words.index("serve") :])

    def stop(self, server=1):
        process = self._processes[server]
        process.terminate()
        process.join(HANG_AFTER_S)
        assert process.exitcode in (0, STORAGE), f"the status after SIGTERM is {process.exitcode}"
        del self._processes[server]

    def kill(self):
        while self._processes:
            _, process = self._processes.popitem()
            process.kill()
            process.join()

    def reboot(self):
        """Kill the servers and change the boot id, so that they have to rebuild their trees."""
        self.kill()
        self._boots += 1

    def wait(self, condition, what):
        """Return the first true result of ``condition``, and restart a server that exits."""

        def supervised():
            for server, process in self._processes.items():
                if (code := process.exitcode) is not None:
                    self.exits += 1
                    assert code == STORAGE, f"server {server} exited with status {code}"
                    assert self.exits == 1, f"server {server} exited again without a fault"
                    self.start(server)
            return condition()

        return wait_until(supervised, what, within_s=HANG_AFTER_S, every_s=0.005)

    def wait_check(self, module):
        """Wait until server 1 is running this module in a child process."""

        def is_running():
            pid = self._processes[1].pid
            with suppress(FileNotFoundError, ProcessLookupError):
                children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
                return any(module in Path(f"/proc/{it}/cmdline").read_text() for it in children)

        self.wait(is_running, module)

    def attempt(self, *words):
        """Run a command, and return whether it succeeded."""
        process = self._fork(*words)
        try:
            self.wait(lambda: not process.is_alive(), f"the end of coord {words[0]}")
        finally:
            process.kill()
        return process.exitcode == 0

    def run(self, *words):
        """Run a command against server 1 until it succeeds."""
        words = (*words, "--hosts", self.nodes[1].client, "--timeout", int(HANG_AFTER_S))
        self.wait(lambda: self.attempt(*words), f"coord {words[0]} to succeed")

    # --- requests -------------------------------------------------------------------------------

    def _call(self, server, requests, codes):
        """Repeat the requests until each ends with one of ``codes``, and return the replies."""

        def attempt():
            try:
                with Wire(self.nodes[server].address) as wire:
                    replies = [wire.call(*request) for request in requests]
            except (OSError, Disconnected):
                return None
            return all(it.err in codes for it in replies) and replies

        return self.wait(attempt, f"server {server} to answer")

    def write(self, *sizes):
        """Create one znode of each size through server 1, by default a small one."""
        for size in sizes or [100]:
            path = f"/{len(self._sizes)}"
            data = _value(path, size).decode("latin-1")
            create = {"path": path, "data": data, "acl": jute.OPEN, "flags": 0}
            self._call(1, [("create", create)], (0, NODE_EXISTS))
            self._sizes[path] = size

    def read_back(self, when):
        """Check that every running server has every acknowledged write."""
        requests = [("sync", {"path": "/"}), *(("getData", {"path": it}) for it in self._sizes)]
        for server in self._processes:
            _, *replies = self._call(server, requests, (0, NO_NODE))
            for (path, size), reply in zip(self._sizes.items(), replies, strict=True):
                is_intact = not reply.err and reply.body[0] == _value(path, size)
                assert is_intact, f"server {server} has lost {path} {when}"

    def check(self):
        """Check that writes continue, and that all of them survive a restart and a reboot."""
        servers, self.settings = list(self._processes), []
        self.write()
        self.read_back("after the fault")
        for end, when in ((self.kill, "after a restart"), (self.reboot, "after a reboot")):
            end()
            self.start(*servers)
            self.read_back(when)
        wrong = re.search(r".*(?<!nothing is )(damaged|corrupt).*", self.output())
        assert not wrong, f"the error was reported as damage: {wrong[0]}"


def _value(path, size):
    return random.Random(path).randbytes(size)
