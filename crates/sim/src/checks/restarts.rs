//! Checks that the schedulers move no leaders to a restarted store while its clients may still be reconnecting.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_placement::{DRAIN, HOT_RANGES, LEADER_BALANCE, Operator};
use cribwork_types::{RangeId, StoreId};

use crate::cluster::host::Host;

/// client-go's longest delay between two dials.
const REDIAL_MAX: Duration = Duration::from_millis(3_600);

/// The restarts that the process on one host knows of, and its operators at the last check.
#[derive(Default)]
pub(super) struct Restarts {
    /// The host's incarnation number.
    process: u64,
    /// The host's store, once it has replicas.
    store: Option<StoreId>,
    incarnations: BTreeMap<StoreId, u64>,
    restarted_at: BTreeMap<StoreId, Duration>,
    operators: Vec<(&'static str, Operator)>,
}

impl Restarts {
    /// Describes a transfer that `host` has started too early since the last check, if there is one.
    pub(super) fn check(&mut self, host: &Host, now: Duration) -> Option<String> {
        if self.process != host.incarnation() {
            let restarted_at = self.store.map(|store| (store, now)).into_iter().collect();
            *self = Self { process: host.incarnation(), restarted_at, ..Self::default() };
        }
        let multi = host.multi()?;
        self.store = host.store().filter(|_| !multi.replicas().is_empty());
        let before = std::mem::replace(&mut self.operators, host.operators());
        let mut started = self.operators.iter().filter(|it| !before.contains(it));
        let flaw = started.find_map(|(scheduler, operator)| {
            let Operator::TransferLeader { range, to, .. } = operator else { return None };
            let age = now.saturating_sub(*self.restarted_at.get(to)?);
            let is_early =
                age < REDIAL_MAX && [DRAIN, HOT_RANGES, LEADER_BALANCE].contains(scheduler);
            (is_early && *range != RangeId::PLACEMENT).then(|| {
                format!("{scheduler} moves range {range} to store {to} {age:?} after its restart")
            })
        });
        // This comes second, because a transfer may have preceded a restart in the same interval.
        for (store, incarnation) in multi.peers() {
            let Some(incarnation) = incarnation else { continue };
            if self.incarnations.insert(store, incarnation).is_some_and(|it| it != incarnation) {
                self.restarted_at.insert(store, now);
            }
        }
        flaw
    }
}
