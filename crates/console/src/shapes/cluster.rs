//! The cluster's status, nodes, ranges and settings.

use cribwork_proto::cribwork::admin;
use cribwork_server::health::{Problem, Survey};
use serde::Serialize;

use super::escape::hex;
use super::keys::{plain_bound, tuple_bound};

/// One problem of a health check.
#[derive(Debug, Serialize)]
pub struct ProblemRow<'p, I> {
    kind: &'static str,
    store: Option<I>,
    subject: Option<&'p str>,
    /// What is wrong.
    pub message: &'p str,
    /// What to do, with the command that helps.
    pub hint: &'p str,
}

impl<'p, I: From<u64>> From<&'p Problem> for ProblemRow<'p, I> {
    fn from(it: &'p Problem) -> Self {
        Self {
            kind: it.kind.name(),
            store: it.store.map(I::from),
            subject: it.subject.as_deref(),
            message: &it.message,
            hint: &it.hint,
        }
    }
}

/// The figures of `status`. Those that come from the placement driver are null if it does not respond.
#[derive(Debug, Serialize)]
pub struct Status<I> {
    cluster_id: Option<I>,
    nodes_up: Option<u32>,
    nodes_down: Option<u32>,
    ranges: Option<u64>,
    under_replicated: Option<u64>,
    leaderless: Option<u64>,
    operators: Option<u64>,
    tso_physical_ms: Option<u64>,
    placement_stores: Option<Vec<I>>,
    placement_leader: Option<I>,
    nodes_full: Option<u32>,
    feature_level: Option<u32>,
    /// The last three are also null if the placement leader was not reached directly, or runs an older build.
    replication_factor: Option<u32>,
    below_factor: Option<u64>,
    without_quorum: Option<u64>,
}

impl<I: From<u64>> Status<I> {
    /// Takes the figures from a survey.
    pub fn new(survey: &Survey) -> Self {
        let status = survey.placement.as_ref().map(|view| &view.status);
        let figures = survey.figures();
        Self {
            cluster_id: survey.cluster().map(I::from),
            nodes_up: status.map(|it| it.nodes_up),
            nodes_down: status.map(|it| it.nodes_down),
            ranges: status.map(|it| it.ranges),
            under_replicated: status.map(|it| it.under_replicated),
            leaderless: status.map(|it| it.leaderless),
            operators: status.map(|it| it.operators),
            tso_physical_ms: status.map(|it| it.tso_physical_ms),
            placement_stores: status
                .map(|it| it.placement_stores.iter().copied().map(I::from).collect()),
            placement_leader: status.map(|it| it.placement_leader.into()),
            nodes_full: status.map(|it| it.nodes_full),
            feature_level: status.map(|it| it.feature_level),
            replication_factor: figures.map(|it| it.replication_factor),
            below_factor: figures.map(|it| it.below_factor),
            without_quorum: figures.map(|it| it.without_quorum),
        }
    }
}

/// A row of `nodes`.
#[derive(Debug, Serialize)]
pub struct Node<I> {
    /// Its store.
    pub store: I,
    /// The address of its gRPC port.
    pub address: String,
    /// The address of its HTTP port.
    pub http: String,
    /// Its failure domain.
    pub zone: String,
    /// For example up, down or draining.
    pub state: String,
    /// The number of ranges that it leads.
    pub leaders: u64,
    /// The number of its replicas.
    pub replicas: u64,
    /// The disk space in use.
    pub used_bytes: u64,
    /// The capacity of its disk.
    pub capacity_bytes: u64,
    /// True if it accepts no new data.
    pub disk_full: bool,
    /// Null if the node did not respond, or its build does not report a version.
    pub version: Option<String>,
    /// The TLS level that the node enforces; null if it did not respond.
    pub tls: Option<String>,
    /// Open client connections without TLS; null unless the node has certificates.
    pub plaintext_connections: Option<u64>,
}

impl<I: From<u64>> Node<I> {
    /// Combines a store's row with its own report.
    pub fn new(node: admin::NodeInfo, survey: &Survey) -> Self {
        let report = survey.report(node.store);
        let version = report.map(|report| report.version.clone());
        Self {
            tls: report.map(|it| if it.tls.is_empty() { "off" } else { &it.tls }.to_owned()),
            plaintext_connections: report.and_then(|it| it.plaintext_connections),
            version: version.filter(|version| !version.is_empty()),
            store: node.store.into(),
            address: node.address,
            http: node.http,
            zone: node.zone,
            state: node.state,
            leaders: node.leaders,
            replicas: node.replicas,
            used_bytes: node.used_bytes,
            capacity_bytes: node.capacity_bytes,
            disk_full: node.disk_full,
        }
    }
}

/// The keys of an encrypted store, and how far its files have them.
#[doc(hidden)]
#[derive(Debug, Serialize)]
pub struct Encryption {
    pub master_key: String,
    /// Null while the store is being decrypted.
    pub data_key: Option<String>,
    pub data_key_age_ms: Option<u64>,
    pub plain_bytes: u64,
    pub retired_bytes: u64,
    pub rewriting: bool,
}

impl Encryption {
    /// `None` if `store` is plain, or has not responded.
    pub fn of(store: u64, survey: &Survey) -> Option<Self> {
        let it = survey.report(store)?.encryption.clone()?;
        let data_key = Some(it.data_key).filter(|id| !id.is_empty());
        Some(Self {
            master_key: it.master_key,
            data_key_age_ms: data_key.is_some().then_some(it.data_key_age_ms),
            data_key,
            plain_bytes: it.plain_bytes,
            retired_bytes: it.retired_bytes,
            rewriting: it.rewriting,
        })
    }
}

/// A member of a range.
#[derive(Debug, Serialize)]
pub struct Replica<I> {
    id: I,
    /// The store that holds it.
    pub store: I,
    /// Its role, such as `voter` or `learner`.
    #[doc(hidden)]
    pub role: String,
}

/// A row of `ranges`. The bounds are encoded or raw keys, in hexadecimal; an empty end means unbounded.
#[derive(Debug, Serialize)]
pub struct Range<I> {
    /// Its id.
    pub id: I,
    start_hex: String,
    end_hex: String,
    /// Increases with each change of its members.
    pub conf_ver: u64,
    /// Increases with each split and merge.
    pub version: u64,
    /// 0 if the range has no leader.
    pub leader_store: I,
    /// Its members.
    pub replicas: Vec<Replica<I>>,
    /// Its approximate size.
    pub size_bytes: u64,
    /// `ok`, `leaderless` or `under_replicated`.
    pub state: String,
    /// The decoded bounds, for the table.
    #[serde(skip)]
    pub plain: (String, String),
    /// The notation of each bound that is a tuple.
    #[doc(hidden)]
    #[serde(skip)]
    pub tuples: (Option<String>, Option<String>),
}

impl<I: From<u64>> From<admin::RangeInfo> for Range<I> {
    fn from(range: admin::RangeInfo) -> Self {
        let replica = |replica: admin::ReplicaInfo| Replica {
            id: replica.id.into(),
            store: replica.store.into(),
            role: replica.role,
        };
        Self {
            id: range.id.into(),
            start_hex: hex(&range.start),
            end_hex: hex(&range.end),
            conf_ver: range.conf_ver,
            version: range.version,
            leader_store: range.leader_store.into(),
            replicas: range.replicas.into_iter().map(replica).collect(),
            size_bytes: range.size_bytes,
            state: range.state,
            plain: (plain_bound(&range.start, "-inf"), plain_bound(&range.end, "+inf")),
            tuples: (tuple_bound(&range.start), tuple_bound(&range.end)),
        }
    }
}

/// The output of `transfer-leader`.
#[derive(Debug, Serialize)]
pub struct Transferred<I> {
    /// The range.
    pub range: I,
    /// Its new leader.
    pub store: I,
}

/// A row of `config`.
#[derive(Debug, Serialize)]
pub struct Setting {
    /// Its name.
    pub key: String,
    /// Its current value.
    pub value: String,
    /// What it controls.
    pub meaning: String,
}

impl From<admin::Setting> for Setting {
    fn from(setting: admin::Setting) -> Self {
        Self { key: setting.key, value: setting.value, meaning: setting.meaning }
    }
}
