"""What to measure: cases, their syntax, and the named groups of them."""

from dataclasses import dataclass, replace
from typing import Any

YCSB = ("ycsb-a", "ycsb-b", "ycsb-c", "ycsb-e")
# The workloads of `workload bank`, and the `--mode` of each.
BANK = {"transfer": "optimistic", "pessimistic": "pessimistic", "one-shot": "one-shot"}
# Optimistic transfers through client-go.
GO_TRANSFER = "go-transfer"
# Orders through Cribwork's Go client, and through client-go. TiKV runs both through client-go.
ORDER = "order"
GO_ORDER = "go-order"
# Transfers and reading transactions through Cribwork's Go client. TiKV runs them through client-go.
NATIVE_TRANSFER = "native-transfer"
NATIVE_READ = "native-read"
GO_READ = "go-read"
# Raw calls through client-go.
GO_PUT = "go-put"
GO_GET = "go-get"
GO_SCAN = "go-scan"
GO_FAILOVER = "go-failover"
NATIVE_LOADS = (NATIVE_READ, NATIVE_TRANSFER, ORDER)
RAW_LOADS = (GO_PUT, GO_GET, GO_SCAN)
# The workloads of the Go program in tests/clients/go/load.
GO_LOADS = (*RAW_LOADS, GO_FAILOVER, GO_READ, GO_TRANSFER, GO_ORDER, *NATIVE_LOADS)
WITH_ACCOUNTS = (*BANK, GO_TRANSFER, NATIVE_TRANSFER, GO_READ, NATIVE_READ)
TIKV = "tikv"
# As a peer, this stands for Cribwork's own nodes under client-go.
CLIENT_GO = "client-go"
# `kv scan --count` over all rows.
SCAN = "scan"
# Puts after the ranges have quiesced.
WAKE = "wake"
# Workloads that change the cluster, so that each run needs a new one. Their size ends a run, not the duration.
ON_NEW_CLUSTER = ("sustained", "presplit", GO_FAILOVER)
# Single requests of the etcd v3 API over all keys.
BULK = ("api-count", "api-list", "api-pages", "api-delete", "api-delete-prev", "api-delete-watched", "api-revoke")
# Workloads that reach every system through the etcd v3 API.
API = ("api-put", "api-swap", "api-get", "api-watch", "api-failover", *BULK)
FILL = "api-fill"
# Logs, waits and expiry, through Cribwork's Go client.
APPEND = "append"
NOTIFY = "notify"
BESIDE_WAITERS = "beside-waiters"
QUEUE = "queue"
EXPIRE = "expire"
EXPIRE_DISK = "expire-disk"
APPLICATIONS = (APPEND, NOTIFY, BESIDE_WAITERS, QUEUE, EXPIRE, EXPIRE_DISK)
# As peers, these stand for Cribwork's own nodes under a load without logs, waits and expiry.
ADD = "add"
PLAIN_PUT = "plain-put"
CONTROLS = (ADD, PLAIN_PUT)

# For each workload, the peers that can run it.
PEERS = {
    "put": ("etcd", "etcd-debian", "dragonboat"),
    "get": ("etcd", "etcd-debian"),
    "transfer": ("postgres", "etcd", "etcd-debian"),
    "pessimistic": ("postgres",),
    "one-shot": ("postgres",),
    "sustained": (),
    "presplit": (),
    **dict.fromkeys(GO_LOADS, (TIKV,)),
    **dict.fromkeys(NATIVE_LOADS, (TIKV, CLIENT_GO)),
    WAKE: (),
    SCAN: (),
    **dict.fromkeys(YCSB, ("etcd", "etcd-debian")),
    **dict.fromkeys(API, ("etcd", "etcd-debian")),
    FILL: (),
    APPEND: (ADD, "postgres"),
    NOTIFY: ("etcd", "etcd-debian"),
    BESIDE_WAITERS: (PLAIN_PUT,),
    QUEUE: (),
    EXPIRE: (PLAIN_PUT,),
    EXPIRE_DISK: (),
}
# Another Cribwork binary, which can run any workload.
BASELINE = "baseline"
# The same binary without encryption at rest. Beside this peer, Cribwork's stores are encrypted.
UNENCRYPTED = "unencrypted"
# The peers whose connections can go through the relay.
RELAYED = ("etcd", "etcd-debian", TIKV, CLIENT_GO, BASELINE)

ETCDS = "peers=etcd+etcd-debian"
API_LOADS = ("api-put", "api-swap", "api-get", "api-watch,workers=1", "api-watch,workers=1000")
# The rows of the last take eight times the size of its block cache.
ENCRYPTED_LOADS = ("transfer", "put", "sustained,kib=16,mib=1024", f"{SCAN},keys=300000,memory=1024")
TIKV_LOADS = (
    *(GO_PUT, GO_GET, f"{GO_SCAN},workers=16", GO_READ, NATIVE_READ),
    *(f"{work},workers={count}" for work in (GO_TRANSFER, NATIVE_TRANSFER, GO_ORDER, ORDER) for count in (1, 64)),
    *(f"{work},ranges=1000" for work in (GO_PUT, NATIVE_TRANSFER)),
    GO_FAILOVER,
)
# Each of these groups is one row of the performance goals.
GOALS = {
    "bank-serializable": [f"transfer,workers={workers},peers=postgres" for workers in (16, 64)],
    "bank-cpu": [f"{work},workers=16,peers=baseline" for work in ("transfer", GO_TRANSFER)],
    "bank-one-shot": ["one-shot,peers=postgres"],
    "hot-one-shot": ["one-shot,accounts=10,ranges=1,peers=postgres"],
    "hot-locks": ["pessimistic,accounts=10,ranges=8,peers=postgres"],
    "many-ranges": ["put,ranges=1000,peers=etcd+etcd-debian"],
    "quiesced": [f"{WAKE},ranges=1000,pause={pause}" for pause in (0, 40)],
    "ycsb-large": ["ycsb-a,peers=etcd"],
}
GROUPS = {
    "goals": [text for row in GOALS.values() for text in row],
    **GOALS,
    "kv": [f"put,{ETCDS}", f"put,workers=256,{ETCDS}", f"get,{ETCDS}"],
    "ranges": [f"put,ranges=1,{ETCDS}", f"put,ranges=1000,{ETCDS}+dragonboat"],
    "transfers": [f"transfer,ranges={r},workers={w},peers=postgres" for r in (1, 16) for w in (16, 64)],
    "orders": [f"{ORDER},workers={workers},peers={BASELINE}+{CLIENT_GO}" for workers in (1, 16, 64)],
    "orders-latency": [f"{ORDER},workers={workers},rtt=2,peers={BASELINE}" for workers in (1, 16)],
    TIKV: [f"{case},peers={TIKV}" for case in TIKV_LOADS],
    "latency": [f"{case},workers=16,{ETCDS}" for case in ("put,rtt=2", "transfer,rtt=2", "put,rtt=30")],
    "ycsb": [f"{work},keys=20000,peers=etcd" for work in YCSB],
    "sustained": ["sustained,peers=baseline"],
    "large-values": ["sustained,kib=16,mib=8192,memory=1024", "sustained,kib=1024,mib=4096,nodes=1,workers=16"],
    "encryption": [f"{case},peers={UNENCRYPTED}" for case in ENCRYPTED_LOADS],
    "presplit": ["presplit,ranges=4096"],
    "api": [f"{case},peers=etcd" for case in (*API_LOADS, "api-failover")],
    "api-spread": [f"{case},spread=1,peers=etcd" for case in API_LOADS],
    "api-bulk": [f"{work},keys=200000,peers=etcd" for work in BULK],
    "api-large": [f"{FILL},mib=20480"],
    "applications": [
        f"{APPEND},peers={ADD}+postgres",
        f"{NOTIFY},peers=etcd",
        f"{BESIDE_WAITERS},peers={PLAIN_PUT}",
        f"{QUEUE},workers=16",
        f"{EXPIRE},peers={PLAIN_PUT}",
    ],
}
DEFAULT_GROUPS = ("kv", "ranges", "transfers", "orders", "latency", "ycsb", "goals")

# The numeric settings of a case, with their lowest and highest values.
BOUNDS = {"workers": (1, 4096), "ranges": (1, 4096), "rtt": (0, 1000), "keys": (1000, 10**8), "mib": (1, 2**20)}
BOUNDS |= {"spread": (0, 1), "nodes": (1, 3), "kib": (1, 1024), "memory": (0, 2**20)}
BOUNDS |= {"accounts": (2, 10**6), "pause": (0, 3600), "threads": (0, 256)}
BOUNDS |= {"gap": (0, 10_000), "waiters": (1, 65_536)}


@dataclass(frozen=True)
class Case:
    work: str
    workers: int = 64
    ranges: int = 16
    # The round trip of every connection, in milliseconds.
    rtt: int = 0
    keys: int = 100_000
    # How much `sustained` and `api-fill` write.
    mib: int = 2048
    peers: tuple[str, ...] = ()
    # 1 if clients of the etcd API connect to all nodes instead of the leader.
    spread: int = 0
    # The size of the cluster, for `api-fill` and `sustained`.
    nodes: int = 3
    # The size of a value, for `api-fill`, `expire-disk` and `sustained`, which has the default 1.
    kib: int = 16
    # `--memory` of the nodes, in MiB. 0 leaves the default.
    memory: int = 0
    # `--workers` of the nodes. 0 leaves the default.
    threads: int = 0
    accounts: int = 1000
    # Seconds without load before each run of `wake`. With 0, the replicas are made to quiesce at once.
    pause: int = 40
    # Milliseconds before each write of `notify` and `queue`, in which the waits reach the nodes.
    gap: int = 5
    # The idle waiters of each node, for `beside-waiters`.
    waiters: int = 10_000

    def node_flags(self) -> list[str]:
        """The flags of each Cribwork node."""
        memory = ["--memory", f"{self.memory}MiB"] if self.memory else []
        threads = ["--workers", str(self.threads)] if self.threads else []
        key = ["--encryption-key-command", "printf %064d 1"] if UNENCRYPTED in self.peers else []
        return memory + threads + key

    def __str__(self) -> str:
        written = f"{self.mib:,} MiB, {self.nodes} node{'s' * (self.nodes != 1)}"
        if self.work == FILL:
            return f"{FILL}, {written}"
        if self.work == "api-failover":
            return self.work
        if self.work == NOTIFY:
            return f"{NOTIFY}, {self.gap} ms apart{', at a follower' * self.spread}"
        if self.work == SCAN:
            return f"{SCAN}, {self.keys:,} rows"
        if self.work in BULK:
            return f"{self.work}, {self.keys:,} keys{', at a follower' * self.spread}"
        if self.work in API:
            clients = f"{self.workers:,} {'watcher' if self.work == 'api-watch' else 'worker'}"
            return f"{self.work}, {clients}{'s' * (self.workers != 1)}{', all nodes' * self.spread}"
        ranges = f"{self.ranges:,} range{'s' * (self.ranges != 1)}"
        if self.work in ("presplit", GO_FAILOVER):
            return f"{self.work}, {ranges}"
        size = f"{written}, {self.kib:,} KiB each" if self.work == "sustained" else ranges
        if self.accounts != Case.accounts:
            size = f"{self.accounts:,} accounts in {ranges}"
        if self.work == WAKE:
            size += f", idle for {self.pause} s" if self.pause else ", forced to quiesce"
        size += {
            QUEUE: f", {self.gap} ms apart",
            BESIDE_WAITERS: f", {self.waiters:,} waiters/node",
            EXPIRE_DISK: f", {self.kib:,} KiB each",
        }.get(self.work, "")
        workers = f"{self.workers} worker{'s' * (self.workers != 1)}"
        return f"{self.work}, {workers}, {size}" + (f", {self.rtt} ms" if self.rtt else "")


def parse(text: str) -> Case:
    """Parse WORKLOAD[,NAME=VALUE...]. A ValueError says what is wrong."""
    work, *settings = text.split(",")
    if work not in PEERS:
        raise ValueError(f"{work!r} is neither a group ({', '.join(GROUPS)}) nor a workload ({', '.join(PEERS)})")
    case = replace(Case(work, kib=1) if work == "sustained" else Case(work), **dict(map(_setting, settings)))
    if case.rtt and work in (*API, FILL, *APPLICATIONS):
        raise ValueError(f"{work} cannot run with rtt")
    if case.nodes != Case.nodes and work not in (FILL, "sustained"):
        raise ValueError(f"only {FILL} and sustained take nodes")
    if case.accounts != Case.accounts and work not in WITH_ACCOUNTS:
        raise ValueError(f"only {', '.join(WITH_ACCOUNTS)} take accounts")
    if case.peers and work == FILL:
        raise ValueError(f"{FILL} takes no peers: it compares with the namespace before it is filled")
    for peer in case.peers:
        if peer not in (able := (*PEERS[work], BASELINE, UNENCRYPTED)):
            raise ValueError(f"{peer!r} is not a peer for {work}: use {', '.join(able)}")
        if case.rtt and peer not in RELAYED:
            raise ValueError(f"{peer} cannot run with rtt: use {', '.join(RELAYED)}")
    return case


def _setting(text: str) -> tuple[str, Any]:
    name, _, value = text.partition("=")
    if name == "peers":
        return name, tuple(dict.fromkeys(filter(None, value.split("+"))))
    if name not in BOUNDS:
        raise ValueError(f"{name!r} is not a setting: use peers, {', '.join(BOUNDS)}")
    lowest, highest = BOUNDS[name]
    if not value.isdecimal() or not lowest <= int(value) <= highest:
        raise ValueError(f"{name} must be a whole number from {lowest} to {highest}, not {value!r}")
    return name, int(value)


def expand(names: list[str]) -> list[Case]:
    """Parse groups and cases. Settings after a group's name apply to each of its cases."""
    return list(dict.fromkeys(parse(text) for name in names or DEFAULT_GROUPS for text in _cases_of(name)))


def _cases_of(name: str) -> list[str]:
    """A name that is both a group and a workload means the group, unless settings follow it."""
    head, comma, settings = name.partition(",")
    if head not in GROUPS or (settings and head in PEERS):
        return [name]
    return [f"{text}{comma}{settings}" for text in GROUPS[head]]
