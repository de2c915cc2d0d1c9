"""A node's peak memory under concurrent large scans, and the latency of another client's point reads meanwhile."""

import itertools
import multiprocessing
import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from threading import Event

from figures import wire
from figures.report import Outcome, figure, say
from harness import rpc
from harness.cluster import Cluster, running_cluster
from harness.wait import wait_for

RSS_MAX_MIB = 1536
SCANS = 32
ROWS = 10_240
VALUE_SIZE = 10_240
# How long the clients that do not read keep their connections.
UNREAD_S = 15
POINT_KEY = b"\x01point"


def read_points(address: str, context: dict[str, object], parent: Connection) -> None:
    """Read one key until the parent sends a message, then answer with the latencies in milliseconds."""
    request = rpc.kvrpcpb.RawGetRequest(context=context, key=POINT_KEY)
    latencies: list[float] = []
    with rpc.connect(address) as channel:
        while not parent.poll(0.005):
            begun = time.monotonic()
            answer = rpc.unary(channel, "/tikvpb.Tikv/RawGet", request, rpc.kvrpcpb.RawGetResponse)
            if answer.value != b"value":
                raise RuntimeError(f"a point read got: {answer}")
            latencies.append((time.monotonic() - begun) * 1000)
            if len(latencies) == 1:
                parent.send("connected")
    parent.send(sorted(latencies[1:]))


@contextmanager
def point_reads(address: str, context: dict[str, object], measured: dict[str, float]) -> Iterator[None]:
    """Measure point reads in a process of their own, so that they do not wait for this process's interpreter lock."""
    here, there = multiprocessing.Pipe()
    reader = multiprocessing.get_context("spawn").Process(target=read_points, args=(address, context, there))
    reader.start()
    there.close()
    try:
        here.recv()
        yield
        here.send("stop")
        latencies = here.recv()
        for name, share in [("get_p50_ms", 0.5), ("get_p99_ms", 0.99), ("get_max_ms", 1)]:
            measured[name] = round(latencies[int(share * (len(latencies) - 1))], 1)
    finally:
        reader.kill()
        reader.join()


def scan_once(address: str, scan: wire.Scan) -> None:
    """Repeat the scan while the node says that it is busy, as a client does, and check that all rows arrive."""

    def served() -> bool:
        closed = Event()
        with ExitStack() as stack:
            stack.callback(closed.set)
            error, rows = scan.receive(scan.send(stack.enter_context(rpc.connect(address)), closed))
        if error.HasField("server_is_busy"):
            return False
        if len(rows) != ROWS or any(len(row.value) != VALUE_SIZE for row in rows):
            raise RuntimeError(f"a scan returned {len(rows)} rows, not {ROWS} of {VALUE_SIZE} bytes: {error}")
        return True

    wait_for("a scan to be served", served, interval=0.1)


def scan_and_read(address: str, scan: wire.Scan) -> None:
    with ThreadPoolExecutor(SCANS) as pool:
        list(pool.map(scan_once, [address] * SCANS, [scan] * SCANS))


def scan_without_reading(address: str, scan: wire.Scan) -> None:
    closed = Event()
    with ExitStack() as stack:
        stack.callback(closed.set)
        for _ in range(SCANS):
            stack.callback(scan.send(stack.enter_context(rpc.connect(address)), closed).cancel)
        time.sleep(UNREAD_S)
    # The node must get its memory budget back from the clients that left.
    scan_once(address, scan)


def measure_phase(cluster: Cluster, load: Callable[[str], None]) -> dict[str, float]:
    described = cluster.range_of(POINT_KEY)
    store = described["leader_store"]
    process = Path(f"/proc/{cluster.nodes[store].pid}")
    # Resets the peak to the present size.
    (process / "clear_refs").write_text("5")
    measured: dict[str, float] = {}
    begun = time.monotonic()
    with point_reads(cluster.addresses[store], rpc.context(described), measured):
        load(cluster.addresses[store])
    (peak_kib,) = re.findall(r"VmHWM:\s+(\d+) kB", (process / "status").read_text())
    return {"peak_rss_mib": int(peak_kib) // 1024, "seconds": round(time.monotonic() - begun, 1), **measured}


def scan_request(cluster: Cluster, api: wire.Api) -> object:
    fields = {"context": rpc.context(cluster.range_of(POINT_KEY)), "start_key": b"\x02", "limit": ROWS}
    if api == "raw":
        return rpc.kvrpcpb.RawScanRequest(**fields)
    status = cluster.ask("status")
    now = rpc.timestamp(cluster.addresses[status["placement_leader"]], status["cluster_id"])
    return rpc.kvrpcpb.ScanRequest(version=now, **fields)


@figure(f"{SCANS} concurrent scans of 100 MiB keep a node below 1.5 GiB", "scans")
def measure(directory: Path) -> Outcome:
    phases: dict[str, dict[str, float]] = {}
    apis: list[wire.Api] = ["raw", "txn"]
    transports: list[wire.Transport] = ["unary", "batch"]
    for api in apis:
        (directory / api).mkdir()
        with running_cluster(directory / api) as cluster:
            # The requests name one range and its leader, so neither may change.
            for setting in [("split_size", "256MiB"), ("split_load", "0"), ("slow_sync", "0s")]:
                cluster.ask("config", "set", *setting)
            cluster.ask("kv", "put", f"0x{POINT_KEY.hex()}", "value")
            # A workload that only reads writes all its keys first.
            size = ["--keys", str(ROWS), "--value-size", str(VALUE_SIZE), "--ranges", "1"]
            cluster.ask("workload", "kv", "--api", api, "--read-percent", 100, "--duration", "1s", *size)
            for transport, load in itertools.product(transports, [scan_and_read, scan_without_reading]):
                name = f"{api}_{transport}" + ("" if load is scan_and_read else "_unread")
                scan = wire.Scan(api, transport, scan_request(cluster, api))
                phases[name] = measure_phase(cluster, partial(load, scan=scan))
                say(f"{name}: {phases[name]}")
    peak = max(phase["peak_rss_mib"] for phase in phases.values())
    return peak < RSS_MAX_MIB, {"peak_rss_mib": peak, **phases}
