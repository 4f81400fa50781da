"""A drill on the compose cluster: `make compose-test`.

Starts the cluster of docker-compose.yml from empty volumes. It then runs an election, kills
containers, disconnects one, deletes a volume and restarts everything. After each step it checks
every acknowledged write. The first failure is printed, and the exit code is 1.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import sys
import tempfile
from collections.abc import Callable

from coord.model.errors import CoordError
from coord_client import Client, connect
from tests.compose.project import NODES, ROOT, Overdue, Project, readme_commands
from tests.support.snippets import section, typed

WRITES = 50
"""The number of writes after each step."""


class Drill:
    """The drill's steps, which share a project and a count of acknowledged writes."""

    def __init__(self, project: Project) -> None:
        self.project = project
        self.acknowledged = 0

    async def write(self) -> None:
        """Create WRITES more znodes through any available server."""
        async with connect(self.project.hosts) as client:
            if not self.acknowledged:
                await client.create("/drill", b"")
            for _ in range(WRITES):
                await self._one(client)
                self.acknowledged += 1

    async def _one(self, client: Client) -> None:
        path = f"/drill/{self.acknowledged:06d}"
        while True:
            with contextlib.suppress(CoordError):
                if await client.exists(path) is None:
                    await client.create(path, str(self.acknowledged).encode())
                return
            await asyncio.sleep(0.05)

    async def verify(self) -> None:
        """Check that exactly the acknowledged znodes exist."""
        async with connect(self.project.hosts) as client:
            found = sorted(await client.children("/drill"))
        wanted = [f"{number:06d}" for number in range(self.acknowledged)]
        assert found == wanted, f"{len(wanted)} writes acknowledged, {len(found)} found"

    async def start(self) -> None:
        """Run the README's commands without pauses, and check that the cluster is healthy."""
        said = self.project.shell(*readme_commands())
        assert said.splitlines()[-1].startswith("healthy"), said

    async def back_up(self) -> None:
        """Take a backup with the manual's command, and check that loopback gives no such right."""
        manual = section(ROOT / "docs/operations/deploy.md", "Docker Compose")
        (line,) = (it for it in typed(manual) if "coord backup" in it)
        with tempfile.TemporaryDirectory() as place:
            file = f"{place}/coord.snapshot"
            self.project.shell(line.replace("coord.snapshot", file), f"coord verify {file}")
        refused = "! docker compose exec -T node1 coord backup - --hosts 127.0.0.1 2>&1"
        assert "--hosts unix:" in self.project.shell(refused)

    async def stop_each(self) -> None:
        """Stop each container in turn, and check that commands work with the README's variables."""
        project = self.project
        exports = [line for line in readme_commands() if line.startswith("export ")]
        for node in NODES:
            project.compose("stop", f"node{node}")
            commands = f"coord create /without-{node}", "coord member list", "coord status"
            said = project.shell(*exports, *commands)
            assert "healthy" not in said, said
            project.compose("start", f"node{node}")
            await project.wait_ready()

    async def elect(self) -> None:
        """Check that HAProxy finds the leading worker, and its successor after it is killed."""
        project = self.project
        project.compose("--profile", "demo", "build", "gateway")
        project.compose("--profile", "demo", "up", "--detach", "--no-build")
        first = await project.worker_that_leads()
        project.docker("kill", project.container(first))
        await project.worker_that_leads(after=first)
        demo = ["haproxy", "gateway", *(f"worker{number}" for number in (1, 2, 3))]
        project.compose("--profile", "demo", "rm", "--stop", "--force", *demo)

    async def kill_leader(self) -> None:
        """Kill the leader, write through its successor, and restart the killed node."""
        project = self.project
        leader = project.leader()
        project.docker("kill", project.container(f"node{leader}"))
        await project.wait("another node leads", lambda: project.leader() not in {0, leader})
        await self.write()
        project.docker("start", project.container(f"node{leader}"))
        await project.wait_ready()

    async def kill_all(self) -> None:
        """Kill all nodes at once, and restart them."""
        project = self.project
        containers = [project.container(f"node{node}") for node in NODES]
        project.docker("kill", *containers)
        project.docker("start", *containers)
        await project.wait_ready()

    async def cut_off(self) -> None:
        """Disconnect a follower, write without it, and check that it is ready after
        reconnecting."""
        project = self.project
        victim = next(node for node in NODES if node != project.leader())
        network = f"{project.name}_cluster"
        container = project.container(f"node{victim}")
        project.docker("network", "disconnect", network, container)
        await self._write_elsewhere(victim)
        project.docker("network", "connect", "--alias", f"node{victim}", network, container)
        await project.wait_ready()

    async def _write_elsewhere(self, victim: int) -> None:
        hosts = self.project.hosts
        kept = [host for node, host in zip(NODES, hosts.split(","), strict=True) if node != victim]
        self.project.hosts = ",".join(kept)
        await self.write()
        self.project.hosts = hosts

    async def lose_volume(self) -> None:
        """Delete a follower's volume, and check that it rejoins and catches up."""
        project = self.project
        victim = next(node for node in NODES if node != project.leader())
        project.compose("rm", "--stop", "--force", f"node{victim}")
        project.docker("volume", "rm", f"{project.name}_node{victim}")
        project.compose("up", "--detach", "--no-build", f"node{victim}")
        await project.wait_ready()
        await project.wait(
            "all nodes hold the same",
            lambda: len({project.status(node).get("applied") for node in NODES}) == 1,
        )

    async def restart(self) -> None:
        """Recreate all containers on the same volumes."""
        self.project.compose("down")
        await self.start()


async def run(project: Project, *, keep: bool) -> None:
    """Run all steps. After each, write more and verify all writes."""
    drill = Drill(project)
    steps: tuple[Callable[[], object], ...] = (
        drill.start, drill.back_up, drill.stop_each, drill.elect, drill.kill_leader,
        drill.cut_off, drill.kill_all, drill.lose_volume, drill.restart,
    )  # fmt: skip
    project.compose("--profile", "demo", "down", "--volumes", "--remove-orphans")
    try:
        for step in steps:
            sys.stdout.write(f"{step.__name__.replace('_', ' ')} … ")
            sys.stdout.flush()
            await step()  # type: ignore[misc]
            await drill.write()
            await drill.verify()
            sys.stdout.write(f"{drill.acknowledged} writes, all there\n")
    finally:
        if not keep:
            project.compose("--profile", "demo", "down", "--volumes", "--remove-orphans")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.compose", description=__doc__)
    parser.add_argument("--keep", action="store_true", help="leave the containers for a look")
    options = parser.parse_args()
    try:
        asyncio.run(run(Project(), keep=options.keep))
    except (AssertionError, Overdue) as error:
        sys.stderr.write(f"\n{error}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
