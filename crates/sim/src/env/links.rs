//! The delay, bandwidth and cuts of each direction between two hosts, and the duration of name lookups.
//!
//! turmoil's links have no bandwidth, and one latency for both directions. Its partitions refuse new connections at
//! once and break the others permanently, whereas a real cut makes both wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// One direction between two hosts. The default adds nothing to turmoil's latency.
#[derive(Debug, Default)]
pub(crate) struct Link {
    pub(crate) delay: Duration,
    /// Shared by all connections. `None` is unlimited.
    pub(crate) bytes_per_second: Option<u64>,
    /// No packet passes in this direction.
    pub(crate) is_cut: bool,
    /// The connections that are opened in this direction pass no packet either way, as behind a firewall.
    pub(crate) is_filtered: bool,
    /// When the last queued byte leaves.
    busy_until: Duration,
}

impl Link {
    /// Queues `bytes`, and returns when the last of them leaves.
    pub(super) fn enqueue(&mut self, bytes: usize, now: Duration) -> Duration {
        let Some(rate) = self.bytes_per_second else { return now };
        self.busy_until = self.busy_until.max(now) + transfer_time(bytes as u64, rate);
        self.busy_until
    }
}

/// How long a link takes to carry `bytes`.
pub(crate) fn transfer_time(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_micros(bytes * 1_000_000 / bytes_per_second)
}

pub(crate) type SharedLink = Arc<Mutex<Link>>;

/// All links of a run.
#[derive(Default)]
pub(crate) struct Links {
    by_hosts: Mutex<BTreeMap<(String, String), SharedLink>>,
    pub(crate) lookup_delay: Mutex<Duration>,
}

impl Links {
    pub(crate) fn link(&self, from: &str, to: &str) -> SharedLink {
        self.by_hosts.lock().entry((from.to_owned(), to.to_owned())).or_default().clone()
    }

    /// Removes all delays, limits and cuts.
    pub(crate) fn reset(&self) {
        self.by_hosts.lock().values().for_each(|link| *link.lock() = Link::default());
        *self.lookup_delay.lock() = Duration::ZERO;
    }
}
