//! Adding voters without lowering availability.
//!
//! One more voter on top of an odd number raises the quorum and tolerates no additional failure. So such a
//! range gains two voters in one joint change. If only one store is available, the range gains a voter there
//! only if it would survive the failure of that store, and of every zone whose failure it survives now.

use cribwork_types::StoreId;

use crate::replicas::Books;
use crate::{RangeView, StoreView};

/// How a range gains a voter on a chosen store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Growth {
    /// That store alone.
    Single,
    /// Together with this second store.
    Pair(StoreId),
    /// Not now, and why.
    Unsafe(String),
}

/// How `range` can gain a voter on `first`, a live store that holds none of its voters.
pub(crate) fn plan(books: &Books<'_>, range: &RangeView, first: StoreId) -> Growth {
    let voters = range.descriptor.voters().count();
    if voters.is_multiple_of(2) {
        return Growth::Single;
    }
    if let Some(second) = second_store(books, range, first) {
        return Growth::Pair(second);
    }
    let tolerated = (voters - 1) / 2;
    let silent = range.descriptor.voters().filter(|voter| !books.is_live(voter.store)).count();
    let failure = if silent >= tolerated {
        format!("store {first}")
    } else if books.zone_mates(range, first, None) == tolerated {
        format!("the zone of store {first}")
    } else {
        return Growth::Single;
    };
    Growth::Unsafe(format!(
        "with {} voters a failure of {failure} would stop it, so it waits for one more store",
        voters + 1
    ))
}

/// The best store to gain a voter together with `first`: by zone, then one that has a learner, then by load.
fn second_store(books: &Books<'_>, range: &RangeView, first: StoreId) -> Option<StoreId> {
    let held = |store: &StoreView| range.descriptor.replica_on(store.id);
    let is_free = |store: &&StoreView| {
        store.id != first
            && !held(store).is_some_and(|replica| replica.role.votes())
            && books.unfit(store).is_none()
    };
    let first_zone = books.view.store(first).map_or("", |store| store.zone.as_str());
    let rank = |store: &&StoreView| {
        let beside_first = !first_zone.is_empty() && store.zone == first_zone;
        let zone_mates = books.zone_mates(range, store.id, None) + usize::from(beside_first);
        (zone_mates, held(store).is_none(), books.load(store.id), store.id)
    };
    books.view.stores.iter().filter(is_free).min_by_key(rank).map(|store| store.id)
}
