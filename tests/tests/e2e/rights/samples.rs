//! A sample request for every method, with the right that it needs.

use std::cell::Cell;

use bytes::Bytes;
use cribwork_proto::cribwork::coordinator::{self, change::Action, condition::Test};
use cribwork_proto::cribwork::txn::{ReadSpan, RefreshRequest, TracesRequest};
use cribwork_proto::cribwork::{admin, backups, feed, inspect, security};
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::pdpb::TsoRequest;

use super::calls::{Call, Method};
use super::{FOREIGN, LIVE_MS, NOWHERE, encoded, mutations, own_spans, prewrite, words};

/// The value of the keys under `a/` that the samples read.
pub(super) const SEED: &str = "seeded";

/// What a call demands of its caller. Rights on keys are those on `a/`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Need {
    Nothing,
    Certificate,
    User,
    RawRead,
    RawWrite,
    TxnRead,
    TxnWrite,
    Monitor,
    Hold,
    HoldAndTxnRead,
    Operate,
    Admin,
    Node,
    /// The method does not exist, so there is no rule for it.
    Rule,
}

/// The methods for which an empty request is harmless: it names no cluster, store, range, cursor or namespace.
const EMPTY: [(Need, &str, &str); 35] = [
    (Need::Nothing, "grpc.health.v1.Health", "Check Watch"),
    (Need::Certificate, "cribwork.security.Security", "WhoAmI"),
    (
        Need::User,
        "pdpb.PD",
        "GetClusterInfo GetMembers GetMinTS IsBootstrapped GetStore GetAllStores GetRegion GetPrevRegion GetRegionByID
         QueryRegion ScanRegions BatchScanRegions GetOperator GetClusterConfig GetGCSafePoint GetGCState
         GetAllKeyspacesGCStates GetExternalTimestamp",
    ),
    (Need::User, "cribwork.console.Console", "Link"),
    (Need::User, "etcdserverpb.KV", "Range"),
    (Need::User, "etcdserverpb.Cluster", "MemberList"),
    (Need::User, "grpc.reflection.v1.ServerReflection", "ServerReflectionInfo"),
    (Need::User, "grpc.reflection.v1alpha.ServerReflection", "ServerReflectionInfo"),
    (Need::User, "tikvpb.Tikv", "GetStoreSafeTS KvGC MvccGetByKey RawCoprocessor"),
    (Need::User, "cribwork.feed.Cursors", "Check"),
    (
        Need::Hold,
        "pdpb.PD",
        "UpdateServiceGCSafePoint SetGCBarrier DeleteGCBarrier SetGlobalGCBarrier DeleteGlobalGCBarrier",
    ),
    (Need::Hold, "cribwork.backups.Backups", "List"),
    (Need::Hold, "cribwork.feed.Cursors", "Commit Delete List"),
    (Need::User, "cribwork.namespaces.Namespaces", "List Export History Leases Import Users"),
    (Need::Hold, "cribwork.namespaces.Namespaces", "Hold"),
    (Need::Monitor, "cribwork.admin.Admin", "Status Nodes Ranges GetRange Explain Config"),
    (Need::Monitor, "cribwork.monitor.Monitor", "Report"),
    (Need::Monitor, "cribwork.inspect.Inspect", "Replica Replicas Events Series Summary HeatMap Transactions Load"),
    (Need::Admin, "cribwork.inspect.Inspect", "Diagnostics AbortTransaction RotateKey"),
    (
        Need::Operate,
        "pdpb.PD",
        "AllocID ScatterRegion SplitRegions SplitAndScatterRegions UpdateGCSafePoint AdvanceTxnSafePoint
         AdvanceGCSafePoint SetExternalTimestamp",
    ),
    (Need::Admin, "cribwork.security.Security", "GetPolicy ExportPolicy ImportPolicy SetPassword"),
    (
        Need::Node,
        "cribwork.admin.Node",
        "Identify Bootstrap Register Heartbeat AllocIds SplitRange TransferRangeLeader ChangeReplicas MergeStep
         CompareReplicas ReadFingerprint ReportDiffering BeginWait",
    ),
    (Need::User, "keyspacepb.Keyspace", "LoadKeyspace GetAllKeyspaces"),
    (Need::Admin, "keyspacepb.Keyspace", "UpdateKeyspaceState"),
    (Need::User, "cribwork.keyspaces.Keyspaces", "List"),
    (Need::Admin, "cribwork.keyspaces.Keyspaces", "Create SetState"),
    (Need::Node, "cribwork.keyspaces.Keyspaces", "Step"),
    (Need::Node, "cribwork.peer.Peer", "Deliver"),
    (Need::Node, "cribwork.peer.Tunnels", "Open"),
    (Need::Node, "cribwork.security.Policies", "Commit Install"),
    (Need::Node, "cribwork.relay.Relay", "Exchange Ask Tail Describe"),
    (Need::Node, "cribwork.lineage.Lineage", "Recall"),
    (Need::Node, "cribwork.feed.Changes", "Resolve Scan Wait"),
    (Need::Node, "cribwork.monitor.Monitor", "AnnounceStop Backlog"),
    (Need::Node, "tikvpb.Tikv", "ReadIndex"),
];
const UNKNOWN_PATHS: [&str; 3] =
    ["/unknown.Service/Method", "/pdpb.PD/PutStore", "/tikvpb.Tikv/Coprocessor"];
/// The commands of a batch that touch no data.
const KEYLESS_VARIANTS: &str =
    "GC RawCoprocessor Flush BufferBatchGet GetHealthFeedback BroadcastTxnStatus Empty";

#[derive(Clone)]
pub(super) struct Sample {
    pub(super) call: Call,
    pub(super) need: Need,
    /// A refusal comes inside the response.
    pub(super) is_data: bool,
    /// If set, an allowed call must succeed, with this text in its response.
    pub(super) shows: Option<&'static str>,
}

impl Sample {
    fn control(need: Need, call: Call) -> Self {
        Self { call, need, is_data: false, shows: None }
    }

    fn data(need: Need, shows: &'static str, request: impl Method) -> Self {
        Self { call: Call::of(request), need, is_data: true, shows: Some(shows) }
    }

    /// The same command in a batch, if it can be part of one.
    pub(super) fn batched(&self) -> Option<Self> {
        self.call.variant().map(|_| Self { call: self.call.batched(), ..self.clone() })
    }
}

/// Reports a backup of `spans`.
pub(super) fn backup_report(spans: Vec<feed::Span>) -> backups::RecordRequest {
    let report = Some(backups::record_request::Report::Succeeded(backups::Backup::default()));
    backups::RecordRequest { location: "/backups".into(), spans, report, coverage: None }
}

/// The samples of all methods except the data calls.
pub(super) fn control() -> Vec<Sample> {
    let mut samples = Vec::new();
    let mut add = |need: Need, call: Call| samples.push(Sample::control(need, call));
    for (need, service, methods) in EMPTY {
        for method in words(methods) {
            add(need, Call::untyped(&format!("/{service}/{method}"), ()));
        }
    }
    for path in UNKNOWN_PATHS {
        add(Need::Rule, Call::untyped(path, ()));
    }
    let path = |method: &str| format!("/cribwork.admin.Admin/{method}");
    // The key is too long, so nothing is split.
    add(Need::Operate, Call::untyped(&path("Split"), vec![b'k'; 1 << 16]));
    // Each of these requests names its range or store in field 1, which is how a lone number is encoded.
    for method in words("Scatter Merge TransferLeader MoveReplica Drain VerifyRange") {
        add(Need::Operate, Call::untyped(&path(method), NOWHERE));
    }
    add(Need::Admin, Call::untyped(&path("Decommission"), NOWHERE));
    add(Need::Admin, Call::untyped(&path("Init"), admin::InitRequest { ranges: 1 }));
    for key in ["no-such-setting", "auth", "tls"] {
        let change = admin::ConfigRequest { key: key.into(), value: Some("no-such-value".into()) };
        add(Need::Admin, Call::untyped(&path("Config"), change));
    }
    let events = inspect::EventsRequest { kind: "security".into(), ..Default::default() };
    add(Need::Admin, Call::untyped("/cribwork.inspect.Inspect/Events", events));
    let change = Some(security::change_request::Change::DeleteUser("absent".into()));
    add(
        Need::Admin,
        Call::untyped("/cribwork.security.Security/Change", security::ChangeRequest { change }),
    );
    // The sample of `RecordRestore` would expire any other cursor.
    let open = feed::OpenRequest {
        name: "backup/1-00000001".into(),
        spans: own_spans(),
        ..Default::default()
    };
    let valid = [
        (Need::User, Call::of(TsoRequest { count: 1, ..Default::default() })),
        (Need::TxnRead, Call::of(feed::FollowRequest { spans: own_spans(), ..Default::default() })),
        (Need::TxnRead, Call::of(feed::StatusRequest { spans: own_spans(), ..Default::default() })),
        (Need::HoldAndTxnRead, Call::of(open)),
        (Need::HoldAndTxnRead, Call::of(backup_report(own_spans()))),
        (Need::TxnWrite, Call::of(feed::RecordRestoreRequest { spans: own_spans() })),
    ];
    samples.extend(
        valid.map(|(need, call)| Sample { shows: Some(""), ..Sample::control(need, call) }),
    );
    samples
}

/// The commands that touch no data. They are sent in batches only, which every certificate admits.
pub(super) fn keyless_commands() -> Vec<Sample> {
    let call = |name: &str| Call::untyped(&format!("/tikvpb.Tikv/{name}"), ());
    words(KEYLESS_VARIANTS)
        .into_iter()
        .map(|name| Sample::control(Need::Certificate, call(name)))
        .collect()
}

/// Hands out the keys and bounds of the data samples. They lie under `a/`, except for one that may be moved.
#[derive(Default)]
pub(super) struct Fields {
    /// The number of the moved field, and whether it moves far or only just outside.
    moved: Option<(usize, bool)>,
    count: Cell<usize>,
}

impl Fields {
    pub(super) fn moving(field: usize, is_far: bool) -> Self {
        Self { moved: Some((field, is_far)), count: Cell::new(0) }
    }

    /// How many fields have been handed out.
    pub(super) fn count(&self) -> usize {
        self.count.get()
    }

    fn pick(&self, inside: &'static str, near: &'static str, far: &'static str) -> Bytes {
        let field = self.count.replace(self.count.get() + 1);
        Bytes::from(match self.moved {
            Some((moved, true)) if moved == field => far,
            Some((moved, false)) if moved == field => near,
            _ => inside,
        })
    }

    fn key(&self, inside: &'static str) -> Bytes {
        self.pick(inside, "a0", FOREIGN)
    }

    fn keys(&self, first: &'static str, second: &'static str) -> Vec<Bytes> {
        vec![self.key(first), self.key(second)]
    }

    /// An inclusive lower bound.
    fn low(&self, inside: &'static str) -> Bytes {
        self.pick(inside, "a", "")
    }

    /// An exclusive upper bound.
    fn high(&self, inside: &'static str) -> Bytes {
        self.pick(inside, "a0\0", "")
    }

    /// The `start_key` and `end_key` of a scan.
    fn scan(&self, low: &'static str, high: &'static str, reverse: bool) -> (Bytes, Bytes) {
        let (low, high) = (self.low(low), self.high(high));
        if reverse { (high, low) } else { (low, high) }
    }

    /// Two intervals, against the direction of the scan: an empty end would otherwise stop at the next interval.
    fn ranges(&self, reverse: bool) -> Vec<KeyRange> {
        let mut bounds = [("a/r", "a/s"), ("a/q", "a/r")];
        if reverse {
            bounds.reverse();
        }
        let bounds = bounds.map(|(low, high)| self.scan(low, high, reverse));
        bounds.map(|(start_key, end_key)| KeyRange { start_key, end_key }).to_vec()
    }
}

/// The timestamps of one pass over the data samples, in ascending order.
#[derive(Clone, Copy)]
pub(super) struct Times {
    /// The transaction that wrote [`SEED`].
    pub(super) seed_start: u64,
    pub(super) seed_commit: u64,
    /// A transaction that the samples commit.
    pub(super) first: u64,
    /// A transaction that they roll back.
    pub(super) second: u64,
    pub(super) commit: u64,
}

/// The samples of the data calls, in an order in which all succeed.
pub(super) fn data(c: &Context, f: &Fields, times: Times) -> Vec<Sample> {
    let start_version = times.second;
    let split = Sample::data(Need::Operate, "", request!(c, SplitRegionRequest {}));
    let others = vec![
        Sample::data(Need::User, "", request!(c, ResolveLockRequest { start_version })),
        Sample::data(
            Need::User,
            "",
            request!(c, PessimisticRollbackRequest { start_version, for_update_ts: start_version }),
        ),
        // It has no key to split at, so it fails.
        Sample { shows: None, ..split },
    ];
    [
        raw_reads(c, f),
        raw_writes(c, f),
        txn_reads(c, f, times),
        txn_writes(c, f, times),
        others,
        coordinated(f, times),
    ]
    .concat()
}

/// The calls that the node coordinates. They are refused with a status.
fn coordinated(f: &Fields, times: Times) -> Vec<Sample> {
    let read = coordinator::ReadRequest { keys: vec![f.key("a/n5")], ..Default::default() };
    let commit = coordinator::CommitRequest {
        read_ts: times.first,
        id: vec![7; 16].into(),
        read_keys: vec![f.key("a/n6")],
        changes: vec![coordinator::Change { key: f.key("a/n7"), action: Some(Action::Add(1)) }],
        ..Default::default()
    };
    let apply = coordinator::ApplyRequest {
        conditions: vec![coordinator::Condition {
            key: f.key("a/n1"),
            test: Some(Test::AtMost(0)),
        }],
        changes: vec![coordinator::Change { key: f.key("a/n2"), action: Some(Action::Add(1)) }],
        gets: vec![f.key("a/n3")],
        receipt: f.key("a/n4"),
        ..Default::default()
    };
    let wait = coordinator::WaitRequest {
        read_ts: times.first,
        read_keys: vec![f.key("a/n8")],
        timeout_ms: 1,
        ..Default::default()
    };
    let samples = [
        Sample::data(Need::TxnRead, "a/n5", read),
        Sample::data(Need::TxnWrite, "Committed", commit),
        Sample::data(Need::TxnWrite, "Applied", apply),
        Sample::data(Need::TxnRead, "changed: false", wait),
    ];
    samples.map(|it| Sample { is_data: false, ..it }).into()
}

fn raw_reads(c: &Context, f: &Fields) -> Vec<Sample> {
    let need = Need::RawRead;
    let mut samples = vec![
        Sample::data(need, SEED, request!(c, RawGetRequest { key: f.key("a/r1") })),
        Sample::data(need, SEED, request!(c, RawBatchGetRequest { keys: f.keys("a/r1", "a/r2") })),
        Sample::data(
            need,
            "not_found: false",
            request!(c, RawGetKeyTtlRequest { key: f.key("a/r1") }),
        ),
        Sample::data(
            need,
            "total_kvs: 2",
            request!(c, RawChecksumRequest { ranges: f.ranges(false) }),
        ),
    ];
    for reverse in [false, true] {
        let ((start_key, end_key), ranges) = (f.scan("a/", "a0", reverse), f.ranges(reverse));
        let scan = request!(c, RawScanRequest { start_key, end_key, reverse, limit: 99 });
        let batch = request!(c, RawBatchScanRequest { ranges, reverse, each_limit: 99 });
        samples.extend([Sample::data(need, SEED, scan), Sample::data(need, SEED, batch)]);
    }
    samples
}

fn raw_writes(c: &Context, f: &Fields) -> Vec<Sample> {
    let need = Need::RawWrite;
    let pair = |key| KvPair { key, value: "batch".into(), ..Default::default() };
    let pairs = f.keys("a/w1", "a/w2").into_iter().map(pair).collect();
    let put = request!(c, RawPutRequest { key: f.key("a/w1"), value: "put".into() });
    let swap = request!(
        c,
        RawCasRequest { key: f.key("a/w1"), previous_value: "put".into(), value: "swapped".into() }
    );
    let (start_key, end_key) = f.scan("a/d", "a/e", false);
    vec![
        Sample::data(need, "", request!(c, RawBatchPutRequest { pairs })),
        Sample::data(need, "", put),
        Sample::data(need, "succeed: true", swap),
        Sample::data(need, "", request!(c, RawDeleteRequest { key: f.key("a/d1") })),
        Sample::data(need, "", request!(c, RawBatchDeleteRequest { keys: f.keys("a/d1", "a/d2") })),
        Sample::data(need, "", request!(c, RawDeleteRangeRequest { start_key, end_key })),
    ]
}

fn txn_reads(c: &Context, f: &Fields, times: Times) -> Vec<Sample> {
    let Times { seed_start: start_version, seed_commit: version, first, .. } = times;
    let need = Need::TxnRead;
    let span = |low, high| ReadSpan { start: f.low(low), end: f.high(high), from: version };
    let spans = vec![span("a/q", "a/r"), span("a/r", "a/s")];
    let (start, end) = (encoded(&f.low("a/")), encoded(&f.high("a0")));
    let (start_key, end_key) = f.scan("a/", "a0", false);
    let status = request!(
        c,
        CheckTxnStatusRequest {
            primary_key: f.key("a/r1"),
            lock_ts: start_version,
            current_ts: first
        }
    );
    let resolve =
        request!(c, ResolveLockRequest { start_version: first, keys: f.keys("a/w1", "a/w2") });
    let mut samples = vec![
        Sample::data(need, SEED, request!(c, GetRequest { key: f.key("a/r1"), version })),
        Sample::data(
            need,
            SEED,
            request!(c, BatchGetRequest { keys: f.keys("a/r1", "a/r2"), version }),
        ),
        Sample::data(
            need,
            "",
            request!(c, ScanLockRequest { start_key, end_key, max_version: first }),
        ),
        Sample::data(need, "", request!(c, RefreshRequest { start_ts: first, to: first, spans })),
        Sample::data(
            need,
            "a/r1",
            request!(c, TracesRequest { start_ts: start_version, start, end }),
        ),
        Sample::data(need, "", status),
        Sample::data(need, "", request!(c, CleanupRequest { key: f.key("a/r1"), start_version })),
        Sample::data(need, "", resolve),
    ];
    for reverse in [false, true] {
        // Other samples destroy the keys below, which this snapshot may not read afterwards.
        let (start_key, end_key) = f.scan("a/e", "a0", reverse);
        let scan = request!(c, ScanRequest { start_key, end_key, reverse, version, limit: 99 });
        samples.push(Sample::data(need, SEED, scan));
    }
    samples
}

fn txn_writes(c: &Context, f: &Fields, times: Times) -> Vec<Sample> {
    let Times { first: start_version, second, commit: commit_version, .. } = times;
    let (need, for_update_ts) = (Need::TxnWrite, start_version);
    let (keys, others) = (|| f.keys("a/w1", "a/w2"), || f.keys("a/x1", "a/x2"));
    let lock = request!(
        c,
        PessimisticLockRequest {
            mutations: mutations(Op::PessimisticLock, &keys(), ""),
            primary_lock: f.key("a/w1"),
            start_version,
            for_update_ts,
            lock_ttl: LIVE_MS,
        }
    );
    let unlock =
        request!(c, PessimisticRollbackRequest { keys: keys(), start_version, for_update_ts });
    let two_phase = PrewriteRequest {
        primary_lock: f.key("a/w1"),
        ..prewrite(c, &keys(), "new", start_version)
    };
    let async_commit = PrewriteRequest {
        primary_lock: f.key("a/x1"),
        secondaries: f.keys("a/x2", "a/x3"),
        use_async_commit: true,
        ..prewrite(c, &others(), "new", second)
    };
    let beat = request!(
        c,
        TxnHeartBeatRequest {
            primary_lock: f.key("a/w1"),
            start_version,
            advise_lock_ttl: LIVE_MS
        }
    );
    let check = request!(c, CheckSecondaryLocksRequest { keys: others(), start_version: second });
    let delete =
        request!(c, DeleteRangeRequest { start_key: f.low("a/d"), end_key: f.high("a/e") });
    let destroy =
        request!(c, UnsafeDestroyRangeRequest { start_key: f.low("a/d"), end_key: f.high("a/e") });
    vec![
        Sample::data(need, "", lock),
        Sample::data(need, "", unlock),
        Sample::data(need, "", two_phase),
        Sample::data(need, "", beat),
        Sample::data(
            need,
            "",
            request!(c, CommitRequest { keys: keys(), start_version, commit_version }),
        ),
        Sample::data(need, "", async_commit),
        Sample::data(need, "a/x2", check),
        Sample::data(
            need,
            "",
            request!(c, BatchRollbackRequest { keys: others(), start_version: second }),
        ),
        Sample::data(need, "", delete),
        Sample::data(need, "", destroy),
    ]
}
