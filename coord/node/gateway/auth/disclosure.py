"""Describes which znode values a request has disclosed, for its audit record.

All protocols use the same two keys, so one query covers them all. ``values`` lists single znodes.
``values_under`` lists whole subtrees, as for a recursive watch or a backup.
"""

from __future__ import annotations

from os.path import commonprefix
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.model import requests as rq
from coord.model.errors import OK, NoAuthError
from coord.model.limits import KIB
from coord.model.paths import ROOT, is_inside
from coord.protocol.native.server import PackedArray
from coord.watch.registry import StreamMode

if TYPE_CHECKING:
    from collections.abc import Sequence

LISTED_CHARS_MAX: Final = 128 * KIB
"""If the disclosed paths are longer in total, a record names one subtree that contains them all."""
_COMPARED_CHARS_MAX: Final = 4 * KIB
"""How much of each path is compared to find a common ancestor. The comparison is slow."""


class Disclosure(NamedTuple):
    """The znodes whose values a client may have learned, in whole or in part."""

    values: Sequence[str] = ()
    values_under: Sequence[str] = ()

    def bounded(self) -> Disclosure:
        """Return a disclosure that covers this one, and is short enough for a record."""
        paths = [*self.values, *self.values_under]
        if sum(map(len, paths)) <= LISTED_CHARS_MAX:
            return self
        starts = [it[:_COMPARED_CHARS_MAX] for it in paths]
        prefix = commonprefix(starts)  # noqa: RUF071 - commonpath would split every long path
        return Disclosure(values_under=[prefix.rpartition("/")[0] or ROOT])


NOTHING: Final = Disclosure()


def of_subtree(path: str, *, is_recursive: bool = True) -> Disclosure:
    return Disclosure(values_under=[path]) if is_recursive else Disclosure([path])


def of_search(page: dict[str, Any]) -> Disclosure:
    """Return the znodes whose values a page of search results quotes."""
    return Disclosure([path for path, _, excerpt in page["found"] if excerpt])


def of_reply(request: Any, body: Any) -> Disclosure:
    """Return what a successful request, other than a transaction, has disclosed."""
    kind = type(request)
    if kind is rq.Get:
        return Disclosure([request.path])
    if kind is rq.MultiRead:
        reads = zip(request.reads, body, strict=True)
        return Disclosure([it.path for it, one in reads if type(it) is rq.Get and one[0] == OK])
    if kind is rq.Watch and request.with_values:
        return of_subtree(request.path, is_recursive=request.mode == StreamMode.RECURSIVE)
    if kind is rq.ListWatch and request.with_values:
        return of_subtree(request.path)
    return _of_admin_reply(request, body) if kind is rq.Admin else NOTHING


def of_comparisons(request: Any, codes: Sequence[int] = ()) -> Disclosure:
    """Return the znodes whose values a transaction may have compared, and so partly revealed.

    ``codes`` has a failed transaction's per-operation result codes, if known. Operations after the
    failed one have not run.
    """
    if type(request) is not rq.Multi:
        return NOTHING
    operations = request.operations
    for index, code in enumerate(codes):
        if code != OK:
            operations = operations[: index if code == NoAuthError.code else index + 1]
            break
    paths = (it.path for it in operations if type(it) is rq.Compare and it.field == "value")
    return Disclosure(list(dict.fromkeys(paths)))


def _of_admin_reply(request: rq.Admin, body: Any) -> Disclosure:
    if request.op == rq.SEARCH:
        return of_search(body[0])
    if request.op == rq.HISTORY:
        return _of_history(request.arguments, body[0])
    return of_subtree(ROOT) if request.op in {rq.BACKUP, rq.LOG_TAIL} else NOTHING


def _of_history(arguments: dict[str, Any], page: Any) -> Disclosure:
    """Return what a page of history disclosed. A page can show znodes other than the requested
    one, such as an ancestor, even if the request is not recursive."""
    path, shown = str(arguments["path"]), []
    if isinstance(page, PackedArray):
        page = page.source
    if isinstance(page, dict):
        states = list(page.get("states", {}).items())
        states += [(it["path"], it[at]) for it in page.get("znodes", ()) for at in ("then", "now")]
        shown = [name for name, state in states if state and state["data"]]
    if arguments.get("recursive"):
        return Disclosure([it for it in dict.fromkeys(shown) if not is_inside(it, path)], [path])
    return Disclosure(list(dict.fromkeys([path, *shown])))
