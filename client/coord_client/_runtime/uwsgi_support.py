"""Adapts the blocking client to uWSGI, which embeds Python and offers the module ``uwsgi``."""

from __future__ import annotations

import functools
import sys
import threading
from collections.abc import Callable
from typing import Any, Final

from coord_client._runtime.log import log

_THREADS_WAIT_S: Final = 0.5

# The settings that let a worker's exit handlers close its session:
# - The master must stop workers gracefully, which it does by sending them SIGHUP. Otherwise a
#   worker that is serving a request skips its exit handlers.
# - Workers must ignore SIGTERM, which systemd sends to them as well as to the master. Otherwise a
#   worker starts to exit on SIGTERM, and the master's SIGHUP then interrupts its exit handlers.
# An empty SIGTERM handler is not enough. While SIGTERM is pending, the kernel can deliver the
# SIGHUP to one of the client's threads, and that thread cannot close its own client.
_STOP_ADVICE: Final = (
    "uWSGI may stop this worker without closing its session, so its locks and leadership would "
    "pass on only when that expires; set master = true, "
    "hook-master-start = unix_signal:15 gracefully_kill_them_all and "
    "hook-accepting = callint:sigignore 15"
)


def _uwsgi() -> Any:
    module = sys.modules.get("uwsgi")
    return module if hasattr(module, "has_threads") else None


def check_settings() -> None:
    """Warn if uWSGI's setup may break a new client or prevent closing it at exit."""
    if (uwsgi := _uwsgi()) is None:
        return
    if not uwsgi.has_threads:
        _warn_once(
            "uWSGI does not run the client's threads between requests, so caches will be out of "
            "date and the session will expire; set enable-threads = true"
        )
    # If uWSGI forks while a client's thread holds the GIL, the worker inherits a locked GIL. This
    # is only a warning, because the application may still close the client before the fork.
    is_spooler = getattr(uwsgi, "i_am_the_spooler", bool)()
    is_loading = not (uwsgi.worker_id() or uwsgi.mule_id() or is_spooler)
    if is_loading and (uwsgi.masterpid() or uwsgi.numproc > 1):
        _warn_once(
            "a client was started before uWSGI forks its workers, which cannot use it and may hang "
            "if it is still open; set lazy-apps = true, or do not call the per_process function at "
            "import and pass it to uwsgidecorators.postfork instead"
        )
    is_graceful = "gracefully_kill_them_all" in str(uwsgi.opt.get("hook-master-start"))
    if uwsgi.worker_id() and not (is_graceful and uwsgi.masterpid()):
        _warn_once(_STOP_ADVICE)
    if uwsgi.cores > 1 and "threads" in uwsgi.opt and uwsgi.version_info < (2, 0, 27):
        _warn_once(
            "this version of uWSGI may stop a worker that has several threads without closing its "
            "session; upgrade to uWSGI 2.0.27 or later, or use more processes instead of threads"
        )


@functools.cache
def _warn_once(text: str) -> None:
    log.warning("%s", text)


@functools.cache  # Once is enough, and a forked worker inherits the hook.
def close_despite_threads(close_all: Callable[[], None]) -> None:
    """Have a stopping uWSGI worker call ``close_all`` if Python's exit handlers cannot run.

    Python runs exit handlers only after all non-daemon threads have ended, but a thread in an
    election's ``run_forever`` keeps running until the client closes. The worker would thus remain
    the leader until uWSGI kills it a minute later. A gevent worker never runs Python's exit
    handlers.
    """
    if (uwsgi := _uwsgi()) is None:
        return
    previous = getattr(uwsgi, "atexit", None)

    def close_if_held_up() -> None:
        if any(not it.daemon and it is not threading.main_thread() for it in threading.enumerate()):
            close_all()

    def at_exit() -> None:
        try:
            if previous is not None:
                previous()
        finally:
            if uwsgi.loop == b"gevent":
                close_all()
            else:
                timer = threading.Timer(_THREADS_WAIT_S, close_if_held_up)
                timer.daemon = True
                timer.start()

    uwsgi.atexit = at_exit
