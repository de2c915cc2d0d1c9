//! What each gRPC method and HTTP route needs. One that is not listed here is refused.

use cribwork_proto::cribwork::security::Right;

/// Who may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Every caller, even in plaintext.
    Open,
    /// Every caller that the TLS level admits, even if its user does not exist.
    Connected,
    /// Every user. The service may check the keys of the request too.
    User,
    /// The key-value service checks each command, and refuses it in its response.
    Data,
    /// A user with this cluster right.
    Cluster(Right),
    /// A user with `monitor` to read a setting, and with `admin` to change one.
    Setting,
    /// A node.
    Node,
}

/// The method, path and rule of each route of the console. A segment in braces matches any that is not empty.
pub const CONSOLE_ROUTES: &[(&str, &str, Rule)] = &[
    ("GET", "/", Rule::Open),
    ("GET", "/ui", Rule::Open),
    ("GET", "/ui/", Rule::Open),
    ("GET", "/ui/app.js", Rule::Open),
    ("GET", "/ui/app.css", Rule::Open),
    ("GET", "/ui/icon.svg", Rule::Open),
    ("GET", "/ui/licenses.txt", Rule::Open),
    ("GET", "/api/v1/openapi.json", Rule::Open),
    ("GET", "/api/v1/session", Rule::Open),
    ("POST", "/api/v1/login", Rule::Open),
    ("POST", "/api/v1/logout", Rule::Open),
    ("GET", "/api/v1/keys", Rule::User),
    ("GET", "/api/v1/keys/value", Rule::User),
    ("GET", "/api/v1/txns/{ts}", Rule::User),
    ("GET", "/api/v1/status", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/nodes", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/ranges", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/ranges/{id}", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/ranges/{id}/log", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/explain", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/heatmap", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/load", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/series", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/events", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/txns", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/config", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/demo", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/namespaces", Rule::Cluster(Right::Monitor)),
    ("GET", "/api/v1/backups", Rule::Cluster(Right::Hold)),
    ("GET", "/api/v1/feeds", Rule::Cluster(Right::Hold)),
    ("POST", "/api/v1/nodes/{id}/drain", Rule::Cluster(Right::Operate)),
    ("POST", "/api/v1/ranges/{id}/transfer-leader", Rule::Cluster(Right::Operate)),
    ("POST", "/api/v1/demo/faults", Rule::Cluster(Right::Operate)),
    ("GET", "/api/v1/users", Rule::Cluster(Right::Admin)),
    ("POST", "/api/v1/config", Rule::Cluster(Right::Admin)),
];

/// The rows of [`CONSOLE_ROUTES`] that match `path`.
pub fn console_routes_at(path: &str) -> Vec<(&'static str, &'static str, Rule)> {
    let matches = |pattern: &str| {
        let mut segments = path.split('/');
        let fits = |part: &str| {
            segments
                .next()
                .is_some_and(|it| it == part || (part.starts_with('{') && !it.is_empty()))
        };
        pattern.split('/').all(fits) && segments.next().is_none()
    };
    CONSOLE_ROUTES.iter().filter(|route| matches(route.1)).copied().collect()
}

/// The rule of one of the node's own HTTP routes.
pub fn of_route(path: &str) -> Option<Rule> {
    match path {
        "/" | "/health" | "/ready" | "/config" => Some(Rule::Open),
        "/metrics" => Some(Rule::Cluster(Right::Monitor)),
        _ => None,
    }
}

/// The rule of a gRPC method of the main port, given as `/package.Service/Method`.
pub fn of_method(path: &str) -> Option<Rule> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    Some(match (service, method) {
        ("tikvpb.Tikv", _) => return of_tikv(method),
        ("pdpb.PD", _) => return of_pd(method),
        ("cribwork.admin.Admin", _) => return of_admin(method),
        ("cribwork.txn.Txn", "Refresh" | "Traces") => Rule::Data,
        ("grpc.health.v1.Health", "Check" | "Watch") => Rule::Open,
        ("cribwork.security.Security", "WhoAmI") => Rule::Connected,
        (
            "cribwork.security.Security",
            "GetPolicy" | "Change" | "ExportPolicy" | "ImportPolicy" | "SetPassword",
        ) => Rule::Cluster(Right::Admin),
        ("keyspacepb.Keyspace" | "cribwork.keyspaces.Keyspaces", _) => {
            return of_keyspaces(service, method);
        }
        ("cribwork.monitor.Monitor", "Report") => Rule::Cluster(Right::Monitor),
        ("cribwork.feed.Cursors", "Open" | "Commit" | "List" | "Delete")
        | ("cribwork.backups.Backups", "Record" | "List") => Rule::Cluster(Right::Hold),
        ("cribwork.inspect.Inspect", _) => return of_inspect(method),
        ("cribwork.namespaces.Namespaces", "Hold") => Rule::Cluster(Right::Hold),
        ("cribwork.namespaces.Namespaces", "List" | "Export" | "History" | "Leases" | "Import")
        | ("cribwork.namespaces.Namespaces", "Users")
        | ("cribwork.feed.Cursors", "Check" | "RecordRestore")
        | ("cribwork.console.Console", "Link")
        | ("cribwork.coordinator.Coordinator", "Read" | "Commit" | "Apply" | "Wait")
        | ("cribwork.feed.Feed", "Follow" | "Status")
        | ("etcdserverpb.KV", "Range")
        | ("etcdserverpb.Cluster", "MemberList")
        | (
            "grpc.reflection.v1.ServerReflection" | "grpc.reflection.v1alpha.ServerReflection",
            "ServerReflectionInfo",
        ) => Rule::User,
        ("cribwork.monitor.Monitor", "AnnounceStop" | "Backlog")
        | ("cribwork.peer.Peer", "Deliver")
        | ("cribwork.peer.Tunnels", "Open")
        | ("cribwork.lineage.Lineage", "Recall")
        | ("cribwork.relay.Relay", "Exchange" | "Ask" | "Tail" | "Describe")
        | ("cribwork.feed.Changes", "Resolve" | "Scan" | "Wait")
        | ("cribwork.security.Policies", "Commit" | "Install")
        | (
            "cribwork.admin.Node",
            "Identify"
            | "Bootstrap"
            | "Register"
            | "Heartbeat"
            | "AllocIds"
            | "SplitRange"
            | "TransferRangeLeader"
            | "ChangeReplicas"
            | "MergeStep"
            | "CompareReplicas"
            | "ReadFingerprint"
            | "ReportDiffering"
            | "BeginWait",
        ) => Rule::Node,
        _ => return None,
    })
}

/// The rule of a gRPC method of an etcd port. The services check the keys.
pub fn of_etcd_method(path: &str) -> Option<Rule> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    Some(match (service, method) {
        ("etcdserverpb.Auth", _) => return of_etcd_auth(method),
        ("etcdserverpb.KV", "Range" | "Put" | "DeleteRange" | "Txn" | "Compact")
        | ("etcdserverpb.Watch", "Watch")
        | ("etcdserverpb.Lease", "LeaseGrant" | "LeaseRevoke" | "LeaseKeepAlive")
        | ("etcdserverpb.Lease", "LeaseTimeToLive" | "LeaseLeases")
        | ("etcdserverpb.Cluster", "MemberList")
        | ("etcdserverpb.Maintenance", "Status" | "Alarm" | "Defragment" | "Hash" | "HashKV")
        | ("etcdserverpb.Maintenance", "Snapshot")
        | ("v3lockpb.Lock", "Lock" | "Unlock")
        | ("v3electionpb.Election", "Campaign" | "Proclaim" | "Leader" | "Observe" | "Resign") => {
            Rule::User
        }
        // Not supported, which the response says.
        ("etcdserverpb.KV", "RangeStream")
        | (
            "etcdserverpb.Cluster",
            "MemberAdd" | "MemberRemove" | "MemberUpdate" | "MemberPromote",
        )
        | ("etcdserverpb.Maintenance", "Downgrade") => Rule::User,
        ("etcdserverpb.Maintenance", "MoveLeader") => Rule::Cluster(Right::Operate),
        ("grpc.health.v1.Health", "Check" | "Watch") => Rule::Open,
        _ => return None,
    })
}

fn of_etcd_auth(method: &str) -> Option<Rule> {
    let admin = Rule::Cluster(Right::Admin);
    Some(match method {
        "Authenticate" => Rule::Open,
        // Without `admin`, the service shows a user only itself and its own roles.
        "AuthStatus" | "UserGet" | "RoleGet" => Rule::User,
        "AuthEnable" | "AuthDisable" | "UserList" | "RoleList" => admin,
        "UserAdd" | "UserDelete" | "UserChangePassword" => admin,
        "UserGrantRole" | "UserRevokeRole" | "RoleAdd" | "RoleDelete" => admin,
        "RoleGrantPermission" | "RoleRevokePermission" => admin,
        _ => return None,
    })
}

fn of_tikv(method: &str) -> Option<Rule> {
    Some(match method {
        "BatchCommands" | "KvGet" | "KvBatchGet" | "KvScan" | "KvScanLock" | "KvPrewrite" => {
            Rule::Data
        }
        "KvCommit" | "KvCleanup" | "KvBatchRollback" | "KvResolveLock" | "KvTxnHeartBeat" => {
            Rule::Data
        }
        "KvPessimisticLock" | "KVPessimisticRollback" | "KvCheckTxnStatus" => Rule::Data,
        "KvCheckSecondaryLocks" | "KvDeleteRange" | "UnsafeDestroyRange" | "SplitRegion" => {
            Rule::Data
        }
        "RawGet" | "RawBatchGet" | "RawGetKeyTTL" | "RawScan" | "RawBatchScan" => Rule::Data,
        "RawChecksum" | "RawPut" | "RawBatchPut" | "RawDelete" | "RawBatchDelete" => Rule::Data,
        "RawDeleteRange" | "RawCompareAndSwap" => Rule::Data,
        "GetStoreSafeTS" | "KvGC" | "MvccGetByKey" | "RawCoprocessor" => Rule::User,
        "ReadIndex" => Rule::Node,
        _ => return None,
    })
}

fn of_pd(method: &str) -> Option<Rule> {
    let (hold, operate) = (Rule::Cluster(Right::Hold), Rule::Cluster(Right::Operate));
    Some(match method {
        "Tso" | "GetMinTS" | "GetExternalTimestamp" | "GetClusterInfo" | "GetMembers" => Rule::User,
        "IsBootstrapped" | "GetClusterConfig" | "GetStore" | "GetAllStores" => Rule::User,
        "GetRegion" | "GetPrevRegion" | "GetRegionByID" | "QueryRegion" => Rule::User,
        "ScanRegions" | "BatchScanRegions" | "GetOperator" => Rule::User,
        "GetGCSafePoint" | "GetGCState" | "GetAllKeyspacesGCStates" => Rule::User,
        "UpdateServiceGCSafePoint" | "SetGCBarrier" | "DeleteGCBarrier" => hold,
        "SetGlobalGCBarrier" | "DeleteGlobalGCBarrier" => hold,
        "AllocID" | "ScatterRegion" | "SplitRegions" | "SplitAndScatterRegions" => operate,
        "UpdateGCSafePoint" | "AdvanceTxnSafePoint" | "AdvanceGCSafePoint" => operate,
        "SetExternalTimestamp" => operate,
        _ => return None,
    })
}

fn of_keyspaces(service: &str, method: &str) -> Option<Rule> {
    Some(match (service == "keyspacepb.Keyspace", method) {
        (true, "LoadKeyspace" | "GetAllKeyspaces") | (false, "List") => Rule::User,
        (true, "UpdateKeyspaceState") | (false, "Create" | "SetState") => {
            Rule::Cluster(Right::Admin)
        }
        (false, "Step") => Rule::Node,
        _ => return None,
    })
}

fn of_inspect(method: &str) -> Option<Rule> {
    Some(Rule::Cluster(match method {
        "Replica" | "Replicas" | "Events" | "Series" | "Summary" => Right::Monitor,
        "HeatMap" | "Transactions" | "Load" => Right::Monitor,
        "Diagnostics" | "AbortTransaction" | "RotateKey" => Right::Admin,
        _ => return None,
    }))
}

fn of_admin(method: &str) -> Option<Rule> {
    Some(Rule::Cluster(match method {
        "Status" | "Nodes" | "Ranges" | "GetRange" | "Explain" => Right::Monitor,
        "Split" | "Scatter" | "Merge" | "TransferLeader" | "MoveReplica" => Right::Operate,
        "Drain" | "VerifyRange" => Right::Operate,
        "Init" | "Decommission" => Right::Admin,
        "Config" => return Some(Rule::Setting),
        _ => return None,
    }))
}
