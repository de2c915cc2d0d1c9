//! What a node keeps for the `Inspect` service. The `inspect` folder updates and reports it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Weak;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cribwork_proto::cribwork::inspect::{Event, ReplicaResponse};
use cribwork_rpc::connection_limiter::ConnectionLimiter;
use cribwork_types::RangeId;
use cribwork_types::namespace::Name;
use cribwork_types::ring::Ring;
use parking_lot::Mutex;

use super::history::History;
use super::history_file::HistoryFile;

const PEER_EVENTS_MAX: usize = 256;
const SECURITY_EVENTS_MAX: usize = 512;
const EARLIER_EVENTS_MAX: usize = 2048;
const CACHED_INSPECTIONS_MAX: usize = 16;

/// An inspection that read large entries from disk, and is reused for a while.
pub(crate) struct CachedInspection {
    pub(crate) range: RangeId,
    /// By the runtime clock.
    pub(crate) until: Duration,
    pub(crate) response: ReplicaResponse,
}

#[derive(Default)]
pub(crate) struct InspectState {
    /// When the node started, by the runtime clock.
    pub(crate) started_at: Duration,
    /// The connections of the gRPC port.
    pub(crate) connections: Weak<ConnectionLimiter>,
    pub(crate) history: Mutex<History>,
    /// The series of each etcd namespace that has a port here.
    pub(crate) namespaces: BTreeMap<String, Mutex<History>>,
    /// `None` without a data directory.
    pub(crate) file: Option<Mutex<HistoryFile>>,
    /// The file has been read, so it may be rewritten.
    pub(crate) is_loaded: AtomicBool,
    /// The changes of the security policy that this node has made, also before its start.
    pub(crate) security_events: Mutex<Ring<Event, SECURITY_EVENTS_MAX>>,
    /// The other events from before the start.
    pub(crate) earlier_events: Mutex<Ring<Event, EARLIER_EVENTS_MAX>>,
    pub(crate) peer_events: Mutex<Ring<Event, PEER_EVENTS_MAX>>,
    pub(crate) inspections: Mutex<Ring<CachedInspection, CACHED_INSPECTIONS_MAX>>,
}

impl InspectState {
    pub(crate) fn new<'n>(
        started_at: Duration,
        connections: Weak<ConnectionLimiter>,
        data_dir: Option<&Path>,
        namespaces: impl Iterator<Item = &'n Name>,
    ) -> Self {
        let file = data_dir.map(|it| Mutex::new(HistoryFile::new(it)));
        let empty = |name: &Name| (name.as_str().to_owned(), Mutex::new(History::of_namespace()));
        let namespaces = namespaces.map(empty).collect();
        Self { started_at, connections, namespaces, file, ..Self::default() }
    }

    /// The series of a namespace, or with an empty name those of the node.
    pub(crate) fn history_of(&self, namespace: &str) -> Option<&Mutex<History>> {
        if namespace.is_empty() { Some(&self.history) } else { self.namespaces.get(namespace) }
    }
}
