"""No message or page tells an operator to give up a server's data without the three safeguards.

They are: confirm first that a healthy majority holds the data, move the files aside instead of
deleting them, and use ``coord restore`` if there is no such majority. Without them, advice that is
right for one server destroys the last copy when every server gives it.
"""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from coord.model import safe_advice

ROOT = Path(__file__).parents[1]
SHARED = {safe_advice.if_majority_holds_data.__name__, safe_advice.rejoin_empty.__name__}

_STORE = r"(?:director(?:y|ies)|volumes?|claims?|disks?|data(?= *[,.;]| and| *$))"
_FEW_WORDS = r"(?: [\w'`*{}/-]+){0,4}?"
DESTROYS = re.compile(
    r"(?<![-\w])(?:empty|wipe|erase|clear|delete|remove|discard)"
    rf"(?: (?:the|its|their|this|that|these|those|each|every|all|it or the){_FEW_WORDS})"
    rf" {_STORE}\b"
    r"|\bdelete (?:pvc?|persistentvolume\w*)\b"
    r"|\b(?:empty|wipe) (?:it|them|theirs|the others)\b"
    r"|\b(?:delete|remove) other files\b"
    r"|\brm -\w*r|\bdown (?:-v|--volumes)\b|\bvolume (?:rm|prune)\b",
    re.IGNORECASE,
)
GIVES_UP = re.compile(
    rf"{DESTROYS.pattern}"
    r"|\b(?:re)?start (?:it|them|that server|the replacement)\b[^.;]{0,50}\bempty\b"
    rf"|\bmove{_FEW_WORDS} (?:data|director(?:y|ies)|contents|\{{\}}) (?:aside|away)\b"
    r"|\brepair\b[^.;|]{0,40} --force",
    re.IGNORECASE,
)


def _messages(node):
    """Each text in the code that a user can see, and whether it is given to the shared wording."""
    if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] in SHARED:
        for argument in node.args:
            yield from ((text, True) for text, _ in _messages(argument))
    elif isinstance(node, ast.JoinedStr):
        parts = (it.value if isinstance(it, ast.Constant) else "{}" for it in node.values)
        yield "".join(parts), False
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value, False
    else:
        # The docstring of a command is its help. No user sees the other docstrings.
        is_command = any(
            "command(" in ast.unparse(it) for it in getattr(node, "decorator_list", ())
        )
        for child in ast.iter_child_nodes(node):
            is_docstring = isinstance(child, ast.Expr) and isinstance(child.value, ast.Constant)
            if is_command or not is_docstring:
                yield from _messages(child)


def unsafe_in_code(source):
    """Messages that give up data in their own words, or that delete it in any words."""
    texts = ((" ".join(text.split()), shared) for text, shared in _messages(ast.parse(source)))
    return [text for text, shared in texts if (DESTROYS if shared else GIVES_UP).search(text)]


def unsafe_in_prose(page):
    """The advice to give up data in each section that lacks a safeguard."""
    found = []
    for section in re.split(r"^#+ ", page, flags=re.MULTILINE):
        text = " ".join(section.split())
        advice = GIVES_UP.search(text)
        if advice is None:
            continue
        # The steps of a restore are for the case that no majority holds the data.
        is_restore = re.search(r"^ {4,}(.* -- )?coord restore ", section, re.MULTILINE)
        is_confirmed = is_restore or "healthy majority" in text[: advice.start()]
        if not (is_confirmed and re.search(r"\baside\b", text) and "coord restore" in text):
            found.append(text[max(0, advice.start() - 40) : advice.end() + 40])
    return found


def _findings(check, *patterns):
    paths = [path for pattern in patterns for path in ROOT.glob(pattern) if path.is_file()]
    assert all(any(ROOT.glob(pattern)) for pattern in patterns)
    return [
        f"{path.relative_to(ROOT)}: {text}"
        for path in sorted(paths)
        if path != ROOT / "coord/model/safe_advice.py"
        for text in check(path.read_text(encoding="utf-8"))
    ]


@pytest.mark.slow
def test_messages_that_advise_discarding_data_use_the_safe_advice_module():
    """After a file-level restore, every server could otherwise advise emptying its directory."""
    assert not _findings(unsafe_in_code, "coord/**/*.py", "deploy/helm/**/*.py")


@pytest.mark.slow
def test_the_manual_the_chart_and_the_web_ui_have_the_safeguards():
    """These cannot call ``safe_advice``, so their text must state the safeguards itself."""
    manual = ("README.md", "docs/guide/*.md", "docs/operations/*.md", "docs/reference/*.md")
    deployment = ("deploy/**/*.yaml", "deploy/**/*.yml")
    assert not _findings(unsafe_in_prose, *manual, *deployment, "coord/server/http/ui/**/*.js")


def test_no_page_advises_renaming_a_data_directory_with_mv():
    """A second ``mv`` would put the directory inside the first one, and ``mv`` fails on a mount
    point.
    """
    renames = re.compile(r"\bmv (?:-\w+ )?(?:/var/lib/coord|data|node)/? .*")
    assert not _findings(renames.findall, "README.md", "docs/**/*.md", "docker-compose.yml")


def test_the_rejoin_empty_advice_has_the_safeguards():
    """Its ``--join`` keeps servers that all follow the advice from forming an empty cluster."""
    advice = safe_advice.rejoin_empty()

    assert GIVES_UP.search(advice)
    assert not DESTROYS.search(advice)
    assert not unsafe_in_prose(advice)
    assert "--join" in advice


@pytest.mark.parametrize(
    "advice",
    [
        "empty the directory, and the server will get the data from its peers",
        "Empty its data directory to let it join again",
        "stop those peers and empty theirs",
        "stop the servers and start them empty with --join",
        "move their data directories away",
        "enlarge the disk or delete other files on it",
        "delete the removed pods' volume claims",
        "kubectl delete pvc data-coord-3",
        "rm -rf /var/lib/coord",
        "run coord repair --dir data --force",
    ],
)
def test_the_checks_detect_unsafe_advice(advice):
    """Safeguards that come after the advice do not count."""
    assert unsafe_in_code(f"raise Error(f'{{cause}}: ' {advice!r})")
    assert unsafe_in_prose(f"{advice}. Use `coord restore` or a healthy majority. Move it aside.")


def test_advice_to_delete_data_is_unsafe_even_with_the_majority_check():
    """A majority can be lost a moment after the check."""
    assert unsafe_in_code("if_majority_holds_data('delete the data directory')")
    assert not unsafe_in_code("if_majority_holds_data('move the data directory aside')")
