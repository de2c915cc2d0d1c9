//! What a node keeps for the `Inspect` service. The `inspect` folder updates and reports it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Weak;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cribwork_multiraft::REQUEST_BYTES;
use cribwork_proto::cribwork::inspect::{Event, ReplicaResponse, SenderLoad};
use cribwork_rpc::admission::{SenderName, Usage};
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
const SENDERS_MAX: usize = 64;

/// An inspection that read large entries from disk, and is reused for a while.
pub(crate) struct CachedInspection {
    pub(crate) range: RangeId,
    /// By the runtime clock.
    pub(crate) until: Duration,
    pub(crate) response: ReplicaResponse,
}

/// Turns the counters of admission control into the rates of the busiest senders.
#[derive(Default)]
pub(crate) struct SenderRates {
    /// The time of the last update, by the runtime clock.
    at: Duration,
    /// Each sender's requests, bytes and refusals at that time.
    counters: BTreeMap<SenderName, [u64; 3]>,
    /// Busiest first.
    pub(crate) busiest: Vec<SenderLoad>,
    /// The same with the connections of each host combined. A metric's label must not change with each new port.
    pub(crate) busiest_by_host: Vec<SenderLoad>,
}

impl SenderRates {
    pub(crate) fn update(&mut self, now: Duration, usage: Vec<Usage>) {
        let elapsed_ms = (now.saturating_sub(self.at).as_millis() as u64).max(1);
        let before = std::mem::take(&mut self.counters);
        let mut senders = Increases::new();
        let mut hosts = Increases::new();
        for it in usage {
            let counters = [it.requests, it.bytes, it.refused];
            // A sender that was forgotten in between has started from zero again.
            let old = before.get(&it.name).filter(|old| (0..3).all(|at| old[at] <= counters[at]));
            let old = old.copied().unwrap_or_default();
            let [requests, bytes, refused] = [0, 1, 2].map(|at| counters[at] - old[at]);
            let increase = [requests, bytes, refused, it.waiting as u64];
            if increase != [0; 4] {
                let row = row_of(&it.name);
                add(&mut hosts, host_of(&row), increase);
                add(&mut senders, row, increase);
            }
            self.counters.insert(it.name, counters);
        }
        self.at = now;
        self.busiest = busiest(senders, elapsed_ms);
        self.busiest_by_host = busiest(hosts, elapsed_ms);
    }
}

/// The new requests, bytes and refusals of each sender, and its waiting requests.
type Increases = BTreeMap<SenderName, [u64; 4]>;

fn add(increases: &mut Increases, name: SenderName, increase: [u64; 4]) {
    let sums = increases.entry(name).or_default();
    sums.iter_mut().zip(increase).for_each(|(sum, part)| *sum += part);
}

/// All nodes share one row, so that the commands that they send for their callers do not look like further clients.
fn row_of(name: &SenderName) -> SenderName {
    match name {
        SenderName::Peer(_) => SenderName::Node,
        _ => name.clone(),
    }
}

fn host_of(name: &SenderName) -> SenderName {
    match name {
        SenderName::Connection(address) => match address.parse::<SocketAddr>() {
            Ok(address) => SenderName::Connection(address.ip().to_string()),
            Err(_) => name.clone(),
        },
        _ => name.clone(),
    }
}

fn busiest(increases: Increases, elapsed_ms: u64) -> Vec<SenderLoad> {
    let mut all: Vec<_> = increases.into_iter().collect();
    all.sort_by_key(|&(_, [requests, bytes, _, _])| Reverse(requests + bytes / REQUEST_BYTES));
    let rate = |count: u64| count.saturating_mul(1000).div_ceil(elapsed_ms);
    let row = |(name, [requests, bytes, refused, waiting]): (SenderName, [u64; 4])| SenderLoad {
        // The lists of all nodes are added up, so "this node" would mislead.
        name: if name == SenderName::Node { "nodes".to_owned() } else { name.to_string() },
        requests: rate(requests),
        bytes: rate(bytes),
        refused: rate(refused),
        waiting,
    };
    all.into_iter().take(SENDERS_MAX).map(row).collect()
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
    pub(crate) senders: Mutex<SenderRates>,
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
        let senders = Mutex::new(SenderRates { at: started_at, ..SenderRates::default() });
        Self { started_at, connections, namespaces, file, senders, ..Self::default() }
    }

    /// The series of a namespace, or with an empty name those of the node.
    pub(crate) fn history_of(&self, namespace: &str) -> Option<&Mutex<History>> {
        if namespace.is_empty() { Some(&self.history) } else { self.namespaces.get(namespace) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(name: SenderName, requests: u64) -> Usage {
        Usage { name, requests, bytes: 0, refused: 0, waiting: 0 }
    }

    #[test]
    fn senders_are_ranked_by_their_recent_requests() {
        let user = |name: &str, requests| usage(SenderName::User(name.to_owned()), requests);
        let mut rates = SenderRates::default();
        let first = vec![user("idle", 9000), user("steady", 100), user("forgotten", 500)];
        rates.update(Duration::from_secs(2), first);
        let second = vec![user("idle", 9000), user("steady", 160), user("forgotten", 20)];
        rates.update(Duration::from_secs(4), second);
        assert_eq!(rates.busiest.iter().map(|it| it.requests).collect::<Vec<_>>(), [30, 10]);
        assert!(rates.busiest[0].name.contains("steady"));
    }

    #[test]
    fn all_nodes_share_one_row() {
        let peer = |address: &str| usage(SenderName::Peer(address.to_owned()), 2);
        let mut rates = SenderRates::default();
        let all = vec![peer("[::1]:1"), peer("[::2]:1"), usage(SenderName::Node, 2)];
        rates.update(Duration::from_secs(2), all);
        for rows in [rates.busiest, rates.busiest_by_host] {
            let rows: Vec<_> = rows.iter().map(|it| (it.name.as_str(), it.requests)).collect();
            assert_eq!(rows, [("nodes", 3)]);
        }
    }

    #[test]
    fn many_connections_count_as_one_host() {
        let connection = |port: u16| usage(SenderName::Connection(format!("[::1]:{port}")), 2);
        let mut rates = SenderRates::default();
        rates.update(Duration::from_secs(2), (1..=1000).map(connection).collect());
        assert_eq!((rates.busiest.len(), rates.busiest_by_host.len()), (SENDERS_MAX, 1));
        let host = &rates.busiest_by_host[0];
        assert_eq!((host.name.as_str(), host.requests), ("::1", 1000));
    }
}
