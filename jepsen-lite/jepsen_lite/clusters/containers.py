"""Starts, kills, pauses and disconnects the containers of a Docker Compose project."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any, Final

from jepsen_lite.clusters import locks
from jepsen_lite.clusters.cluster import ClusterError
from jepsen_lite.clusters.process import ServerProcess

PROJECT: Final = "jepsen-lite"
WITHIN_S: Final = 120.0
_KILLED: Final = 137
"""The exit code of a container that SIGKILL ended."""


class Engine:
    """Runs Docker commands for the Compose project, which only one run can use at a time."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.environment: dict[str, str] = {}
        self._lock: IO[str] | None = None
        beside = shutil.which("docker-compose") is not None
        self._compose = ["docker-compose"] if beside else ["docker", "compose"]

    def take(self) -> None:
        """Lock the project and remove what an earlier run left. Raises ClusterError."""
        lock = locks.take("compose")
        if lock is None:
            raise ClusterError("the containers are in use by another run")
        self._lock = lock
        self.compose("down", "--volumes", "--remove-orphans")

    def leave(self) -> None:
        """Remove the project and unlock it. May be called twice. Raises ClusterError."""
        lock, self._lock = self._lock, None
        if lock is not None:
            with lock:
                self.compose("down", "--volumes", "--remove-orphans")

    def compose(self, *arguments: str) -> str:
        """Run a Compose command on the project and return its output. Raises ClusterError."""
        where = ["--project-name", PROJECT, "--file", str(self.file)]
        return self._run([*self._compose, *where, *arguments])

    def docker(self, *arguments: str) -> str:
        return self._run(["docker", *arguments])

    def _run(self, command: list[str]) -> str:
        try:
            done = subprocess.run(
                command,
                env={**os.environ, **self.environment},
                capture_output=True,
                text=True,
                check=False,
                timeout=WITHIN_S,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise ClusterError(f"{command[0]}: {error}") from error
        if done.returncode:
            raise ClusterError(f"{' '.join(command)}: {done.stderr.strip()[-500:]}")
        return done.stdout

    def services(self) -> list[str]:
        found = self.compose("config", "--services").split()
        return sorted(
            (name for name in found if name.removeprefix("node").isdecimal()),
            key=lambda name: int(name.removeprefix("node")),
        )


class Container(ServerProcess):
    """Controls one service's container as if it were a server process."""

    def __init__(self, engine: Engine, service: str, log_file: Path) -> None:
        super().__init__(log_file)
        self._engine = engine
        self._service = service
        self._id = ""

    def found(self) -> None:
        """Look up the container's id after Compose has started it. Raises ClusterError."""
        self._id = self._engine.compose("ps", "--quiet", self._service).strip()
        self.starts = 1
        self.is_exit_expected = False

    def _state(self) -> dict[str, Any]:
        if not self._id:
            return {}
        state: dict[str, Any] = json.loads(
            self._engine.docker("inspect", "--format", "{{json .State}}", self._id)
        )
        return state

    @property
    def pid(self) -> int:
        return int(self._state().get("Pid", 0))

    @property
    def exit_code(self) -> int | None:
        state = self._state()
        return None if not state or state["Running"] else int(state["ExitCode"])

    @property
    def is_paused(self) -> bool:
        return bool(self._state().get("Paused"))

    def start(
        self,
        command: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
        descriptors: Sequence[int] = (),
    ) -> None:
        del command, environment, descriptors
        self._engine.docker("start", self._id)
        self.starts += 1
        self.is_exit_expected = False

    async def kill(self) -> None:
        await self._end("kill")

    async def terminate(self, within_s: float = 0.0) -> bool:
        del within_s  # Docker has its own grace period.
        if not self.is_running:
            return True
        await self._end("stop")
        return self.exit_code != _KILLED

    async def _end(self, how: str) -> None:
        if self.is_running:
            self.is_exit_expected = True
            await asyncio.to_thread(self._engine.docker, how, self._id)

    async def pause(self) -> None:
        try:
            await asyncio.to_thread(self._engine.docker, "pause", self._id)
        except ClusterError:
            if self.is_running:
                raise

    def resume(self) -> None:
        if self.is_paused:
            self._engine.docker("unpause", self._id)

    # --- networks ---------------------------------------------------------------------------------

    def networks(self) -> list[str]:
        form = "{{json .NetworkSettings.Networks}}"
        return sorted(json.loads(self._engine.docker("inspect", "--format", form, self._id)))

    def disconnect(self, networks: Sequence[str]) -> None:
        for network in networks:
            self._engine.docker("network", "disconnect", network, self._id)

    def connect(self, networks: Sequence[str]) -> None:
        for network in set(networks) - set(self.networks()):
            self._engine.docker("network", "connect", "--alias", self._service, network, self._id)
