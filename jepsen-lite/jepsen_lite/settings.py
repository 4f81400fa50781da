"""The settings of a run, as plain data."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from jepsen_lite.terminal import command_line

SEARCH_LIMIT: Final = 500_000
"""The default of ``--search-limit``. Reaching it takes a few seconds."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The options of one run. ``rate`` is in workload steps per second, for all clients
    together."""

    workload: str
    faults: tuple[str, ...] = ()
    cluster: str = "local"
    client: str = ""
    """The client library; empty for the cluster's default."""
    nodes: int = 3
    time_s: float = 60.0
    ok: int = 0
    """If not 0, extend a run without ``app`` until this many operations have succeeded and every
    fault has shown an effect. This helps on slow machines. No extension begins after
    ``run.STRETCH_MAX`` times ``time_s``."""
    rate: float = 500.0
    workers: int = 0
    """The number of clients, or 0 for the workload's default."""
    seed: int = 0
    lasts_s: float = 4.0
    rests_s: float = 4.0
    session_timeout_s: float = 4.0
    request_timeout_s: float = 2.0
    planted: str = ""
    """A bug to start the servers with (see ``python -m tests.system.mutants list``)."""
    compose_file: str = "docker-compose.yml"
    """The Compose file for ``--cluster compose``."""
    hosts: str = ""
    """The addresses of a running cluster, for ``--cluster remote``."""
    tls: bool = False
    tls_dir: str = ""
    tls_ca: str = ""
    tls_cert: str = ""
    tls_key: str = ""
    """The ``tls`` fields configure TLS for ``hosts``, as in ``coord_client.tls_context``."""
    server: dict[str, str] = field(default_factory=dict)
    """The servers' settings from ``--set``."""
    first_port: int = 23_000
    out: Path = Path("jepsen-runs")
    observers: int = 0
    """The number of non-voting servers, in addition to ``nodes``."""
    auth_file: str = ""
    auth_user: str = ""
    credentials: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    """The login for ``hosts``. Invariant: it is never saved or printed, although ``auth_file`` and
    ``auth_user`` are."""
    app: str = ""
    """The shell command of a program to test. Copies of the program run instead of a workload."""
    copies: int = 3
    app_timeout_s: float = 30.0
    no_sync: bool = False
    """Whether kazoo clients read without a preceding sync or write. Stale reads are still
    violations."""
    require_fencing: bool = False
    """Whether a run of ``app`` needs at least one refused stale write in order to pass."""
    search_limit: int = SEARCH_LIMIT
    """The most steps that the linearizability search may take for one key."""
    app_work: tuple[str, ...] = ()
    """The names or patterns of the work of ``app`` that must go on for the whole run."""

    @property
    def tls_paths(self) -> tuple[str, str, str, str] | None:
        """The TLS paths (directory, CA, certificate, key), or None for plaintext."""
        paths = self.tls_dir, self.tls_ca, self.tls_cert, self.tls_key
        return paths if self.tls or any(paths) else None

    def to_json(self) -> dict[str, Any]:
        """The settings without the credentials, for the history and the report."""
        public = {name: value for name, value in asdict(self).items() if name != "credentials"}
        return {**public, "faults": list(self.faults), "out": str(self.out)}

    def command(self) -> str:
        """The command line that repeats this run."""
        subject = ["--app", self.app] if self.app else ["--workload", self.workload]
        argv = ["jepsen-lite", "run", *subject, *(f"--app-work={name}" for name in self.app_work)]
        defaults = Settings(self.workload)
        if self.faults:
            argv += ["--faults", ",".join(self.faults)]
        for name in (
            "copies",
            "cluster",
            "client",
            "nodes",
            "observers",
            "rate",
            "workers",
            "ok",
            "planted",
            "hosts",
            "tls_dir",
            "tls_ca",
            "tls_cert",
            "tls_key",
            "auth_file",
            "auth_user",
            "compose_file",
            "search_limit",
        ):
            value = getattr(self, name)
            if value != getattr(defaults, name):
                argv += [
                    f"--{name.replace('_', '-')}",
                    f"{value:g}" if isinstance(value, float) else str(value),
                ]
        if self.tls:
            argv.append("--tls")
        if self.no_sync:
            argv.append("--no-sync")
        if self.require_fencing:
            argv.append("--require-fencing")
        argv += ["--time", f"{self.time_s:g}", "--seed", str(self.seed)]
        for name in ("lasts", "rests", "session_timeout", "request_timeout", "app_timeout"):
            value = getattr(self, f"{name}_s")
            if value != getattr(defaults, f"{name}_s"):
                argv += [f"--{name.replace('_', '-')}", f"{value:g}"]
        for key, value in self.server.items():
            argv += ["--set", f"{key}={value}"]
        return command_line(argv)
