"""Searches the paths and values of a subtree for a substring, ignoring case, a page at a time.

The server keeps nothing between pages, so a client cancels a search by not asking for the next one.
The search covers only the paths that the client could list and the values that it may read.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from codecs import getincrementaldecoder
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from coord.model import authorization
from coord.model.errors import BadArgumentsError, NoNodeError
from coord.model.limits import KIB
from coord.model.paths import ROOT
from coord.model.steps import Steps
from coord.node.admin.arguments import integer_in
from coord.node.admin.subtree_walk import SubtreeWalk, cursor_of, is_inside, roots_of
from coord.protocol.native.search import FOUND_MAX, SCOPES, TEXT_MAX
from coord.store.tables.znode_record import packed_acl_of

if TYPE_CHECKING:
    from coord.store.query.reader import TreeReader

STEP_ZNODES: Final = 50
STEP_BYTES: Final = 16 * KIB
"""The search yields to the event loop after it has scanned this many bytes of values."""
PAGE_WORK: Final = 20_000
"""A page ends after this much work, so that the client soon gets the matches found so far. Each
znode counts as 1, and so does each KiB of its path and value."""
_VALUE_WORK: Final = 9
"""Reading a value adds this much to the page's work, in addition to 1 per KiB."""
PAGE_BYTES: Final = 256 * KIB
"""A page ends once the paths of its matches have this total length."""
CONTEXT_CHARS: Final = 30
"""The characters of an excerpt on each side of the match."""

_Decoder: Final = getincrementaldecoder("utf-8")


def search_page(
    reader: Callable[[], TreeReader], path: str, arguments: dict[str, Any], who: authorization.Who
) -> Steps[dict[str, Any]]:
    """Return one page of matches. Raises BadArgumentsError, NoAuthError, NoNodeError."""
    page, after = _Page(reader, path, arguments, who), cursor_of(arguments, path)
    roots = yield from roots_of(reader, path, who)
    if roots == [path] and reader().stat(path) is None:
        raise NoNodeError(f"znode {path} does not exist")
    following = yield from SubtreeWalk(reader, roots, who, STEP_ZNODES).page(after, page.visit)
    return {
        "found": page.found,
        "looked_at": page.looked_at,
        "is_partial": page.is_partial or roots != [path],
        "next": following,
    }


class _Page:
    """Collects the matches of one page. Values that the client may not read have no effect on where
    the page ends, so its end reveals nothing about them."""

    def __init__(
        self,
        reader: Callable[[], TreeReader],
        root: str,
        arguments: dict[str, Any],
        who: authorization.Who,
    ) -> None:
        text, scope = arguments.get("text"), arguments.get("in", "both")
        chroot = arguments.get("chroot", ROOT)
        if type(text) is not str or not 0 < len(text) <= TEXT_MAX:
            raise BadArgumentsError(f"the search text must have 1 to {TEXT_MAX} characters")
        if scope not in SCOPES:
            raise BadArgumentsError(f"in must be one of {', '.join(SCOPES)}")
        if type(chroot) is not str or not is_inside(root, chroot):
            raise BadArgumentsError(f"chroot must be {root} or one of its ancestors")
        self.found: list[tuple[str, bytes | None, list[str] | None]] = []
        """The path, the packed Stat if it may be read, and the excerpt if the value matches."""
        self.looked_at = 0
        self.is_partial = False
        self._reader = reader
        self._who = who
        self._word = text.casefold()
        self._in_paths, self._in_values = scope != "values", scope != "paths"
        self._chroot_chars = len(chroot.rstrip("/"))
        self._limit = integer_in("limit", arguments.get("limit", FOUND_MAX), 1, FOUND_MAX)
        self._work = self._path_bytes = self._unpaused_bytes = 0

    def visit(self, path: str, record: bytes) -> Steps[bool]:
        """Search one znode, and return whether the page is full."""
        packed = packed_acl_of(record)
        self.looked_at += 1
        self._work += 1 + len(path) // KIB
        is_match = self._in_paths and self._word in (path[self._chroot_chars :] or ROOT).casefold()
        stat = excerpt = None
        if packed:
            yield from self._reader().acl_loader.load(packed)
        tree = self._reader()  # Do not yield between checking the ACL and reading the value.
        if packed and not authorization.may_read(tree, path, self._who):
            self.is_partial = True
        elif self._in_values and (read := tree.get(path)):
            value, stat = read
            self._work += _VALUE_WORK + len(value) // KIB
            # Most values are short and do not match. Testing them directly is faster than
            # ``_search``.
            if len(value) > KIB or self._word in value.decode(errors="replace").casefold():
                excerpt = yield from self._search(value)
        elif is_match:
            stat = tree.stat(path)
        if is_match or excerpt:
            self.found.append((path, stat, excerpt))
            self._path_bytes += len(path)
        return (
            len(self.found) >= self._limit
            or self._work >= PAGE_WORK
            or self._path_bytes >= PAGE_BYTES
        )

    def _search(self, value: bytes) -> Steps[list[str] | None]:
        """Return the excerpt around the first match, or None. Invalid UTF-8 is decoded as
        U+FFFD."""
        decoder, text = _Decoder("replace"), ""
        for start in range(0, len(value), STEP_BYTES):
            end = start + STEP_BYTES
            self._unpaused_bytes += min(end, len(value)) - start
            if self._unpaused_bytes >= STEP_BYTES:
                self._unpaused_bytes = 0
                yield
            # Keep the end of the previous chunk, which can hold the start of a match and the
            # excerpt's text before it.
            text = text[-len(self._word) - CONTEXT_CHARS :]
            text += decoder.decode(value[start:end], final=end >= len(value))
            at = text.casefold().find(self._word)
            if at >= 0:
                text += decoder.decode(value[end : end + 4 * (CONTEXT_CHARS + 1)])
                return _excerpt(text, at, at + len(self._word))
        return None


def _excerpt(text: str, start: int, end: int) -> list[str]:
    """[before, match, after], given the match's bounds in the case-folded ``text``."""

    def folded_length(chars: int) -> int:
        return len(text[:chars].casefold())

    if folded_length(len(text)) > len(text):  # For example, "ß" folds to "ss".
        offsets = range(len(text) + 1)
        start = bisect_right(offsets, start, key=folded_length) - 1
        end = bisect_left(offsets, end, key=folded_length)
    before, after = text[:start], text[end:]
    if len(before) > CONTEXT_CHARS:
        before = "…" + before[-CONTEXT_CHARS:]
    if len(after) > CONTEXT_CHARS:
        after = after[:CONTEXT_CHARS] + "…"
    return [before, text[start:end], after]
