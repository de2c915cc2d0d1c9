//! The budget that all logs of a store share on its disk (docs/decisions/0131).
//!
//! While a member is down, its ranges keep their logs, so that it needs no snapshots. Over the budget, the store gives up
//! whole logs, so the others stay useful. Those of followers go first, because only a leader sends entries.

use std::cmp::Reverse;
use std::sync::Arc;

use cribwork_types::quirk::fires;
use cribwork_types::scale::scaled;
use cribwork_types::{Cf, RangeId, mutant};

use crate::format::{keys, records};
use crate::replica::Replica;
use crate::replica::compaction::{KEPT_DIVISOR, LARGE_LOG_BYTES};
use crate::store::{MultiRaft, Node};

/// The store cuts logs once less than the budget divided by this is left, because they grow until its next check.
const MARGIN_DIVISOR: usize = 8;
/// The most logs that one check cuts. A quiesced replica has to wake for that.
const CUT_MAX: usize = 64;

impl MultiRaft {
    /// Sets the disk space for all logs. Without a call there is no limit.
    #[doc(hidden)]
    pub fn set_log_budget(&self, bytes: u64) {
        self.node.context.logs.set_limit(usize::try_from(bytes).unwrap_or(usize::MAX));
    }

    /// The bytes of all logs, as an estimate.
    #[doc(hidden)]
    pub fn log_bytes(&self) -> u64 {
        self.node.context.logs.used() as u64
    }

    /// Counts the logs that earlier processes have left. It may wait for the disk.
    #[doc(hidden)]
    pub fn measure_logs(&self) {
        let context = &self.node.context;
        let replicas = self.node.registry.replicas();
        for replica in replicas.iter().take_while(|_| !context.is_stopping()) {
            let range = replica.range_id();
            let purged = context.engine.get(Cf::Raft, &keys::purged(range)).ok().flatten();
            let purged = purged.and_then(|row| records::decode_position(row).ok());
            let stored = keys::entries(range, purged.map_or(0, |it| it.index + 1), u64::MAX);
            let bytes = context.engine.approximate_size_bytes(Cf::Raft, &stored);
            if replica.active().is_none() {
                replica.retention().set_log_bytes(bytes);
            }
        }
    }
}

/// Cuts logs until the others fit into the budget.
pub(super) fn enforce(node: &Node) {
    let budget = &node.context.logs;
    // The simulator's logs are too short to reach any limit.
    let (wanted, log_bytes_min) = match fires("spent-log-budget", 16) {
        true => (budget.used() / 2, 1),
        false => (budget.limit() - budget.limit() / MARGIN_DIVISOR, scaled(LARGE_LOG_BYTES)),
    };
    if budget.used() <= wanted || mutant!("log-budget-ignored") {
        return;
    }
    // The receiver of a snapshot would need another one.
    let may_cut = |it: &&Arc<Replica>| {
        it.range_id() != RangeId::PLACEMENT
            && it.retention().log_bytes() >= log_bytes_min
            && !it.retention().is_transferring()
    };
    let replicas = node.registry.replicas();
    let mut logs: Vec<_> = replicas.iter().filter(may_cut).collect();
    logs.sort_by_cached_key(|it| (it.leads(), Reverse(it.retention().log_bytes())));
    for replica in logs.into_iter().take(CUT_MAX).take_while(|_| budget.used() > wanted) {
        let retention = replica.retention();
        retention.set_log_bytes(retention.log_bytes() / KEPT_DIVISOR);
        let replica = replica.clone();
        node.context.runtime.spawn(Box::pin(async move {
            match replica.instance().await {
                Ok(active) => replica.cut_log(active),
                Err(error) => error.log(replica.range_id(), "cannot compact the log"),
            }
        }));
    }
}
