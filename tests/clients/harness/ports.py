"""Free loopback ports."""

import fcntl
import os
import random
import socket
from pathlib import Path

HOST = "127.0.0.1"

# Below the ephemeral range, so that no outgoing connection takes the port of a node while that node is down.
# Above the range of the Rust tests, which may run at the same time.
_unused = random.sample(range(28_000, 32_000), 4_000)
# Suites may run side by side. Each locks the bytes at its ports' offsets in this file, until it exits.
_reservations = os.open(Path(os.environ["CLIENTS_CACHE"], "ports.lock"), os.O_CREAT | os.O_WRONLY, 0o600)


def free_address() -> str:
    """Return a HOST:PORT that is free now and that no running process has reserved."""
    while True:
        port = _unused.pop()
        with socket.socket() as probe:
            try:
                probe.bind((HOST, port))
                # A child that another thread is starting has a copy of this socket, which must not block the port.
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                fcntl.lockf(_reservations, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
            except OSError:
                continue
        return f"{HOST}:{port}"


def is_listening(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0
