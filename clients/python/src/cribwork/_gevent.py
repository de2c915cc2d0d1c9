"""Lets gRPC wait without blocking other greenlets, if gevent has patched the process."""

import importlib
import sys

# gRPC waits in gevent's pool of threads, which has ten by default. Each feed needs one, and each connection two.
THREADS_MIN = 1024

_is_prepared = False


def is_active() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def needs_preparation() -> bool:
    """A program may patch itself long after it has imported this package, and even after its first call."""
    return not _is_prepared and is_active()


def prepare() -> None:
    """Call this while no channel is open."""
    global _is_prepared
    pool = sys.modules["gevent"].get_hub().threadpool
    pool.maxsize = max(pool.maxsize, THREADS_MIN)
    importlib.import_module("grpc.experimental.gevent").init_gevent()
    _is_prepared = True
