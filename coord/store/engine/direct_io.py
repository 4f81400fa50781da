"""Durable writes with Linux asynchronous direct I/O, one at a time, signalled through an eventfd.

This avoids a writer thread, which costs about twenty system calls and interpreter lock handoffs per
commit. libc does not wrap the AIO system calls, so they are made by number (``linux/aio_abi.h``).
"""

from __future__ import annotations

import ctypes
import errno
import mmap
import os
import platform
import select
import sys
from pathlib import Path
from struct import Struct
from typing import Any, Final

_CALLS: Final = {"x86_64": (206, 207, 208, 209), "aarch64": (0, 1, 4, 2)}
"""The system call numbers of io_setup, io_destroy, io_getevents and io_submit."""
_PWRITE: Final = 1
_EVENTFD: Final = 1
_DSYNC: Final = 2
_IOCB: Final = Struct("<QIIHhIQQqQII")
"""``struct iocb``: data, key, rw_flags, opcode, priority, fd, buffer, bytes, offset, reserved,
flags, resfd."""
_EVENT: Final = Struct("<QQqq")
"""``struct io_event``: data, iocb, result, second result."""
_COUNTER_BYTES: Final = 8
"""The size of an eventfd's counter. Reading the counter resets it."""
ALIGNMENT: Final = 4096


def _open(path: Path) -> tuple[tuple[int, int, int, int], int, int]:
    """Return the system call numbers, the file's descriptor and an eventfd. Raises OSError if the
    platform is unsupported or O_DIRECT is refused."""
    calls = _CALLS.get(platform.machine())
    # A Python that was built against an old C library has no eventfd.
    if sys.platform == "linux" and calls is not None and hasattr(os, "eventfd"):
        fd = os.open(path, os.O_RDWR | os.O_DIRECT)
        try:
            return calls, fd, os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        except OSError:
            os.close(fd)
            raise
    raise OSError(errno.ENOSYS, "asynchronous direct I/O is not available")


class DirectFile:
    """An existing file, written in whole blocks of ALIGNMENT bytes.

    Invariant: at most one write is in flight, and ``_buffer`` holds its bytes until it completes.
    """

    def __init__(self, path: Path, bytes_max: int) -> None:
        """``bytes_max`` is the size of the largest write. Raises OSError if the platform is
        unsupported, the file system refuses O_DIRECT, or the kernel or a container refuses
        io_setup."""
        calls, self._fd, event = _open(path)
        self.event = event
        """An eventfd that becomes readable when the write completes. The caller then calls
        ``is_over`` and ``result``."""
        self._setup, self._destroy, self._getevents, self._submit = calls
        self._call: Any = ctypes.CDLL(None, use_errno=True).syscall
        self._call.restype = ctypes.c_long
        self._context = ctypes.c_ulong(0)
        try:
            self._checked(self._setup, 1, ctypes.byref(self._context))
        except OSError:
            os.close(self.event)
            os.close(self._fd)
            raise
        self._buffer = mmap.mmap(-1, bytes_max)
        self._address = ctypes.addressof(ctypes.c_char.from_buffer(self._buffer))
        self._block = ctypes.create_string_buffer(_IOCB.size)
        self._blocks = (ctypes.c_void_p * 1)(ctypes.addressof(self._block))
        self._outcome = ctypes.create_string_buffer(_EVENT.size)
        self._expected = 0

    def _checked(self, number: int, *arguments: Any) -> int:
        done: int = self._call(number, *arguments)
        if done < 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
        return done

    def write(self, data: bytes, offset: int) -> None:
        """Start a durable write of ``data`` at ``offset``, a multiple of ALIGNMENT. The rest of the
        last block is overwritten with arbitrary bytes. Raises OSError."""
        assert not self._expected, "one write at a time"
        size = -(-len(data) // ALIGNMENT) * ALIGNMENT
        self._buffer[: len(data)] = data
        fields = (0, 0, _DSYNC, _PWRITE, 0, self._fd, self._address, size, offset, 0, _EVENTFD)
        _IOCB.pack_into(self._block, 0, *fields, self.event)
        self._checked(self._submit, self._context, 1, self._blocks)
        self._expected = size

    def is_over(self) -> bool:
        """Whether the write has completed. This resets ``event``, so it returns True at most once
        for each write."""
        try:
            os.read(self.event, _COUNTER_BYTES)
        except BlockingIOError:
            return False
        return True

    def wait(self) -> None:
        """Block until the write completes, and reset ``event``."""
        end = select.poll()
        end.register(self.event, select.POLLIN)
        end.poll()
        os.read(self.event, _COUNTER_BYTES)

    def result(self) -> OSError | None:
        """Collect the completed write and return its error, or None if it succeeded."""
        assert self._expected, "a write has begun"
        expected, self._expected = self._expected, 0
        self._checked(self._getevents, self._context, 1, 1, self._outcome, None)
        written = _EVENT.unpack(self._outcome)[2]
        if written < 0:
            return OSError(-written, os.strerror(-written))
        if written != expected:
            return OSError(errno.EIO, f"{written} of {expected} bytes were written")
        return None

    def close(self) -> None:
        assert not self._expected, "a write is under way"
        self._call(self._destroy, self._context)
        os.close(self.event)
        os.close(self._fd)
