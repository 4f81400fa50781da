"""The rule that ends a stream that follows ACLs when its client may not read the stream's znode.

The client gets no event that it may not read, so its cache would go on looking current. The stream
is cancelled as if its history were compacted. The cache then loads again, and is refused.
"""

from __future__ import annotations

from typing import Final

from coord.model.events import ChangeKind

LOCKED_OUT: Final = "this connection may not read the watched znode; list it again"
LOCKOUT_KINDS: Final = frozenset(map(int, (ChangeKind.ACL, ChangeKind.CREATED, ChangeKind.DELETED)))
"""The changes of a stream's own znode that end the stream if the client may not read them. A new
value does not, so that a locked-out cache can wait on its stream without any request."""
