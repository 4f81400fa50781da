"""CoordError and its main subclasses.

A RequestError says why a request failed. ConnectionLostError and OperationTimeoutError mean that
no result arrived.
"""

from __future__ import annotations

from typing import ClassVar, Final, Self

OK: Final = 0
UNFORESEEN: Final = (ValueError, TypeError, OverflowError, RecursionError)
"""Exceptions that Python and msgpack raise for malformed client input."""


class CoordError(Exception):
    """The base class of coord's errors."""

    code: ClassVar[int] = -1
    """The error's number in the native protocol. It often equals ``zookeeper_code``."""
    zookeeper_code: ClassVar[int] = -1
    """The error's number in ZooKeeper's protocol."""
    definite: bool = False
    """True if the operation certainly was not applied, so that a retry is safe. Missing parents
    that the call created beforehand may remain."""
    limit: str = ""
    """On the server, the name of the limit that caused the error, for its log and metrics."""
    cause: str = ""
    """A machine-readable reason, such as a ``coord.model.causes.Cause``, or empty.

    :meta private:
    """
    missing_grant: tuple[str, str] | None = None
    """The (access, path) that the user's roles lack, for the server's log.

    :meta private:
    """

    def because(self, cause: str) -> Self:
        """Set ``cause`` and return the error.

        :meta private:
        """
        self.cause = str(cause)
        return self

    def at_limit(self, name: str) -> Self:
        """Set ``limit`` and return the error."""
        self.limit = name
        return self


class RequestError(CoordError):
    """The request failed. It changed nothing, unless ``definite`` is False.

    Missing parents that the call created beforehand remain.
    """

    definite = True


class NoNodeError(RequestError):
    """The znode, its parent, or another named object such as a user does not exist."""

    code = zookeeper_code = -101


class NoAuthError(RequestError):
    """The caller is not allowed to perform the operation.

    For example, an ACL or the user's roles do not allow the operation, or a login is required.
    """

    code = zookeeper_code = -102


class BadVersionError(RequestError):
    """A version, such as that of a znode, its ACL or the membership, is not the expected one.

    Read it again before a retry.
    """

    code = zookeeper_code = -103


class NoChildrenForEphemeralsError(RequestError):
    """An ephemeral znode cannot have children."""

    code = zookeeper_code = -108


class NodeExistsError(RequestError):
    """The znode, or another named object such as a user, already exists."""

    code = zookeeper_code = -110


class NotEmptyError(RequestError):
    """The znode has children.

    To delete it, delete the children first or pass ``recursive=True``.
    """

    code = zookeeper_code = -111


class SessionExpiredError(RequestError):
    """The session has ended or is unknown, or a recipe has lost its ephemeral znode.

    For a limited time after a session ends, its client can still look up its writes' results.
    """

    code = zookeeper_code = -112


class InvalidAclError(RequestError):
    """The ACL is empty, too long or otherwise invalid."""

    code = zookeeper_code = -114


class AuthFailedError(RequestError):
    """Authentication failed."""

    code = zookeeper_code = -115


class SessionMovedError(RequestError):
    """The session has moved to another connection, so this one is obsolete."""

    code = zookeeper_code = -118


class NotReadOnlyError(RequestError):
    """The server is read-only because it has no quorum."""

    code = zookeeper_code = -119


class NoWatcherError(RequestError):
    """There is no such watch on this connection."""

    code = zookeeper_code = -121


class ReconfigDisabledError(RequestError):
    """ZooKeeper's reconfig is disabled."""

    code = zookeeper_code = -123


class QuotaExceededError(RequestError):
    """A hard quota on this subtree would be exceeded."""

    code = zookeeper_code = -125


class BadArgumentsError(RequestError):
    """The request or an argument is invalid; the message says why."""

    code = zookeeper_code = -8


class UnimplementedError(RequestError):
    """The server, or the cluster's feature level, does not support the operation."""

    code = zookeeper_code = -6


class TransactionError(RequestError):
    """A transaction failed as a whole; see ``results``."""

    code = -200
    zookeeper_code = -1

    def __init__(self, message: str, results: tuple[int, ...] = ()) -> None:
        super().__init__(message)
        self.results = results
        """One number per operation. The failed operation has its :attr:`~CoordError.code`, earlier
        operations have 0, and later ones have -2. An error found before the transaction runs may
        give just one code.
        """


class GuardError(RequestError):
    """A lock or claim can no longer be used, for example because its fencing token is stale."""

    code = -201
    zookeeper_code = -103


class CompareError(RequestError):
    """A comparison in a transaction was false, or data changed after it was read."""

    code = -202
    zookeeper_code = -103


class TooLargeError(RequestError):
    """A size limit is exceeded, for example by a value, path, request or reply."""

    code = -203
    zookeeper_code = -8


class LimitError(RequestError):
    """A limit is reached, for example on watches or sessions, or data cannot be imported."""

    code = -204
    zookeeper_code = -127


class OverloadedError(RequestError):
    """The server or client is overloaded or temporarily unavailable; retry after a delay."""

    code = -205
    zookeeper_code = -127


class NotReadyError(RequestError):
    """The server cannot serve the request now, for example because it has no leader."""

    code = -206
    zookeeper_code = -4


class NoSpaceError(RequestError):
    """Disk space or the data quota is exhausted; deletes are still accepted."""

    code = -207
    zookeeper_code = -125


class CompactedError(RequestError):
    """The requested revision or past data is not available; read the current state again."""

    code = -208
    zookeeper_code = -8


class ListingExpiredError(RequestError):
    """A paged listing has expired or is unknown to this server; start it again."""

    code = -209
    zookeeper_code = -8


class SequenceGapError(RequestError):
    """An earlier write of the session, or a part of this write, is missing; resend in order."""

    code = -210
    zookeeper_code = -4


class ResultUnknownError(RequestError):
    """The outcome is unknown or partial, as when a retried write's result is no longer stored."""

    code = -211
    zookeeper_code = -1
    definite = False


class NotLeaderError(RequestError):
    """The operation needs the leader, which is unreachable, not ready or has changed."""

    code = -212
    zookeeper_code = -4


class MembershipError(RequestError):
    """A membership change, leadership transfer or upgrade was refused or did not finish."""

    code = -213
    zookeeper_code = -14


class ConnectionLostError(CoordError):
    """There is no connection, or no reply came; unless ``definite``, the outcome is unknown."""

    code = zookeeper_code = -4

    def __init__(self, message: str, *, definite: bool = False) -> None:
        super().__init__(message)
        self.definite = definite


class OperationTimeoutError(CoordError, TimeoutError):
    """The operation timed out; unless ``definite``, it may still be applied."""

    code = zookeeper_code = -7

    def __init__(self, message: str, *, definite: bool = False) -> None:
        super().__init__(message)
        self.definite = definite


class ProtocolError(CoordError):
    """A message or record is malformed, unexpected, unsupported or too large."""

    code = zookeeper_code = -5


class ConfigError(CoordError):
    """The configuration is invalid or cannot be used. ``exit_code`` follows sysexits.h."""

    code = -300
    exit_code = 78


class StorageError(CoordError):
    """An operation on a data directory, file or snapshot failed."""

    code = -301
    exit_code = 74


class CorruptionError(StorageError):
    """Data is damaged, incomplete or otherwise unusable."""

    code = -302


class ForeignDataError(StorageError):
    """The directory or file has unexpected contents, such as another cluster's or server's data."""

    code = -303


class DirectoryInUseError(StorageError):
    """Another process is using the directory."""

    code = -304


class NewerFormatError(StorageError):
    """The data was written by a newer version, and this one cannot use it."""

    code = -305


class MisuseError(CoordError):
    """The API was used incorrectly, for example after close or fork."""

    code = -306
    definite = True


class ForeignPathError(MisuseError):
    """The recipe's path holds unrelated data or is used by another recipe."""

    child = ""
    """The name of the child that caused the error, if one did.

    :meta private:
    """


def _index(root: type[CoordError]) -> dict[int, type[CoordError]]:
    found: dict[int, type[CoordError]] = {}
    for cls in root.__subclasses__():
        if "code" in cls.__dict__:
            assert cls.code not in found, f"two errors share code {cls.code}"
            found[cls.code] = cls
        found.update(_index(cls))
    return found


BY_CODE: Final[dict[int, type[CoordError]]] = _index(CoordError)


def from_code(code: int, message: str) -> CoordError:
    """Build the error for a protocol code. An unknown code gives a plain CoordError."""
    cls = BY_CODE.get(code, CoordError)
    return cls(message)
