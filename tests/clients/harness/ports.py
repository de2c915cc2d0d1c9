"""Free loopback ports."""

import random
import socket

HOST = "127.0.0.1"

# Below the ephemeral range, so that no outgoing connection takes the port of a node while that node is down.
# Above the range of the Rust tests, which may run at the same time.
_unused = random.sample(range(28_000, 32_000), 4_000)


def free_address() -> str:
    """Return a HOST:PORT that is free now and that this process has not returned before."""
    while True:
        port = _unused.pop()
        with socket.socket() as probe:
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
        return f"{HOST}:{port}"


def is_listening(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0
