"""Lets gRPC wait without blocking other greenlets, if gevent has patched the process."""

import importlib
import sys

# gRPC waits in gevent's pool of threads, which has ten by default. Each feed needs one, and each connection two.
THREADS_MIN = 1024

_is_prepared = False


def is_active() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def prepare() -> None:
    """Call this before opening a channel. A server may patch its workers long after they have imported this package."""
    global _is_prepared
    if _is_prepared or not is_active():
        return
    pool = sys.modules["gevent"].get_hub().threadpool
    pool.maxsize = max(pool.maxsize, THREADS_MIN)
    importlib.import_module("grpc.experimental.gevent").init_gevent()
    _is_prepared = True
