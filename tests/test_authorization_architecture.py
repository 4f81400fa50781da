"""Only coord.model.authorization makes access decisions, and handlers cannot avoid it."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[1] / "coord"
DECIDING = {"model/acl.py", "model/authorization.py"}
RESERVED = {
    "permits": set(),
    # commands.redacted, which hides account records from the log, has the same name.
    "redacted": {"admin/requests.py", "view/history.py"},
    # It returns the superuser for an operator, so only the narrow ``ReportView`` may use it.
    "session_viewer": {"view/views.py"},
    # These grant the identity, or keep it out of imported ACLs; they decide no access with it.
    "SUPER": {
        "accounts.py",
        "identity.py",
        "load.py",
        "lock_grants.py",
        "lock_paths.py",
        "published_members.py",
    },
    # These build, parse or print ACLs.
    "perms": {
        "acl_validation.py",
        "forms.py",
        "acl.py",
        "acl_syntax.py",
        "audit.py",
        "inherit_rules.py",
        "inheritance.py",
        "recipe_steps.py",
        "model/work_queues.py",
        # These compare ACLs for a preview; they decide no access.
        "model/exposure.py",
        "revert/acls.py",
    },
}
"""Names needed to evaluate an ACL, and the other files that may use them."""


def _used(path):
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.alias):
            yield node.name
        elif isinstance(node, ast.Attribute):
            yield node.attr


def test_only_the_authorization_modules_evaluate_acls():
    """No other module matches an ACL, reads its permission bits or looks for the superuser."""
    offenders = {
        f"{path.relative_to(ROOT)}: {name}"
        for path in ROOT.rglob("*.py")
        if path.relative_to(ROOT).as_posix() not in DECIDING
        for name in _used(path)
        if name in RESERVED and not any(map(path.match, RESERVED[name]))
    }

    assert not offenders, "call coord.model.authorization instead"


DISK_FIGURES = {"used_bytes", "flushes"}
"""What status reports may read from ``store.tree``."""
OWN = {"self", "cls", "super()", "other", "collector"}
"""The names by which a method refers to objects of its own class."""


def _unchecked(source):
    """The attributes that lead to the tree, which .importlinter's checked-view cannot see."""
    nodes = [it for it in ast.walk(ast.parse(source)) if isinstance(it, ast.Attribute)]
    measured = {it.value for it in nodes if it.attr in DISK_FIGURES}
    for node in nodes:
        owner = ast.unparse(node.value)
        is_private = node.attr.startswith("_") and not node.attr.endswith("__")
        if (
            node.attr == "reader"
            or (node.attr == "tree" and node not in measured)
            or (node.attr == "reads" and owner.endswith("gateway"))
            or (is_private and node.attr not in ("_asdict", "_replace") and owner not in OWN)
        ):
            yield f"{node.lineno}: {ast.unparse(node)}"


def test_handlers_have_no_unchecked_access_to_the_tree():
    """This covers HTTP, the web UI, four-letter words and admin requests."""
    sources = [
        ROOT / "node/access.py",
        *(ROOT / "node/admin").rglob("*.py"),
        *(ROOT / "server").rglob("*.py"),
    ]
    offenders = [
        f"{path.relative_to(ROOT)}:{found}"
        for path in sources
        for found in _unchecked(path.read_text(encoding="utf-8"))
    ]

    assert not offenders, "use the caller's view, or add a checked query to coord.node.view"


@pytest.mark.parametrize(
    "source",
    [
        "self._node.reader.get(path)",
        "call.node.gateway.reads.serve(conn, xid, request)",
        "call.node.views._tree.get()",
        "shared = self._context; shared.tree.get().get(path)",
        "self._store.tree.read()",
        "call.node._node.store",
        "call.node.views.past(revision)._stat(path)",
        "changes._changed",
    ],
)
def test_the_check_detects_unchecked_access_to_the_tree(source):
    assert list(_unchecked(source))
