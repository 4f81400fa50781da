"""The options of ``jepsen-lite run`` and ``matrix``, and the rules for combining them."""

from __future__ import annotations

import argparse
import contextlib
import math
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from coord.model.errors import CoordError
from coord.model.user_input import parse_duration_s
from coord_client._network.hosts import parse_connect_string
from jepsen_lite.clusters import ports
from jepsen_lite.clusters.starting import CLUSTERS, OURS
from jepsen_lite.login import read_credentials
from jepsen_lite.scenarios import SCENARIOS
from jepsen_lite.settings import Settings
from jepsen_lite.terminal import warn
from jepsen_lite.workloads import WORKLOADS

NODES_MAX: Final = 9
OBSERVERS_MAX: Final = 4
"""With this limit, one reserved block has enough ports for a workload's servers and proxies."""
COPIES_MAX: Final = 20
RUNS_AT_ONCE_MAX: Final = ports.COUNT // ports.BLOCK
USUAL: Final = Settings("")
_CHOOSE_THE_TEST: Final = frozenset({"faults", "workloads", "planted"})
"""Options for which an empty value causes a warning, because the wrong test would probably run."""
_TLS_PATHS: Final = {
    "dir": "use TLS with ca.crt, tls.crt and tls.key from this directory",
    "ca": "use TLS and trust the CAs in this PEM file",
    "cert": "client certificate",
    "key": "key of the client certificate",
}


class UsageError(ValueError):
    """The options are invalid, incomplete or contradictory."""


class _Store(argparse.Action):
    """Stores an option and adds its flag to ``options.given``. The value alone cannot show that the
    flag was used, because it may equal the default."""

    def __call__(self, _parser: Any, options: Any, value: Any, _flag: str | None = None) -> None:
        for flag in options.given.intersection(self.option_strings):
            if flag in {"--faults", "--workloads"}:
                value = f"{getattr(options, self.dest)},{value}"
            else:
                warn(f"warning: {flag} was given more than once; using the last value")
        if value == "" and self.dest in _CHOOSE_THE_TEST:
            warn(
                f"warning: {self.option_strings[0]} has an empty value; is a shell variable unset?"
            )
        options.given = options.given.union(self.option_strings)
        setattr(options, self.dest, value)


def track(parser: argparse.ArgumentParser) -> None:
    """Record in ``given`` the flags used, for options added from now on without an ``action``.

    Also refuse an empty ``Path``, which would be the working directory.
    """
    parser.register("action", None, _Store)
    parser.register("type", Path, _path)
    parser.set_defaults(given=frozenset())


def _name(text: str) -> str:
    if not text:
        raise argparse.ArgumentTypeError("it is empty; is a shell variable unset?")
    return text


def _path(text: str) -> Path:
    return Path(_name(text))


def _default_out() -> Path:
    """Return the default ``--out``, with the user's id appended if the usual directory exists but
    is not writable, as after a run with sudo."""
    if os.access(USUAL.out, os.F_OK) and not os.access(USUAL.out, os.W_OK):
        return Path(f"{USUAL.out}-{os.getuid()}")
    return USUAL.out


def _positive(text: str) -> float:
    with contextlib.suppress(ValueError):
        if 0 < float(text) < math.inf:
            return float(text)
    raise argparse.ArgumentTypeError(f"expected a positive number, found {text!r}")


def _duration(text: str) -> float:
    try:
        seconds = parse_duration_s(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if not seconds:
        raise argparse.ArgumentTypeError(f"expected a positive duration, found {text!r}")
    return seconds


def _hosts(text: str) -> str:
    if not text.strip(","):
        return ""
    try:
        hosts, chroot = parse_connect_string(",".join(filter(None, text.split(","))))
    except CoordError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if chroot:
        raise argparse.ArgumentTypeError(f"remove the chroot {chroot}: each run creates its own")
    return ",".join(map(str, hosts))


def count(text: str, low: int = 0, high: float = math.inf) -> int:
    with contextlib.suppress(ValueError):
        if low <= int(text) <= high:
            return int(text)
    bounds = f"of at least {low}" if high == math.inf else f"from {low} to {high}"
    raise argparse.ArgumentTypeError(f"expected an integer {bounds}, found {text!r}")


def _sizes(text: str) -> list[int]:
    return [count(word, 1, NODES_MAX) for word in text.removesuffix(",").split(",")]


def _pair(text: str) -> tuple[str, str]:
    key, equals, value = text.partition("=")
    if not key or not equals:
        raise argparse.ArgumentTypeError(f"expected KEY=VALUE, found {text!r}")
    return key, value


def add_run(parser: argparse.ArgumentParser) -> None:
    track(parser)
    add = parser.add_argument
    add("scenario", nargs="?", choices=SCENARIOS, metavar="SCENARIO",
        help="a predefined workload with faults; see `jepsen-lite list`")  # fmt: skip
    add("--workload", choices=WORKLOADS, metavar="NAME",
        help="workload to run instead of a scenario")  # fmt: skip
    add("--faults", default="", metavar="NAME[:TARGET],…",
        help="faults to inject, such as kill:leader,partition "
        "(default: none; with --app, every app-* fault and kill:leader)")  # fmt: skip
    add("--nodes", type=int, choices=range(1, NODES_MAX + 1), default=USUAL.nodes, metavar="N",
        help="number of voting servers (default: %(default)s)")  # fmt: skip
    add("--seed", type=int, default=USUAL.seed,
        help="random seed for operations and faults (default: %(default)s)")  # fmt: skip
    add = parser.add_argument_group("your own program").add_argument
    add("--app", default="", metavar="COMMAND",
        help="test copies of this shell command instead of a workload; it must connect to"
        " $COORD_HOSTS or $COORD_HTTP_HOSTS and report its work, as with"
        " coord_client.ExclusiveWork")  # fmt: skip
    add_app_work(add, "name or pattern, such as 'item-*', of work that must go on for the whole"
        " run; repeatable, and needed if the program reports several names. The faults aim at"
        " each. Other work is checked only for overlaps and stale writes")  # fmt: skip
    add("--copies", type=lambda text: count(text, 2, COPIES_MAX), default=USUAL.copies,
        metavar="N", help="number of copies (default: %(default)s)")  # fmt: skip
    add("--app-timeout", dest="app_timeout_s", type=_duration, default=USUAL.app_timeout_s,
        metavar="S", help="seconds that a copy may take to start, take over or write; use three"
        " times its session timeout or its period (default: %(default)g)")  # fmt: skip
    add("--require-fencing", action="store_true",
        help="make the verdict unknown unless a stale write was tried and refused, even if the"
        " program reports no token")  # fmt: skip
    _add_common(parser)


def add_app_work(add: Callable[..., object], text: str) -> None:
    add("--app-work", action="append", type=_name, default=[], metavar="NAME", help=text)


def add_matrix(parser: argparse.ArgumentParser) -> None:
    track(parser)
    add = parser.add_argument
    add("--workloads", default="", metavar="NAME,…", help="workloads to run (default: all)")
    add("--faults", default="", metavar="NAME[:TARGET][+…],…",
        help="one run per item; + combines faults in a run, 'none' injects no fault")  # fmt: skip
    preset = parser.add_mutually_exclusive_group().add_argument
    preset("--small", action="store_true", help="preset: 12 workload and fault pairs")
    preset("--ci", action="store_true", help="preset: 6 runs with combined faults")
    preset("--campaign", action="store_true", help="preset: 10 workloads × 12 faults")
    add("--nodes", type=_sizes, default=[USUAL.nodes], metavar="N,…",
        help="cluster sizes (default: 3)")  # fmt: skip
    add("--seed", type=int, default=USUAL.seed, help="first random seed (default: %(default)s)")
    add("--rounds", type=lambda text: count(text, 1), default=1, metavar="N",
        help="run the matrix N times with consecutive seeds (default: %(default)s)")  # fmt: skip
    add("--again", type=count, default=0, metavar="N",
        help="retry an unknown run up to N times, doubling --time each time")  # fmt: skip
    add("--parallel", type=int, choices=range(1, RUNS_AT_ONCE_MAX + 1), default=1, metavar="N",
        help=f"concurrent runs, at most {RUNS_AT_ONCE_MAX} (default: 1)")  # fmt: skip
    add("--ledger", type=Path, default=_default_out() / "ledger.jsonl", metavar="FILE",
        help="results file, one JSON line per run (default: %(default)s)")  # fmt: skip
    add("--summary", action="store_true", help="summarize the results file and exit")
    _add_common(parser)


def _add_common(parser: argparse.ArgumentParser) -> None:
    _add_cluster(parser.add_argument_group("cluster"))
    _add_traffic(parser.add_argument_group("clients"))
    faults = parser.add_argument_group("fault timing")
    faults.add_argument("--lasts", dest="lasts_s", type=_duration, default=USUAL.lasts_s,
        metavar="S", help="mean fault duration in seconds (default: %(default)g)")  # fmt: skip
    faults.add_argument("--rests", dest="rests_s", type=_duration, default=USUAL.rests_s,
        metavar="S", help="mean seconds between faults (default: %(default)g)")  # fmt: skip
    add_search_limit(parser.add_argument_group("checking"), USUAL.search_limit)
    results = parser.add_argument_group("output")
    results.add_argument("--out", type=Path, default=_default_out(), metavar="DIR",
        help="parent of the run directories (default: %(default)s)")  # fmt: skip
    results.add_argument("--json", action="store_true", help="print results as JSON")


def add_search_limit(group: argparse._ActionsContainer, default: int | None) -> None:
    """Add ``--search-limit``. A default of None stands for the limit in the history file."""
    usual = default or f"that of the recorded run, or {USUAL.search_limit}"
    group.add_argument("--search-limit", type=lambda text: count(text, 1), default=default,
        metavar="N", help="steps after which the linearizability search gives up on a key; time"
        f" and memory grow with it (default: {usual})")  # fmt: skip


def _add_cluster(group: argparse._ArgumentGroup) -> None:
    add = group.add_argument
    add("--cluster", default=USUAL.cluster, choices=CLUSTERS,
        help="start coord as processes (local), in network namespaces (netns) or in containers"
        " (compose); start ZooKeeper or etcd; or use a running coord cluster (remote)"
        " (default: %(default)s)")  # fmt: skip
    add("--hosts", type=_hosts, default=USUAL.hosts, metavar="HOST:PORT,…",
        help="servers of a running cluster; implies --cluster remote")  # fmt: skip
    for name, text in _TLS_PATHS.items():
        add(f"--tls-{name}", default="", metavar="DIR" if name == "dir" else "FILE",
            help=f"{text} (remote) [COORD_TLS_{name.upper()}]")  # fmt: skip
    add("--tls", action="store_true", help="use TLS with the system's CAs (remote) [COORD_TLS]")
    add("--auth-file", default="", metavar="FILE",
        help="credentials, one per line, such as digest:USER:PASSWORD or a token; COORD_AUTH can"
        " hold the same lines (remote) [COORD_AUTH_FILE]")  # fmt: skip
    add("--auth-user", default="", metavar="USER",
        help="log in as USER; prompts for the password (remote)")  # fmt: skip
    add("--compose-file", default=USUAL.compose_file, metavar="FILE",
        help="implies --cluster compose (default: %(default)s)")  # fmt: skip
    add("--observers", type=lambda text: count(text, 0, OBSERVERS_MAX), default=USUAL.observers,
        metavar="N", help="additional servers that do not vote (local, netns)")  # fmt: skip
    add("--set", dest="server", action="append", type=_pair, default=[], metavar="KEY=VALUE",
        help="server setting from `coord config keys`; repeatable (local, netns)")  # fmt: skip
    add("--planted", default=USUAL.planted, metavar="BUG",
        help="start the servers with a bug from tests/system/mutants (local, netns)")  # fmt: skip
    add("--first-port", type=lambda text: count(text, 1, 65_535), default=USUAL.first_port,
        metavar="PORT", help=f"lowest port to use; the servers take a block of {ports.BLOCK} ports"
        " and --app takes a second, skipping the blocks that other runs have taken"
        " (default: %(default)s)")  # fmt: skip


def _add_traffic(group: argparse._ArgumentGroup) -> None:
    add = group.add_argument
    add("--client", default=USUAL.client,
        help="client library: native, kazoo or etcd (default: set by the cluster)")  # fmt: skip
    add("--no-sync", action="store_true",
        help="read without a preceding sync, and still require linearizable results;"
        " implies --client kazoo")  # fmt: skip
    add("--workers", type=count, default=USUAL.workers, metavar="N",
        help="concurrent clients (default: set by the workload)")  # fmt: skip
    add("--rate", type=_positive, default=USUAL.rate, metavar="N",
        help="maximum workload steps per second, in total (default: %(default)g)")  # fmt: skip
    add("--time", dest="time_s", type=_duration, default=USUAL.time_s, metavar="S",
        help="workload duration in seconds (default: %(default)g)")  # fmt: skip
    add("--ok", type=count, default=USUAL.ok, metavar="N",
        help="extend the run, up to 6 × --time, until N operations have succeeded")  # fmt: skip
    add("--session-timeout", dest="session_timeout_s", type=_duration,
        default=USUAL.session_timeout_s, metavar="S",
        help="session timeout in seconds (default: %(default)g)")  # fmt: skip
    add("--request-timeout", dest="request_timeout_s", type=_duration,
        default=USUAL.request_timeout_s, metavar="S",
        help="request timeout in seconds (default: %(default)g)")  # fmt: skip


def check_app(options: argparse.Namespace) -> None:
    """Raise UsageError if ``--app`` is empty, or cannot run with these options or on this OS."""
    if not options.app.strip():
        raise UsageError("--app needs a command, such as 'python service.py'")
    if options.scenario:
        raise UsageError("--app cannot be used with a scenario")
    refuse(options, "with --app", "--workload", "--hosts", "--compose-file")
    if options.no_sync:
        raise UsageError("--no-sync cannot be used with --app")
    warn_unused(options, "with --app", "--search-limit")
    if options.cluster not in {"local", "zookeeper"}:
        raise UsageError("--app needs --cluster local or zookeeper")
    if sys.platform != "linux":
        raise UsageError("--app needs Linux")


def resolve_cluster(options: argparse.Namespace) -> None:
    """Derive the cluster type, size, client, TLS options and credentials. Raises UsageError."""
    for flag, cluster in (("--hosts", "remote"), ("--compose-file", "compose")):
        if flag in options.given:
            if "--cluster" in options.given and options.cluster != cluster:
                raise UsageError(f"{flag} cannot be used with --cluster {options.cluster}")
            options.cluster = cluster
            options.given |= {"--cluster"}
    if options.server and options.cluster not in OURS:
        raise UsageError(f"--set cannot be used with --cluster {options.cluster}")
    if options.observers and options.cluster not in OURS:
        raise UsageError(f"--observers cannot be used with --cluster {options.cluster}")
    if size := len([host for host in options.hosts.split(",") if host]):
        nodes = [size] if isinstance(options.nodes, list) else size
        if "--nodes" in options.given and options.nodes != nodes:
            raise UsageError(f"--nodes differs from the number of servers in --hosts ({size})")
        options.nodes = nodes
        warn_unused(options, "with --cluster remote", "--first-port")
    if options.cluster == "etcd":
        warn_unused(options, "with --cluster etcd", "--session-timeout")
    _resolve_client(options)
    _resolve_tls(options)
    _resolve_login(options)


def _resolve_client(options: argparse.Namespace) -> None:
    if not options.no_sync:
        return
    if options.cluster == "etcd":
        raise UsageError("--no-sync cannot be used with --cluster etcd")
    if options.client not in {"", "kazoo"}:
        raise UsageError(f"--no-sync cannot be used with --client {options.client}")
    options.client = "kazoo"


def _resolve_login(options: argparse.Namespace) -> None:
    """Read a remote cluster's credentials. For any other cluster, unset the variables that hold
    them, so that the processes we start do not inherit the secrets."""
    if options.cluster != "remote":
        refuse(options, "without --hosts", "--auth-file", "--auth-user")
        for name in ("COORD_AUTH", "COORD_AUTH_FILE"):
            os.environ.pop(name, None)
        return
    if ":" in options.auth_user:  # The name is saved with the results, so it must hold no secret.
        raise UsageError("--auth-user takes only a name, and prompts for the password")
    options.auth_file = options.auth_file or os.environ.get("COORD_AUTH_FILE", "")
    try:
        options.credentials = read_credentials(options.auth_file, options.auth_user)
    except CoordError as error:
        raise UsageError(str(error)) from None
    if options.client == "kazoo" and "kerberos" in dict(options.credentials):
        raise UsageError("a Kerberos login cannot be used with --client kazoo")


def _resolve_tls(options: argparse.Namespace) -> None:
    """Read a remote cluster's TLS options from the environment. For any other cluster, unset the
    variables that name TLS files, so that the servers we start do not use those files."""
    if options.cluster != "remote":
        refuse(options, "without --hosts", "--tls", *(f"--tls-{name}" for name in _TLS_PATHS))
        for name in _TLS_PATHS:
            os.environ.pop(f"COORD_TLS_{name.upper()}", None)
        return
    options.tls |= os.environ.get("COORD_TLS", "").lower() in {"1", "on", "true", "yes"}
    for name in _TLS_PATHS:
        if not getattr(options, f"tls_{name}"):
            setattr(options, f"tls_{name}", os.environ.get(f"COORD_TLS_{name.upper()}", ""))


def refuse(options: argparse.Namespace, reason: str, *flags: str) -> None:
    """Raise UsageError if one of ``flags`` was given: ignoring it would change what is tested."""
    if given := sorted(options.given.intersection(flags)):
        raise UsageError(f"{' and '.join(given)} cannot be used {reason}")


def warn_unused(options: argparse.Namespace, reason: str, *flags: str) -> None:
    for flag in sorted(options.given.intersection(flags)):
        warn(f"warning: {flag} has no effect {reason}")
