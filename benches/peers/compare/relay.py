"""Relay addresses that add a round-trip delay in front of servers."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from compare import programs
from harness.ports import free_address
from harness.process import Process


@contextmanager
def delayed(addresses: Sequence[str], rtt_ms: int, directory: Path) -> Iterator[list[str]]:
    """Yield the address to advertise for each of `addresses`. Without a round trip, there is no relay."""
    if not rtt_ms:
        yield list(addresses)
        return
    fronts = [free_address() for _ in addresses]
    routes = [f"{front}={address}" for front, address in zip(fronts, addresses, strict=True)]
    with Process([programs.go("relay"), "-round-trip", f"{rtt_ms}ms", *routes], directory / "relay.log") as relay:
        for front in fronts:
            relay.wait_until_listening(front)
        yield fronts
