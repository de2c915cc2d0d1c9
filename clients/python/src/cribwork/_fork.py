"""Closes all connections before the process forks, so that the child starts gRPC afresh.

A child that inherits a running gRPC hangs or crashes, depending on the version and on what other threads were doing.
Afterwards both processes connect again when they need to, and their feeds resume.
"""

import os
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

from . import _threads

# A call that takes longer is cancelled, and counts as lost.
CALLS_SECONDS_MAX = 3.0
# gRPC ends its threads in the background once its last channel is closed. Old versions take a second.
SHUTDOWN_SECONDS_MAX = 5.0
# Where the threads cannot be listed, the fork waits for so long.
SHUTDOWN_SECONDS_ASSUMED = 0.1
POLL_SECONDS = 0.001

_THREADS = Path("/proc/self/task")
_GRPC_THREAD_NAMES = ("event_engine", "grpc_", "lifeguard", "timer_manager", "default-executo", "resolver-execut")


class Closable(Protocol):
    @property
    def has_calls(self) -> bool: ...

    def close(self) -> None: ...


_connections: set[weakref.ref[Closable]] = set()
_forking_threads: list[int] = []
_closings: set[object] = set()
_is_installed = False
_has_connected = False
# Set once gRPC has kept running without our connections. Another library then uses it, and no fork waits for it again.
_is_shared = False


def is_under_way() -> bool:
    return bool(_forking_threads)


def watch(connection: Closable) -> None:
    _connections.add(weakref.ref(connection, _connections.discard))


@contextmanager
def closing() -> Iterator[None]:
    """Have a fork wait for this block. The thread that closes the last channel also shuts gRPC down."""
    token = object()
    _closings.add(token)
    try:
        yield
    finally:
        _closings.discard(token)


def install() -> None:
    """Call this after opening a channel. gRPC has then registered its own handlers, so ours must be registered again.

    Python runs the newest first, and gRPC's would stop the threads for which closing a channel waits.
    """
    global _has_connected, _is_installed
    _has_connected = True
    if not _is_installed:
        _is_installed = True
        _register()


def _register() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_prepare, after_in_parent=_resume, after_in_child=_begin_child)


def close_connections() -> None:
    """Close all connections of the process, after a short wait for their calls."""
    connections = [connection for reference in _connections.copy() if (connection := reference())]
    _poll(lambda: not any(connection.has_calls for connection in connections), CALLS_SECONDS_MAX)
    for connection in connections:
        connection.close()


def _prepare() -> None:
    global _has_connected, _is_shared
    # Threads that fork at the same time take turns.
    _forking_threads.append(threading.get_ident())
    _poll(lambda: _forking_threads[0] == threading.get_ident(), CALLS_SECONDS_MAX + SHUTDOWN_SECONDS_MAX)
    close_connections()
    if not _has_connected:
        return
    if not _THREADS.is_dir():
        time.sleep(SHUTDOWN_SECONDS_ASSUMED)
    elif not _is_shared:
        _is_shared = not _poll(_has_grpc_ended, SHUTDOWN_SECONDS_MAX)
    _has_connected = False


def _resume() -> None:
    with suppress(ValueError):
        _forking_threads.remove(threading.get_ident())


def _begin_child() -> None:
    _forking_threads.clear()
    _closings.clear()


def _has_grpc_ended() -> bool:
    _threads.stop_workers()
    if _closings or _threads.is_running():
        return False
    for thread in _THREADS.iterdir():
        # The thread may have ended since it was listed.
        with suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "comm").read_text(errors="replace").startswith(_GRPC_THREAD_NAMES):
                return False
    return True


def _poll(condition: Callable[[], bool], seconds: float) -> bool:
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            return False
        time.sleep(POLL_SECONDS)
    return True


# A fork may also come while another thread opens the first channel.
_register()
