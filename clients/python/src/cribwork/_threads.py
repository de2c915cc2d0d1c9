"""Keeps gRPC's code off the main thread.

Signal handlers run there. If one raises an exception just after gRPC has taken the lock of a channel, the lock stays
taken, and every other thread that uses the channel waits for ever.
"""

import _thread
import os
import queue
import sys
import threading
import weakref
from collections.abc import Callable
from functools import partial

from . import _gevent

_NAME_PREFIX = "cribwork-"


def are_available() -> bool:
    """Return False if the program is so near its exit that Python runs no further thread."""
    return not sys.is_finalizing()


def start(name: str, work: Callable[[], object]) -> None:
    # Another kind of thread would keep the program from exiting.
    thread = threading.Thread(target=work, name=_NAME_PREFIX + name, daemon=True)
    if _must_hand_over():
        # `Thread.start` takes a lock too.
        _thread.start_new_thread(thread.start, ())
    else:
        thread.start()


def is_running(name: str = "") -> bool:
    """Return whether `start` has a thread of this name, or of any."""
    return any(thread.name.startswith(_NAME_PREFIX + name) for thread in threading.enumerate())


class _Worker:
    """A thread that runs jobs in order, until this object is dropped."""

    def __init__(self, name: str) -> None:
        self.jobs: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()
        self.process = os.getpid()
        # The reference becomes the last job. Unlike a finalizer, its callback cannot be interrupted.
        start(name, partial(_work, self.jobs, weakref.ref(self, self.jobs.put)))


def _work(jobs: queue.SimpleQueue[Callable[[], object]], last: object) -> None:
    while (job := jobs.get()) is not last:
        job()
        # The job refers to a connection, which must not outlive its client.
        del job


# Each holds at most one worker. The main thread takes it out to use it, so an interrupted job keeps its own.
_for_run: list[_Worker] = []
_for_post: list[_Worker] = []


def run[T](work: Callable[[], T]) -> T:
    """Return the result of some work, which goes on if the main thread is interrupted."""
    if not _must_hand_over():
        return work()
    results: queue.SimpleQueue[tuple[T] | BaseException] = queue.SimpleQueue()

    def job() -> None:
        try:
            results.put((work(),))
        except BaseException as error:
            results.put(error)

    worker = _take(_for_run, "caller")
    worker.jobs.put(job)
    result = results.get()
    _for_run[:] = [worker]
    if isinstance(result, BaseException):
        raise result
    return result[0]


def post(work: Callable[[], object]) -> None:
    """Have short work done, which raises no exception, after all that this thread has posted before."""
    if not _must_hand_over():
        work()
        return
    worker = _take(_for_post, "starter")
    worker.jobs.put(work)
    _for_post[:] = [worker]


def stop_workers() -> None:
    _for_run.clear()
    _for_post.clear()


def _take(idle: list[_Worker], name: str) -> _Worker:
    try:
        worker = idle.pop()
    except IndexError:
        return _Worker(name)
    # A forked process has none of its parent's threads.
    return worker if worker.process == os.getpid() else _Worker(name)


def _must_hand_over() -> bool:
    # Under gevent, all greenlets share the main thread.
    return threading.get_ident() == threading.main_thread().ident and not _gevent.is_active() and are_available()
