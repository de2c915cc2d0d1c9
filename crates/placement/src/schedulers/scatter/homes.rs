//! Divides the ranges of a scatter among the fixed copysets, in proportion to their stores and with few moves.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use cribwork_types::StoreId;

use crate::schedulers::replica_ledger::ReplicaLedger;

/// The index of the copyset that each range should end up in; empty if there are no fixed copysets. `ranges` has each
/// range's stores, and whether it may move.
pub(super) fn assign(
    ledger: &ReplicaLedger<'_>,
    ranges: &[(BTreeSet<StoreId>, bool)],
) -> Vec<usize> {
    let sets = ledger.view.copysets.sets();
    let overlap = |range: usize, set: usize| {
        sets[set].iter().filter(|it| ranges[range].0.contains(it)).count()
    };
    let nearest = |range| (0..sets.len()).min_by_key(|set| Reverse(overlap(range, *set)));
    let mut homes: Vec<usize> = (0..ranges.len()).filter_map(nearest).collect();
    let mut counts = vec![0; sets.len()];
    homes.iter().for_each(|home| counts[*home] += 1);
    let due = quotas(ledger, counts.clone());
    // Ranges that are already on their way lose least, so they keep their destinations from pass to pass.
    let mut options = Vec::new();
    for (range, home) in homes.iter().copied().enumerate().filter(|(range, _)| ranges[*range].1) {
        for set in
            (0..sets.len()).filter(|set| counts[home] > due[home] && counts[*set] < due[*set])
        {
            let loss = overlap(range, home) - overlap(range, set);
            options.push((loss, range, (set + range) % sets.len(), set));
        }
    }
    options.sort_unstable();
    for (_, range, _, set) in options {
        let home = homes[range];
        if counts[home] > due[home] && counts[set] < due[set] {
            counts[home] -= 1;
            counts[set] += 1;
            homes[range] = set;
        }
    }
    homes
}

/// Evens out the numbers of ranges per store. A copyset with too few stores in service keeps what it has.
fn quotas(ledger: &ReplicaLedger<'_>, mut counts: Vec<usize>) -> Vec<usize> {
    let is_fit = |store: &&StoreId| {
        ledger.view.store(**store).is_some_and(|it| ledger.ineligible(it).is_none())
    };
    let sizes = ledger.view.copysets.sets().iter().map(|set| set.iter().filter(is_fit).count());
    let factor = ledger.policy.replication_factor.get();
    let open: Vec<(usize, usize)> = sizes.enumerate().filter(|(_, size)| *size >= factor).collect();
    // The number of ranges per store halfway through gaining the `nth`, in millionths.
    let cost = |nth: usize, size: usize| (2 * nth as u64 - 1) * 500_000 / size as u64;
    loop {
        let givers = open.iter().filter(|(set, _)| counts[*set] > 1);
        let giver = givers.map(|(set, size)| (cost(counts[*set], *size), *set)).max();
        let taker = open.iter().map(|(set, size)| (cost(counts[*set] + 1, *size), *set)).min();
        match giver.zip(taker) {
            Some(((saved, from), (spent, to))) if spent < saved => {
                counts[from] -= 1;
                counts[to] += 1;
            }
            _ => return counts,
        }
    }
}
