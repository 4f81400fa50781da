"""Rules for the code base: layers, sizes, banned calls, exports, docstrings and dependencies.

A rule's failure message says what to do instead.
"""

from __future__ import annotations

import ast
import functools
import gc
import graphlib
import os
import re
import subprocess
import sys
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import grimp
import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),  # The first test parses all sources.
]

ROOT: Final = Path(__file__).resolve().parents[1]
FOLDERS: Final = ("coord", "client", "jepsen-lite", "tests", "bench", "examples")
LIBRARIES: Final = ("coord", "client", "jepsen-lite")
PUBLIC_PACKAGES: Final = (
    "coord/model",
    "coord/health",
    "coord/raft",
    "coord/protocol",
    "coord/session",
    "coord/watch",
    "coord/store",
    "coord/node",
    "client/coord_client",
    "client/coord_client/recipes",
    "jepsen-lite/jepsen_lite",
)

FUNCTION_LINES_MAX: Final = 70
COMPLEXITY_MAX: Final = 20
LINE_COLUMNS_MAX: Final = 100

Function = ast.FunctionDef | ast.AsyncFunctionDef


@functools.cache
def _sources(*folders: str) -> tuple[Path, ...]:
    return tuple(path for folder in folders for path in sorted((ROOT / folder).rglob("*.py")))


@functools.cache
def _tree(path: Path) -> ast.Module:
    return ast.parse(path.read_text(encoding="utf-8"), filename=str(path))


@functools.cache
def _nodes(path: Path) -> tuple[ast.AST, ...]:
    return tuple(ast.walk(_tree(path)))


@pytest.fixture(scope="module", autouse=True)
def _free_syntax_trees() -> Iterator[None]:
    """They slow down each garbage collection, so none runs until they have been freed."""
    gc.disable()
    yield
    _nodes.cache_clear()
    _tree.cache_clear()
    gc.enable()


def _where(path: Path, node: ast.AST | None = None) -> str:
    line = f":{node.lineno}" if isinstance(node, ast.stmt | ast.expr | ast.ExceptHandler) else ""
    return f"{path.relative_to(ROOT).as_posix()}{line}"


def _dotted(node: ast.expr) -> str:
    """``a.b.c`` of a name or attribute chain; empty for anything else."""
    parts: list[str] = []
    while isinstance(node, ast.Attribute):
        parts.append(node.attr)
        node = node.value
    return ".".join(reversed([*parts, node.id])) if isinstance(node, ast.Name) else ""


def _calls(path: Path) -> Iterator[tuple[ast.Call, str]]:
    for node in _nodes(path):
        if isinstance(node, ast.Call):
            yield node, _dotted(node.func)


def _none(offenders: list[str], advice: str) -> None:
    """Fail with the list of all offenders, if there are any."""
    assert not offenders, f"{advice}:\n  " + "\n  ".join(offenders)


# --- layers -------------------------------------------------------------------------------------


def test_imports_follow_the_layers_in_importlinter() -> None:
    run = subprocess.run(
        [
            sys.executable,
            "-c",
            "from importlinter.cli import lint_imports_command as main; main()",
            "--no-cache",
        ],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": os.pathsep.join([".", "client", "jepsen-lite"])},
        capture_output=True,
        text=True,
        check=False,
    )

    assert run.returncode == 0, run.stdout + run.stderr


def test_no_import_cycles():
    """No module imports itself through others, even lazily or only for type checking."""
    graph = grimp.build_graph("coord", "coord_client", "jepsen_lite", cache_dir=None)
    imports = {name: graph.find_modules_directly_imported_by(name) for name in graph.modules}

    assert set(graphlib.TopologicalSorter(imports).static_order()) == graph.modules


def _imported_names(node):
    """The dotted names that a statement imports."""
    if isinstance(node, ast.ImportFrom):
        return [f"{node.module}.{alias.name}" for alias in node.names]
    return [alias.name for alias in node.names] if isinstance(node, ast.Import) else []


def test_no_test_module_is_imported():
    """A file of tests can be changed or deleted without breaking another file."""
    offenders = [
        f"{_where(path, node)}: {name}"
        for path in _sources(*FOLDERS)
        for node in _nodes(path)
        for name in _imported_names(node)
        if name.startswith("tests.") and ".test_" in name
    ]

    _none(offenders, "move the shared code to a module whose name does not start with test_")


def _suite(parts):
    """The suite of a module below ``tests``, such as ``raft`` or ``system/sim``."""
    return "/".join(parts[:2]) if parts[0] == "system" else parts[0]


def test_suites_share_code_through_support():
    """Only the suites in tests/system may import other suites, and without cycles."""
    imported, offenders = defaultdict(set), []
    for path in _sources("tests"):
        own = _suite(path.relative_to(ROOT / "tests").parts)
        for node in _nodes(path):
            for name in _imported_names(node):
                top, *parts = name.split(".")
                if top == "tests" and _suite(parts) not in {own, "support", "conftest"}:
                    imported[own].add(_suite(parts))
                    if not own.startswith("system/"):
                        offenders.append(f"{_where(path, node)}: {name}")

    _none(offenders, "move the shared code to tests/support")
    graphlib.TopologicalSorter(imported).prepare()  # Raises CycleError.


def test_test_directories_are_named_after_source_directories():
    """The exceptions are ``support`` and ``system``."""
    mirrored = {path.name for path in (*ROOT.iterdir(), *(ROOT / "coord").iterdir())}
    mirrored |= {"jepsen_lite", "compose"}  # jepsen-lite/ and docker-compose.yml
    suites = {path.relative_to(ROOT).parts[1] for path in (ROOT / "tests").glob("*/**/*.py")}

    assert suites - mirrored == {"support", "system"}


def _modules_after(statement: str) -> set[str]:
    program = (
        f"import asyncio, sys; old = set(sys.modules); {statement}; print(*set(sys.modules) - old)"
    )
    run = subprocess.run(
        [sys.executable, "-c", program],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(str(ROOT / d) for d in (".", "client"))},
        capture_output=True,
        text=True,
        check=True,
    )
    return set(run.stdout.split())


def _foreign(modules: set[str]) -> set[str]:
    """Top-level packages among ``modules`` that are neither ours nor the standard library's."""
    roots = {name.partition(".")[0] for name in modules if "cython" not in name}
    return {name for name in roots if name not in sys.stdlib_module_names} - {
        "coord",
        "coord_client",
    }


def test_client_import_stays_light() -> None:
    """`import coord_client` adds msgpack and a bounded number of modules, and no server package.

    Modules are counted instead of milliseconds: a count does not depend on the machine.
    """
    added = _modules_after("import coord_client")

    assert _foreign(added) <= {"msgpack"}
    assert len(added) <= 100, sorted(added)


def test_the_cli_entry_point_imports_no_third_party_package_but_click() -> None:
    """It does not import the server or the client library either."""
    added = _modules_after("import coord.cli.main")

    assert _foreign(added) <= {"click"}
    assert not {"coord.app", "coord.config", "coord.node", "coord_client"} & added


# --- sizes --------------------------------------------------------------------------------------


def _code_lines(path, function):
    """The length of a function without its docstrings and comments."""
    lines = dict(enumerate(path.read_text(encoding="utf-8").splitlines(), 1))
    numbers = set(range(function.lineno, function.end_lineno + 1))
    for node in ast.walk(function):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            numbers -= set(range(node.lineno, node.end_lineno + 1))
    return sum(not lines[number].lstrip().startswith("#") for number in numbers)


def test_functions_are_short() -> None:
    """No function has more than 70 lines, not counting docstrings and comments."""
    offenders = [
        f"{_where(path, node)}: {node.name} has {length} lines"
        for path in _sources(*FOLDERS)
        for node in _nodes(path)
        if isinstance(node, Function)
        and node.end_lineno - node.lineno >= FUNCTION_LINES_MAX
        and (length := _code_lines(path, node)) > FUNCTION_LINES_MAX
    ]

    _none(offenders, "keep the branching, move the leaves out")


def _complexity(function):
    """The cyclomatic complexity, counting Boolean operators and comprehensions."""
    branches = (ast.If, ast.IfExp, ast.For, ast.While, ast.ExceptHandler, ast.comprehension)
    return 1 + sum(
        len(node.values) - 1 if isinstance(node, ast.BoolOp) else isinstance(node, branches)
        for node in ast.walk(function)
    )


def test_functions_in_coord_health_have_limited_cyclomatic_complexity() -> None:
    """The limit on lines alone could be met by writing denser code."""
    offenders = [
        f"{_where(path, node)}: {node.name} has a complexity of {found}"
        for path in _sources("coord/health")
        for node in _nodes(path)
        if isinstance(node, Function) and (found := _complexity(node)) > COMPLEXITY_MAX
    ]

    _none(offenders, "give each decision a function of its own")


def test_lines_are_short() -> None:
    """No line is longer than 100 columns."""
    offenders = [
        f"{_where(path)}:{number}: {len(line)} columns"
        for path in _sources(*FOLDERS)
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if len(line) > LINE_COLUMNS_MAX
    ]

    _none(offenders, "wrap these lines")


# --- banned -------------------------------------------------------------------------------------

BANNED_CALLS: Final = {
    "datetime.now": "take the time from the injected clock",
    "datetime.datetime.now": "take the time from the injected clock",
    "datetime.utcnow": "take the time from the injected clock",
    "datetime.today": "take the time from the injected clock",
    "date.today": "take the time from the injected clock",
    "asyncio.get_event_loop": "use asyncio.get_running_loop",
    "os.system": "use subprocess with a list",
    "pickle.loads": "use an explicit, versioned encoding",
    "eval": "parse it",
    "exec": "import it",
}


def test_no_banned_call() -> None:
    """Calls with a better replacement do not appear anywhere."""
    offenders = [
        f"{_where(path, call)}: {name}: {BANNED_CALLS[name]}"
        for path in _sources(*FOLDERS)
        for call, name in _calls(path)
        if name in BANNED_CALLS
    ]

    _none(offenders, "banned calls")


def _waits_for_nothing(call):
    """Whether this is a timed wait for a new event, which nothing can set."""
    return (
        isinstance(call.func, ast.Attribute)
        and isinstance(call.func.value, ast.Call)
        and _dotted(call.func.value.func) in {"threading.Event", "Event"}
        and bool(call.args or call.keywords)
    )


def test_tests_never_sleep() -> None:
    """A test waits for a condition or advances a clock; it never sleeps."""
    offenders = [
        _where(path, call)
        for path in _sources("tests")
        if path != ROOT / "tests/support/polling.py"
        for call, name in _calls(path)
        if name == "time.sleep" or _waits_for_nothing(call)
    ]

    _none(offenders, "wait for the condition itself, with tests/support/polling.py")


APP_MAY_ASSIGN: Final = {
    *("daemon", "check_hostname", "verify_mode", "num_tickets", "options"),  # of threads and TLS
    *("count", "omitted", "similar_omitted", "since_ms", "was_linked"),  # of a module's records
}


def test_coord_app_sets_no_attributes_on_other_objects() -> None:
    """An object must be complete when it is constructed."""
    offenders = [
        f"{_where(path, node)}: {ast.unparse(node)}"
        for path in _sources("coord/app")
        for node in _nodes(path)
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and _dotted(node.value) != "self"
        and node.attr not in APP_MAY_ASSIGN
    ]

    _none(offenders, "pass it to the constructor, or add a method to a protocol of node/ports.py")


def _is_print_allowed(path: Path) -> bool:
    """Commands print to a terminal, and a server prints its readiness for its supervisor. All other
    code returns values or logs.
    """
    top = path.relative_to(ROOT).parts[:2]
    return top in {("coord", "cli"), ("coord", "app")} or path.name == "__main__.py"


def test_libraries_do_not_print() -> None:
    """Library code never prints."""
    offenders = [
        _where(path, call)
        for path in _sources(*LIBRARIES)
        if not _is_print_allowed(path)
        for call, name in _calls(path)
        if name == "print"
    ]

    _none(offenders, "return a value or log it")


def _catches_everything(handler: ast.ExceptHandler) -> bool:
    caught = handler.type.elts if isinstance(handler.type, ast.Tuple) else [handler.type]
    return any(kind is None or _dotted(kind) in {"Exception", "BaseException"} for kind in caught)


def _swallows(handler: ast.ExceptHandler) -> bool:
    """The handler neither raises, nor calls anything, nor uses what it caught."""
    return not any(
        isinstance(node, ast.Raise | ast.Call)
        or (isinstance(node, ast.Name) and node.id == handler.name)
        for statement in handler.body
        for node in ast.walk(statement)
    )


def test_no_catch_all_handler_silently_drops_an_exception() -> None:
    """AssertionError is an Exception, so such a handler would hide failed assertions."""
    offenders = [
        _where(path, node)
        for path in _sources(*FOLDERS)
        for node in _nodes(path)
        if isinstance(node, ast.ExceptHandler) and _catches_everything(node) and _swallows(node)
    ]

    _none(offenders, "catch what is expected, let the rest end the process")


def test_the_command_refuses_to_start_if_assertions_are_disabled() -> None:
    """`python -O` would remove the product's assertions."""
    run = subprocess.run(
        [sys.executable, "-O", "-m", "coord", "version"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )

    assert run.returncode == 78
    assert "assertions" in run.stderr


_MUTATORS: Final = frozenset({
    "append", "appendleft", "clear", "extend", "extendleft", "insert", "pop", "popleft", "remove",
    "setdefault", "update",
})  # fmt: skip
_CONNECTION_FIELD: Final = re.compile(r"(^|\.)_?conn\.")


def _changed(node: ast.AST) -> str:
    """The dotted name that a node assigns, deletes or changes in place, if any."""
    if isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
        return _dotted(node if isinstance(node, ast.Attribute) else node.value)
    return _dotted(node.value) if isinstance(node, ast.Attribute) and node.attr in _MUTATORS else ""


def test_only_the_connection_class_modifies_a_connections_fields() -> None:
    """Its invariants can then be checked in one file. The check relies on the variable name
    ``conn``.
    """
    offenders = [
        _where(path, node)
        for path in _sources("coord/node", "coord/server", "coord/app")
        for node in _nodes(path)
        if _CONNECTION_FIELD.search(_changed(node))
    ]

    _none(offenders, "call a method of Connection, or move the state to the object that uses it")


# --- writing ------------------------------------------------------------------------------------


def test_every_module_has_a_docstring_and_postponed_annotations() -> None:
    """A module without code needs only the docstring."""
    offenders = []
    for path in _sources(*FOLDERS):
        tree = _tree(path)
        if ast.get_docstring(tree) is None:
            offenders.append(f"{_where(path)}: docstring")
        futures = [
            n for n in tree.body if isinstance(n, ast.ImportFrom) and n.module == "__future__"
        ]
        if len(tree.body) > 1 and not futures:
            offenders.append(f"{_where(path)}: from __future__ import annotations")

    _none(offenders, "missing at the top of the file")


def _text_files() -> Iterator[Path]:
    suffixes = {".py", ".md", ".toml", ".c", ".h", ".sh", ".txt", ".svg", ".yml", ".yaml"}
    for folder in (*FOLDERS, "docs", ".ci"):
        yield from (p for p in sorted((ROOT / folder).rglob("*")) if p.suffix in suffixes)
    yield from (p for p in sorted(ROOT.iterdir()) if p.suffix in suffixes or p.name == "Makefile")


# One-letter classes keep these patterns from matching themselves.
LEFTOVERS: Final = re.compile(r"\b([T]ODO|[F]IXME|[X]XX|[H]ACK)\b")
MACHINE_PATHS: Final = re.compile(r"(?<![\w.])/([w]ork|[r]oot|[h]ome/\w+|[f]arm|[U]sers)/")


@pytest.mark.parametrize(
    ("pattern", "advice"),
    [
        pytest.param(LEFTOVERS, "do it or write it down in docs/", id="leftovers"),
        pytest.param(MACHINE_PATHS, "no path of one machine in the product", id="paths"),
    ],
)
def test_no_file_has_an_unfinished_work_marker_or_a_machine_specific_path(
    pattern: re.Pattern[str], advice: str
) -> None:
    offenders = [
        f"{_where(path)}:{number}: {line.strip()[:80]}"
        for path in _text_files()
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if pattern.search(line)
    ]

    _none(offenders, advice)


# --- exports ------------------------------------------------------------------------------------


def _sort_key(name: str) -> tuple[int, str]:
    """Constants, then classes, then functions, each by name: the order ruff's RUF022 keeps."""
    kind = 0 if name.isupper() and len(name) > 1 else 1 if name[:1].isupper() else 2
    return kind, name


def _exports(tree: ast.Module) -> list[str] | None:
    for node in tree.body:
        targets = node.targets if isinstance(node, ast.Assign) else []
        if isinstance(node, ast.AnnAssign):
            targets = [node.target]
        if any(isinstance(t, ast.Name) and t.id == "__all__" for t in targets):
            assert isinstance(node, ast.Assign | ast.AnnAssign)
            assert isinstance(node.value, ast.List | ast.Tuple)
            return [str(ast.literal_eval(item)) for item in node.value.elts]
    return None


def _imported(tree: ast.Module) -> set[str]:
    return {
        alias.asname or alias.name
        for node in tree.body
        if isinstance(node, ast.ImportFrom) and node.module != "__future__"
        for alias in node.names
        if not (alias.asname or alias.name).startswith("_")
    }


@pytest.mark.parametrize("package", PUBLIC_PACKAGES)
def test_exports_are_complete_and_sorted(package: str) -> None:
    """A package's `__all__` is sorted, and has every public name that its `__init__` imports or
    defines.
    """
    path = ROOT / package / "__init__.py"
    tree = _tree(path)
    exports = _exports(tree)
    if exports is None:
        assert not _imported(tree), f"{_where(path)} takes names in and has no __all__"
        return
    defined = {
        node.name
        for node in tree.body
        if isinstance(node, Function | ast.ClassDef) and not node.name.startswith("_")
    }

    assert sorted(exports, key=_sort_key) == exports
    assert _imported(tree) | defined <= set(exports) | {"Final", "TYPE_CHECKING"}


# --- packaging ----------------------------------------------------------------------------------


@functools.cache
def _project() -> dict[str, object]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert isinstance(project, dict)
    return project


def _requirements() -> list[Requirement]:
    project = _project()
    base, extras = project["dependencies"], project["optional-dependencies"]
    assert isinstance(base, list)
    assert isinstance(extras, dict)
    lines = [*base, *(line for extra in extras.values() for line in extra)]
    return [req for line in lines if (req := Requirement(line)).name != "coord"]


def test_every_dependency_has_a_lower_and_an_upper_bound() -> None:
    offenders = [
        str(req)
        for req in _requirements()
        if not {">=", "<"} <= {spec.operator for spec in req.specifier}
    ]

    _none(offenders, "bound these on both sides")


def test_constraints_txt_pins_each_dependency_within_its_bounds() -> None:
    lines = (ROOT / "constraints.txt").read_text(encoding="utf-8").splitlines()
    pins = {
        canonicalize_name(name): version
        for name, _, version in (line.partition("==") for line in lines if "==" in line)
    }
    offenders = [
        str(req)
        for req in _requirements()
        if not req.specifier.contains(pins.get(canonicalize_name(req.name), "0"))
    ]

    _none(offenders, "pin these in constraints.txt")


def test_msgpack_is_the_only_dependency_without_extras() -> None:
    base = _project()["dependencies"]
    assert isinstance(base, list)

    assert [Requirement(line).name for line in base] == ["msgpack"]
