"""LiveConfig: the decoded value of a znode, with fallbacks for bad values and outages."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import json
import math
import os
import tomllib
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final, Generic, Literal, Self, TypeVar

from coord.model.errors import (
    BadArgumentsError,
    CompactedError,
    ConfigError,
    CoordError,
    MisuseError,
    NoAuthError,
    NoNodeError,
)
from coord.model.user_input import decode_text
from coord_client._api.arguments import check_function, checked_result
from coord_client._api.client import Client
from coord_client._api.defaults import NO_DEFAULT, Format
from coord_client._api.listeners import Callbacks, Progress
from coord_client._runtime.files import replace_file, set_aside
from coord_client._runtime.log import log, repr_of
from coord_client._runtime.statements import ASYNC_ONLY, enterable
from coord_client._runtime.threads import offload
from coord_client._session.operations import NotLoadedError
from coord_client._session.session import ConnectionState
from coord_client.caches.cache import NodeCache
from coord_client.caches.contents import CachedNode, CacheUpdate

T = TypeVar("T")
Source = Literal["cluster", "file", "default"]

FALLBACK_AFTER_S: Final = 1.0
"""How long start() waits for the cluster by default when a fallback value is available."""
_RECHECK_S: Final = 5.0
_MODEL_MARKS: Final = (
    "__dataclass_fields__",
    "__attrs_attrs__",
    "model_validate",  # pydantic 2, which warns if __fields__ is read
    "__fields__",  # pydantic 1
    "__struct_fields__",  # msgspec
    "_fields",  # NamedTuple
)


class DecodeError(ValueError):
    """A configuration value was rejected. ``__cause__`` is the underlying error."""


# Parse once at import. Python 3.15 loads part of the parser at its first use, which would otherwise
# block the event loop.
tomllib.loads("a = 1.0")


def _toml(data: bytes) -> Any:
    try:
        text = decode_text(data, "the value")
    except ConfigError as error:
        raise ValueError(str(error)) from None
    if not text.strip():  # An empty value is valid TOML, but would reset every setting.
        raise ValueError("the value is empty; write a comment for a document without settings")
    return tomllib.loads(text)


def _is_toml(data: bytes) -> bool:
    try:
        # Require "=", because the JSON list [1] is also a valid TOML table header.
        return b"=" in data and bool(_toml(data))
    except (ValueError, RecursionError):
        return False


def _write(path: str, file: Path, data: bytes | None) -> None:
    """Save the value of the znode at ``path``. If the znode is absent, ``data`` is None, and the
    file is renamed, because it may hold the last copy of the value."""
    if data is None:
        if copy := set_aside(file.resolve()):
            log.warning("configuration %s is absent, so %s was renamed to %s", path, file, copy)
        return
    file.parent.mkdir(parents=True, exist_ok=True)
    replace_file(file.resolve(), data, mode=0o600)  # Replace a symlink's target, not the link.


_DECODERS: Final[dict[str, Callable[[bytes], Any]]] = {"json": json.loads, "toml": _toml}


def _warn_of_model(path: str, kind: type) -> None:
    if any(hasattr(kind, mark) for mark in _MODEL_MARKS):
        log.warning(
            "configuration %s has a default of type %s, but a value from the cluster will be plain "
            "data such as a dict; pass convert=, for example lambda fields: %s(**fields)",
            path,
            kind.__name__,
            kind.__name__,
        )


class _ConfigCache(NodeCache):
    """A NodeCache that distinguishes an unreadable znode from an absent one."""

    def __init__(self, client: Client, path: str, report: Callable[[CoordError], None]) -> None:
        super().__init__(client, path)
        self._on_failure = report

    @property
    def may_miss_creation(self) -> bool:
        """Whether the znode is not cached, and the cache cannot load to see if it exists by now."""
        return self._error is not None and self.path not in self._contents

    @property
    def is_open(self) -> bool:
        return not self._is_closed

    @property
    def progress(self) -> Progress:
        return self._progress

    def _report(self, error: CoordError) -> None:
        self._on_failure(error)

    async def _run(self) -> None:
        checking = self._client.spawn(self._check_absence(), "coord-config-check")
        try:
            await super()._run()
        finally:
            checking.cancel()

    async def _check_absence(self) -> None:
        """Poll an absent znode, because a server of version 0.13 does not report the creation of
        an unreadable one."""

        def is_absent() -> bool:
            return self._feed is not None and self._contents.get(self.path) is None

        while True:
            await self._progress.until(is_absent)
            await asyncio.sleep(_RECHECK_S)
            try:
                await self._client.get(self.path, timeout_s=math.inf)
            except NoAuthError:
                pass
            except CoordError:
                continue
            if self._feed is not None and is_absent():
                self._feed.fail(CompactedError("the watch has omitted a change"))  # Force a reload.


class LiveConfig(Generic[T]):
    """A znode's decoded value, kept current. Use ``async with`` and read ``value``.

    If ``decode`` or ``convert`` raises, the error is reported and the last good value is kept.

    While the znode is absent, ``value`` is ``default``, even if there is a ``file``. That file is
    renamed to NAME.old, or NAME.old.2 and so on. Without a default, the last good value and the
    file are kept. An empty znode that does not decode counts as absent if it has never been set,
    and is otherwise a bad value.

    The last good value is saved to ``file``. Until the znode is known to be good or absent,
    ``value`` comes from that file, or else from ``default``. :meth:`require` accepts the default
    only if the znode is known to be absent.

    :param client: The client whose session is used.
    :param path: The absolute path of the znode.
    :param decode: "json", "toml" or a function of the znode's bytes.
    :param convert: A function that turns the result of ``decode`` into the application's type.
    :param default: The value to use until one is loaded, and while the znode is absent. It is not
        decoded or converted. A type checker infers the value's type from it or from ``convert``, so
        write an empty default as ``dict[str, Any]()``.
    :param file: A local file that keeps the last good value for a start during an outage.
    """

    def __init__(
        self,
        client: Client,
        path: str,
        decode: Format | Callable[[bytes], T] = "json",
        *,
        convert: Callable[[Any], T] | None = None,
        default: T = NO_DEFAULT,
        file: str | os.PathLike[str] | None = None,
    ) -> None:
        decoder = _DECODERS.get(decode) if isinstance(decode, str) else decode
        if not callable(decoder) and not inspect.iscoroutine(decoder):
            raise BadArgumentsError(f'decode must be "json", "toml" or a function, not {decode!r}')
        check_function("decode", decoder, may_yield=convert is not None)
        assert decoder is not None
        if convert is not None:
            check_function("convert", convert)
        elif decoder in _DECODERS.values():
            _warn_of_model(path, type(default))
        self._client = client
        self.path: Final = path
        """The path that this object follows."""
        self._decoder = decoder
        self._convert = convert
        self._file = None if file is None else Path(file).absolute()
        self._value = self._default = default
        self._data: bytes | None = None
        """The bytes that ``_value`` was decoded from."""
        self._source: Source = "default"
        self._revision = 0
        self._error: Exception | None = None
        self._saved: bytes | None = None
        self._saving: asyncio.Task[None] | None = None
        self._on_change: Callbacks[T] = Callbacks(path)
        self._on_error: Callbacks[Exception] = Callbacks(path)
        self._is_open = False
        self._warns_of_no_start = True
        self._cache = _ConfigCache(client, path, self._report)
        self._cache.on_change(self._changed)
        self._progress = self._cache.progress

    def __repr__(self) -> str:
        return repr_of(self, self.path, source=self._source, revision=self._revision)

    @enterable
    async def start(self, timeout_s: float | None = None) -> Self:
        """Get the first value and follow changes.

        If there is a fallback (a usable file or a default), this waits up to ``timeout_s``
        (default: 1 s) for the cluster. Loading then continues in the background.

        Without a fallback, a bad value raises DecodeError, and a timeout raises NoNodeError or
        OperationTimeoutError. NoAuthError can be raised even with a fallback.
        """
        self._warns_of_no_start = False
        if self._file is not None and self._data is None:
            await self._read_file(self._file)
        falls_back = timeout_s is None and self._has_value()
        limit_s = self._client.limit_s(FALLBACK_AFTER_S if falls_back else timeout_s)
        await self._cache.start(wait=False)
        self._is_open = True
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(limit_s):
                    await self._cache.wait_for(0, math.inf)
                    async for _ in self._cache.changes():
                        await self._wait_decoded()
                        if self._has_value() or isinstance(self._error, DecodeError):
                            break
            if timeout_s is None:  # The default timeout does not apply to a slow decode function.
                await self._wait_decoded()
            if not self._has_value():
                if isinstance(self._error, NoNodeError):
                    raise NoNodeError(f"{self._error}; create it, or pass default=")
                raise self._error or self._client.timed_out(f"reading {self.path}", limit_s)
        except BaseException:
            await self.close()
            raise
        return self

    async def close(self) -> None:
        """Stop following changes and finish saving the file. ``value`` remains readable."""
        self._is_open = False
        await self._cache.close()
        if self._saving is not None and not self._client.is_forked:
            await asyncio.wait([self._saving])

    __enter__ = ASYNC_ONLY

    async def __aenter__(self) -> Self:
        return self if self._is_open else await self.start()

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _has_value(self) -> bool:
        return self._value is not NO_DEFAULT

    @property
    def value(self) -> T:
        """The last good value. All readers share the object, so do not modify it.

        It is the default while the znode is absent, and until a good value is read; see
        :meth:`require`. Raises MisuseError in a forked child, which would never see another value.
        """
        self._before_read()
        if not self._has_value():
            raise MisuseError(f"the configuration at {self.path} has no value yet; start it first")
        if self._warns_of_no_start:
            self._warns_of_no_start = False
            log.warning("configuration %s is read before start(), so it has its default", self.path)
        self._cache.warn_if_client_closed()
        return self._value

    @property
    def is_loaded(self) -> bool:
        """Whether ``value`` has been loaded from the cluster or the file.

        The default also counts as loaded while the znode is known to be absent.

        This property stays true during an outage; see :attr:`is_stale`.
        """
        # Another thread sets _source before it clears the NoNodeError, and sets that error before
        # it resets _source. Checking on both sides of _source covers both changes.
        return self._stands_in() or self._source != "default" or self._stands_in()

    def _stands_in(self) -> bool:
        return self._is_absent() and self._has_value()

    def _is_absent(self) -> bool:
        # A refused login does not count: as in an outage, the znode was last known to be absent.
        self._before_read()
        return not self._cache.may_miss_creation and isinstance(self._error, NoNodeError)

    def require(self) -> T:
        """Return ``value`` if :attr:`is_loaded`. Otherwise raise NotLoadedError with the reason."""
        if not self.is_loaded:
            raise NotLoadedError(
                f"the configuration at {self.path} is not loaded: {self._why_not_loaded()}"
            )
        return self.value

    def _why_not_loaded(self) -> str:
        if (error := self.error) is not None:
            return str(error)
        if not self._cache.is_open:
            return "it has not been started, or has been closed"
        if self._client.state is not ConnectionState.CONNECTED:
            return "the client is not connected"
        return "it is still being read"

    async def wait_loaded(self, timeout_s: float | None = None) -> T:
        """Wait for :attr:`is_loaded` for up to ``timeout_s`` (None: no limit); return ``value``.

        The wait continues through outages and bad values. Raises OperationTimeoutError. A
        LiveConfig that is neither loaded nor open raises MisuseError or the client's fatal error.
        """
        try:
            async with asyncio.timeout(None if timeout_s == math.inf else timeout_s):
                while not self.is_loaded:
                    if not self._cache.is_open:
                        raise self._client.failure or MisuseError(
                            f"the configuration at {self.path} is not open"
                        )
                    await self._progress.next()
        except TimeoutError:
            what = f"loading {self.path} ({self._why_not_loaded()})"
            raise self._client.timed_out(what, timeout_s) from None
        return self.value

    @property
    def source(self) -> Source:
        """Where ``value`` came from: "cluster", "file" or "default"."""
        self._before_read()
        return self._source

    @property
    def revision(self) -> int:
        """The revision that wrote ``value``; 0 if it came from the file or the default."""
        self._before_read()
        return self._revision

    @property
    def error(self) -> Exception | None:
        """The error that makes the znode unusable, such as DecodeError or NoNodeError, or None.

        A loss of access is NoAuthError or AuthFailedError; see Cache.error.

        The "json" and "toml" decoders reject an empty znode. That is NoNodeError if there is a
        default and the znode has never been set.
        """
        self._before_read()
        return self._cache.error or self._error

    @property
    def is_stale(self) -> bool:
        """Whether the local copy of the znode is stale; see Cache.is_stale."""
        return self._cache.is_stale

    def on_change(self, callback: Callable[[T], object]) -> Callable[[], None]:
        """Call ``callback`` with each new value from the cluster; see Cache.on_change.

        It is also called when the value returns to the default, but not with the initial default or
        the file's value. :meth:`changes` includes those.
        """
        self._client.check_process()
        return self._on_change.add(callback)

    def on_error(self, callback: Callable[[Exception], object]) -> Callable[[], None]:
        """Call ``callback`` with errors of the znode (see :attr:`error`) and of the file.

        If the znode is absent at the first load, NoNodeError is reported only if ``value`` came
        from the file.
        """
        self._client.check_process()
        return self._on_error.add(callback)

    def changes(self) -> ConfigValues[T]:
        """Iterate over the current value and later ones. A slow reader gets only the latest."""
        return ConfigValues(self._cache.changes(), lambda: self._value)

    async def wait_for(self, revision: int | None = None, timeout_s: float | None = None) -> T:
        """Wait until this object has seen ``revision``; return ``value``. See Cache.wait_for.

        :param revision: The revision to reach, such as the :attr:`Stat.mzxid` of a write. None
            means every write that was acknowledged before the call.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        await self._cache.wait_for(revision, timeout_s)
        return self.value

    def _decode(self, data: bytes, origin: str) -> T:
        try:
            value: T = checked_result("decode", self._decoder(data))
            if self._convert is not None:
                value = checked_result("convert", self._convert(value))
        except Exception as error:
            text = f"cannot decode {origin}: {type(error).__name__}: {error}"
            if self._decoder is json.loads and _is_toml(data):
                text += '; it looks like TOML, so pass decode="toml"'
            raise DecodeError(text) from error
        return value

    # The blocking client overrides the next four methods to decode on another thread.

    def _before_read(self) -> None:
        self._client.check_process()

    def _changed(self, update: CacheUpdate) -> None:
        self._apply(update, self._cache.node, lambda it: self._decode(it.data, self._origin(it)))

    async def _decode_soon(self, data: bytes, origin: str) -> T:
        return self._decode(data, origin)

    async def _wait_decoded(self) -> None:
        """Wait until the updates that the cache has reported so far have been decoded."""

    def _origin(self, node: CachedNode) -> str:
        return f"{self.path} at revision {node.mzxid}"

    def _apply(
        self, update: CacheUpdate, node: CachedNode | None, value_of: Callable[[CachedNode], T]
    ) -> None:
        previous_error = self._error
        if node is None:
            self._apply_absence("does not exist", was_deleted=bool(update.changes))
            return
        is_new = node.data != self._data
        if is_new:
            try:
                self._value = value_of(node)
            except DecodeError as error:
                if not node.data and not node.version and self._default is not NO_DEFAULT:
                    self._apply_absence("is empty", was_deleted=False)
                else:
                    self._error = error
                    self._report(error)
                return
        self._data, self._revision = node.data, node.mzxid
        self._source, self._error = "cluster", None
        if previous_error is not None:
            log.info("configuration %s now has a good value, of revision %d", self.path, node.mzxid)
        self._save_soon()
        if is_new:
            self._on_change.call(self._value)

    def _apply_absence(self, state: str, *, was_deleted: bool) -> None:
        had_value, had_error = self._source != "default", self._error is not None
        self._error = error = NoNodeError(f"znode {self.path} {state}")
        has_default = self._default is not NO_DEFAULT
        if has_default:
            self._value, self._data, self._revision = self._default, None, 0
            self._source = "default"
            self._save_soon()  # A start during an outage must not bring the old value back.
        if was_deleted or had_value:
            self._report(error)
        if has_default and (had_value or not had_error):
            log.info("configuration %s uses its default: %s", self.path, error)
        if has_default and had_value:
            self._on_change.call(self._value)

    def _save_soon(self) -> None:
        if self._file is not None and (self._saving is None or self._saving.done()):
            self._saving = self._client.spawn(self._save(self._file), "coord-config-save")

    def _report(self, error: Exception) -> None:
        log.warning("configuration %s: %s", self.path, error)
        self._on_error.call(error)

    async def _read_file(self, file: Path) -> None:
        try:
            data = await offload(file.read_bytes, "coord-config-file")
            self._value = await self._decode_soon(data, str(file))
        except FileNotFoundError:
            return
        except (OSError, DecodeError) as error:
            self._report(error)
        else:
            self._data, self._saved, self._source = data, data, "file"

    async def _save(self, file: Path) -> None:
        while (data := self._data) != self._saved:
            try:
                await offload(partial(_write, self.path, file, data), "coord-config-file")
            except OSError as error:
                self._report(error)
                return
            self._saved = data


class ConfigValues(Generic[T]):
    """Yields the values of a LiveConfig or service discovery view until that object is closed."""

    def __init__(self, updates: AsyncIterator[object], current: Callable[[], T]) -> None:
        self._updates = updates
        self._current = current
        self._last: T = NO_DEFAULT

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while self._current() is self._last:
            await anext(self._updates)
        self._last = self._current()
        return self._last
