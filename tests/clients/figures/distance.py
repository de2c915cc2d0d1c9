"""Relays on loopback whose delay depends on the process that connects."""

import asyncio
import os
import socket
import struct
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress

# The chunks that one direction of a connection holds back.
CHUNKS_MAX = 1024
# From Linux's headers.
NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST = 4, 20, 1


def _link(source: tuple[str, int], target: tuple[str, int]) -> str | None:
    """Return what the file descriptor of a connection's dialling end links to, or None if that end is closed.

    It uses sock_diag(7). Reading /proc/net/tcp instead would stall all relays when many nodes connect at once.
    """
    ends = struct.pack("!HH16s16s", source[1], target[1], socket.inet_aton(source[0]), socket.inet_aton(target[0]))
    # Any state, interface and cookie.
    query = struct.pack("=BBxxi36sIq", socket.AF_INET, socket.IPPROTO_TCP, -1, ends, 0, -1)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(struct.pack("=IHH8x", 16 + len(query), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST) + query)
        kind, inode = struct.unpack_from("=4xH78xI", kernel.recv(4096))
    return f"socket:[{inode}]" if kind == SOCK_DIAG_BY_FAMILY and inode else None


def _owns(pid: int, link: str) -> bool:
    with suppress(OSError):
        for descriptor in reversed(os.listdir(f"/proc/{pid}/fd")):
            with suppress(OSError):
                if os.readlink(f"/proc/{pid}/fd/{descriptor}") == link:
                    return True
    return False


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float) -> None:
    now = asyncio.get_running_loop().time
    chunks = asyncio.Queue[tuple[float, bytes]](CHUNKS_MAX)

    async def receive() -> None:
        with suppress(OSError):
            while chunk := await reader.read(1 << 16):
                await chunks.put((now() + delay, chunk))
        await chunks.put((now() + delay, b""))

    receiving = asyncio.create_task(receive())
    with suppress(OSError):
        while True:
            due, chunk = await chunks.get()
            await asyncio.sleep(due - now())
            if not chunk or writer.is_closing():
                break
            writer.write(chunk)
            await writer.drain()
    receiving.cancel()
    writer.close()


class Relays:
    """Relays that run in a thread until the program ends. They do not delay TCP's own handshake."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def add(self, front: str, target: str, round_trips_ms: Callable[[], Mapping[int, int]]) -> None:
        """Relay `front` to `target`. `round_trips_ms` gives the delays by process id; other processes have none."""
        host, port = front.split(":")

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                answers, requests = await asyncio.open_connection(*target.split(":"))
            except OSError:
                writer.close()
                return
            link = _link(writer.get_extra_info("peername"), (host, int(port)))
            delay = next((ms for pid, ms in round_trips_ms().items() if ms and link and _owns(pid, link)), 0) / 2000
            await asyncio.gather(_copy(reader, requests, delay), _copy(answers, writer, delay))

        asyncio.run_coroutine_threadsafe(asyncio.start_server(serve, host, port), self._loop).result()
