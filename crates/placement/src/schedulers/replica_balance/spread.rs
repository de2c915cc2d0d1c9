//! Each store's fair share of the replicas, and the tolerated deviations. Shares follow the sizes of the disks.

use std::ops::RangeInclusive;

use cribwork_types::{StoreId, mutant};

use crate::StoreView;
use crate::schedulers::replica_ledger::{FULL_SHARE, ReplicaLedger, mib, scale};

/// The mean over the stores, and the tolerated deviations. Loads are [levels](ReplicaLedger::level).
pub(crate) struct Spread {
    mean: u64,
    /// The tolerated difference between the levels of two stores. It is at least half the largest range: a store with
    /// few replicas would need many moves to get closer, and that range's next split would undo them.
    allowed: u64,
    stores: u64,
    /// The sums over the stores.
    held: u64,
    shares: u64,
    percent: u64,
    /// As `mean`, without the fixed weight of replicas. Explanations show it.
    mean_data: u64,
}

/// The stores that take part in balancing.
pub(super) fn eligible<'a>(ledger: &ReplicaLedger<'a>) -> impl Iterator<Item = &'a StoreView> {
    let policy = ledger.policy;
    ledger.view.stores.iter().filter(move |store| store.may_lead(policy))
}

impl Spread {
    pub(crate) fn of(ledger: &ReplicaLedger<'_>) -> Self {
        let sum = |of: &dyn Fn(StoreId) -> u64| {
            eligible(ledger).map(|store| of(store.id)).fold(0, u64::saturating_add)
        };
        let shares = sum(&|store| ledger.share(store)).max(1);
        let percent = ledger.policy.load_spread_percent;
        let mean = scale(sum(&|store| ledger.load(store)), FULL_SHARE, shares);
        Self {
            mean,
            allowed: scale(mean, percent, 100).max(ledger.view.ranges.largest() / 2),
            stores: sum(&|_| 1),
            held: sum(&|store| ledger.held(store)),
            shares,
            percent,
            mean_data: scale(sum(&|store| ledger.data_bytes(store)), FULL_SHARE, shares),
        }
    }

    /// The tolerated replica counts of a store with this share.
    fn fair(&self, share: u64) -> RangeInclusive<u64> {
        // Computed over all stores together, so that rounding happens only at the end.
        let (due, off) = (self.held * share, self.held * self.percent / 100 * share);
        let off = off.max(self.shares);
        due.saturating_sub(off).div_ceil(self.shares)..=(due + off) / self.shares
    }

    /// What it costs `store` to hold its `nth` replica: least below the fair counts, the same among them, and most
    /// beyond them.
    fn cost(&self, ledger: &ReplicaLedger<'_>, store: StoreId, nth: u64) -> (u8, u64) {
        let share = ledger.share(store);
        let (fair, level) = (self.fair(share), (2 * nth).saturating_sub(1) * FULL_SHARE / share);
        match nth {
            _ if nth <= *fair.start() => (0, level),
            _ if nth <= *fair.end() => (1, 0),
            _ => (2, level),
        }
    }

    /// True if the replica counts alone call for a move between two stores.
    pub(super) fn counts_differ(
        &self,
        ledger: &ReplicaLedger<'_>,
        from: StoreId,
        to: StoreId,
    ) -> bool {
        if mutant!("balance-restless") {
            return ledger.held(to) < ledger.held(from);
        }
        self.cost(ledger, to, ledger.held(to) + 1) < self.cost(ledger, from, ledger.held(from))
    }

    /// True if such a move keeps the counts fair, or makes them fairer.
    pub(super) fn counts_allow(
        &self,
        ledger: &ReplicaLedger<'_>,
        from: StoreId,
        to: StoreId,
    ) -> bool {
        self.cost(ledger, to, ledger.held(to) + 1) <= self.cost(ledger, from, ledger.held(from))
    }

    /// True if the level of `from` is higher than that of `to` by more than the tolerance.
    pub(super) fn loads_differ(
        &self,
        ledger: &ReplicaLedger<'_>,
        from: StoreId,
        to: StoreId,
    ) -> bool {
        ledger.level(from).saturating_sub(ledger.level(to)) > self.allowed
    }

    /// True if moving a replica of this weight would give replica balance no additional work.
    pub(crate) fn stays(
        &self,
        ledger: &ReplicaLedger<'_>,
        weight: u64,
        from: StoreId,
        to: StoreId,
    ) -> bool {
        self.loads_stay(ledger, weight, from, to) && self.counts_allow(ledger, from, to)
    }

    /// The same for moving this much load, in an exchange that leaves the counts as they are.
    pub(crate) fn loads_stay(
        &self,
        ledger: &ReplicaLedger<'_>,
        weight: u64,
        from: StoreId,
        to: StoreId,
    ) -> bool {
        let (more, less) = (ledger.level(from), ledger.level(to));
        let [falls, rises] = [from, to].map(|store| scale(weight, FULL_SHARE, ledger.share(store)));
        // Neither store ends up beyond the other's previous level, unless it stays within the tolerance.
        weight == 0
            || (less + rises <= more.max(self.mean + self.allowed / 2)
                && more.saturating_sub(falls)
                    >= less.min(self.mean.saturating_sub(self.allowed / 2)))
    }

    /// Describes the mean and the tolerances.
    pub(crate) fn describe(&self) -> String {
        let fair = self.fair(FULL_SHARE);
        let disks = match self.shares < self.stores * FULL_SHARE {
            true => " on the largest disk, and proportionally less on smaller ones",
            false => "",
        };
        format!(
            "the mean of {} stores is {}, differences of {} and counts of {} to {} replicas are tolerated{disks}",
            self.stores,
            mib(self.mean_data),
            mib(self.allowed),
            fair.start(),
            fair.end()
        )
    }
}
