"""Relays on loopback whose delay depends on the process that connects."""

import asyncio
import os
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

# The chunks that one direction of a connection holds back.
CHUNKS_MAX = 1024


def _socket(source_port: int, target_port: int) -> str | None:
    """Return what the file descriptor of a connection's dialling end links to."""
    for line in Path("/proc/net/tcp").read_text().splitlines():
        fields = line.split()
        if fields[1].endswith(f":{source_port:04X}") and fields[2].endswith(f":{target_port:04X}"):
            return f"socket:[{fields[9]}]"
    return None


def _owns(pid: int, socket: str | None) -> bool:
    with suppress(OSError):
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            with suppress(OSError):
                if os.readlink(f"/proc/{pid}/fd/{descriptor}") == socket:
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
            socket = _socket(writer.get_extra_info("peername")[1], int(port))
            delay = next((ms for pid, ms in round_trips_ms().items() if ms and _owns(pid, socket)), 0) / 2000
            await asyncio.gather(_copy(reader, requests, delay), _copy(answers, writer, delay))

        asyncio.run_coroutine_threadsafe(asyncio.start_server(serve, host, port), self._loop).result()
