//! One node falls behind and catches up. A network scenario has one outage at a time, so a quorum remains.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_types::RangeId;

use crate::cluster::Cluster;
use crate::cluster::host::Host;
use crate::env::clock::Stall;
use crate::progress::PROGRESS_MAX;
use crate::traffic::Shared;

/// How the node stops, and for how long at least.
pub(super) enum Stop {
    /// It stays up.
    None,
    Crash(Duration),
    Planned(Duration),
    /// It stays up, and is stuck.
    Stall(Stall, Duration),
}

enum Stage {
    ShuttingDown {
        downtime: Duration,
    },
    /// It also lasts until the bulk data is written.
    FallingBehind {
        until: Duration,
    },
    /// The node must reach these applied indexes.
    CatchingUp(BTreeMap<RangeId, u64>),
    /// It must become ready, and apply what was written meanwhile, which waits behind any data that was sent twice.
    Following(BTreeMap<RangeId, u64>),
}

pub(super) struct Outage {
    host: usize,
    stage: Stage,
    catch_up_max: Duration,
}

impl Outage {
    pub(super) fn begin(
        host: usize,
        stop: Stop,
        catch_up_max: Duration,
        cluster: &mut Cluster<'_>,
        shared: &Shared,
    ) -> Self {
        let (now, node) = (cluster.now(), host + 1);
        shared.probes.lock().absent_node = Some(node);
        let stage = match stop {
            Stop::None => Stage::FallingBehind { until: now },
            Stop::Crash(downtime) => {
                cluster.crash(host, None);
                Stage::FallingBehind { until: now + downtime }
            }
            Stop::Stall(stall, lasts) => {
                tracing::info!(?now, node, ?stall, "a node stalls");
                cluster.hosts[host].clock.set_stall(Some(stall));
                Stage::FallingBehind { until: now + lasts }
            }
            Stop::Planned(downtime) => {
                cluster.hosts[host].request_shutdown();
                shared.progress.lock().begin(("shutdown", node), now, PROGRESS_MAX);
                Stage::ShuttingDown { downtime }
            }
        };
        Self { host, stage, catch_up_max }
    }

    /// Returns `None` once the node has caught up.
    pub(super) fn step(mut self, cluster: &mut Cluster<'_>, shared: &Shared) -> Option<Self> {
        let (now, host) = (cluster.now(), cluster.hosts[self.host].clone());
        match &self.stage {
            Stage::ShuttingDown { downtime } if host.has_shut_down() => {
                shared.progress.lock().succeed(("shutdown", host.number), now);
                cluster.crash(self.host, None);
                self.stage = Stage::FallingBehind { until: now + *downtime };
            }
            Stage::FallingBehind { until }
                if now >= *until && shared.probes.lock().bulk_bytes == 0 =>
            {
                tracing::info!(?now, node = host.number, "a node begins to catch up");
                host.clock.set_stall(None);
                cluster.restart(self.host);
                shared.progress.lock().begin(("catch-up", host.number), now, self.catch_up_max);
                self.stage = Stage::CatchingUp(applied_indexes(cluster));
            }
            Stage::CatchingUp(indexes) if has_applied(&host, indexes) => {
                self.stage = Stage::Following(applied_indexes(cluster));
            }
            Stage::Following(indexes) if has_applied(&host, indexes) && host.is_ready() => {
                shared.progress.lock().succeed(("catch-up", host.number), now);
                shared.probes.lock().absent_node = None;
                return None;
            }
            _ => {}
        }
        Some(self)
    }

    pub(super) fn abort(self, cluster: &mut Cluster<'_>, shared: &Shared) {
        *shared.probes.lock() = Default::default();
        cluster.hosts[self.host].clock.set_stall(None);
        if matches!(self.stage, Stage::ShuttingDown { .. }) {
            cluster.crash(self.host, None);
        }
    }
}

/// The highest applied index of each range.
fn applied_indexes(cluster: &Cluster<'_>) -> BTreeMap<RangeId, u64> {
    let mut indexes = BTreeMap::new();
    for multi in cluster.hosts.iter().filter_map(|host| host.multi()) {
        for replica in multi.replicas().iter() {
            let index = indexes.entry(replica.range_id()).or_default();
            *index = replica.applied_index().max(*index);
        }
    }
    indexes
}

fn has_applied(host: &Host, indexes: &BTreeMap<RangeId, u64>) -> bool {
    let Some(multi) = host.multi() else { return false };
    let applied = |range| multi.replica(range).map(|replica| replica.applied_index());
    indexes.iter().all(|(range, index)| applied(*range) >= Some(*index))
}
