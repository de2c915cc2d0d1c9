//! How long a replica must be idle before it rests or quiesces, and what else depends on the number of instances.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use cribwork_types::quirk::{Quirk, at_work, fires};
use cribwork_types::timing::MANY_INSTANCES;

use crate::context::StoreContext;
use crate::options::INSTANCE_BYTES;

/// The default time that a replica must be idle before it quiesces, while the store's instances fit their budget.
pub const QUIESCE_AFTER: Duration = Duration::from_secs(5 * 60);

/// After this long, an idle instance rests if it fits the budget, and is closed by default if it does not.
const REST_AFTER: Duration = Duration::from_secs(30);

/// A replica quiesces at least this many leases after its last message, so that its vote lease has expired.
const LEASES_MIN: u32 = 2;

/// The quiescence delay of a store.
pub(crate) struct QuiescePolicy {
    /// Milliseconds; 0 for never.
    after_ms: AtomicU64,
    /// How many instances fit the budget.
    instances_max: AtomicUsize,
}

impl Default for QuiescePolicy {
    fn default() -> Self {
        let after_ms = AtomicU64::new(QUIESCE_AFTER.as_millis() as u64);
        Self { after_ms, instances_max: AtomicUsize::new(usize::MAX) }
    }
}

impl QuiescePolicy {
    pub(crate) fn set(&self, after: Duration) {
        self.after_ms.store(after.as_millis() as u64, Ordering::Relaxed);
    }

    pub(crate) fn set_budget(&self, bytes: u64) {
        let instances = usize::try_from(bytes / INSTANCE_BYTES as u64).unwrap_or(usize::MAX);
        self.instances_max.store(instances, Ordering::Relaxed);
    }

    /// How long a replica must be idle, or `None` if it stays active. `is_unwritten` replicas get the minimum.
    pub(crate) fn after(&self, context: &StoreContext, is_unwritten: bool) -> Option<Duration> {
        let least = context.options.lease * LEASES_MIN;
        if at_work(Quirk::EagerCold) {
            return Some(least);
        }
        let after = Duration::from_millis(self.after_ms.load(Ordering::Relaxed));
        let active = instances(context);
        let fits =
            active <= self.instances_max.load(Ordering::Relaxed) && !context.instances.is_spent();
        // Any other value is the operator's choice.
        let after = if after == QUIESCE_AFTER && !fits { REST_AFTER } else { after };
        let after = if is_unwritten { after.min(least) } else { after };
        idle_for(
            after,
            least,
            active
                .saturating_sub(1)
                .checked_div(context.options.live_idle_max)
                .unwrap_or(usize::MAX),
        )
    }
}

fn instances(context: &StoreContext) -> usize {
    usize::try_from(context.metrics.live_replicas.get()).unwrap_or(0)
}

/// How long a replica must be idle before its instance rests.
pub(crate) fn rest_after(context: &StoreContext) -> Duration {
    if fires("eager-rest", 1) { context.options.lease * LEASES_MIN } else { REST_AFTER }
}

/// True if this store's leaders defer commit indexes for longer.
pub(crate) fn has_many_instances(context: &StoreContext) -> bool {
    instances(context) > MANY_INSTANCES || fires("many-instances", 1)
}

/// Whatever the setting, [`REST_AFTER`] is halved for each time that the store exceeds its number of instances.
/// Closing all idle ones at once would rebuild most instances for each write, when writes spread over many ranges.
fn idle_for(after: Duration, least: Duration, crowding: usize) -> Option<Duration> {
    let setting = (!after.is_zero()).then_some(after);
    let limit = (crowding > 0).then(|| REST_AFTER / (1 << crowding.min(16)));
    setting.into_iter().chain(limit).min().map(|after| after.max(least))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_instances_shorten_the_configured_delay() {
        let [least, long] = [1, 300].map(Duration::from_secs);
        assert_eq!(idle_for(long, least, 0), Some(long));
        assert_eq!(idle_for(Duration::from_millis(1), least, 0), Some(least));
        assert_eq!(idle_for(Duration::ZERO, least, 0), None, "never");
        assert_eq!(idle_for(least * 2, least, 1), Some(least * 2), "already shorter");
        for after in [long, Duration::ZERO] {
            let millis = [1, 2, 5, 500].map(|it| idle_for(after, least, it).unwrap().as_millis());
            assert_eq!(millis, [15_000, 7_500, 1_000, 1_000]);
        }
    }
}
