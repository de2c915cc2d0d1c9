//! Which replicas balancing may move between two stores, and how much each move would harm the copysets.

use cribwork_types::StoreId;

use crate::RangeView;
use crate::cluster::copysets::Distance;
use crate::layout::Layout;
use crate::schedulers::replica_ledger::{ReplicaLedger, Urgency};
use crate::schedulers::{heads, non_voters, repair};

/// How many ranges may be on their way to another copyset, for each store. A range moves one replica at a time, and
/// cools down in between. Without a limit, every range would get a first move before any got a second.
const IN_TRANSIT_PER_STORE: usize = 2;

/// What a move does to its range's place in the fixed copysets. Lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Course {
    /// It spreads the range over no more copysets than before.
    Continues,
    /// It is the first step out of the range's copyset.
    Departs,
    /// It takes a range that is already in several copysets into one more.
    Strays,
}

/// The rank of a move among those between the same stores. Lower is better.
pub(super) type Harm = (Course, Distance);

fn harm(ledger: &ReplicaLedger<'_>, layout: &Layout, from: StoreId, to: StoreId) -> Harm {
    let copysets = &ledger.view.copysets;
    let others = || layout.voters().iter().copied().filter(|store| *store != from);
    let is_alone = |store| others().all(|other| copysets.separate(store, other));
    let course = match is_alone(to) && !is_alone(from) {
        false => Course::Continues,
        true if copysets.straddles(layout.voters()) => Course::Strays,
        true => Course::Departs,
    };
    (course, copysets.distance(to, others()))
}

/// The worst course that a move may take now.
pub(super) fn course_max(ledger: &ReplicaLedger<'_>) -> Course {
    let view = ledger.view;
    if view.copysets.sets().is_empty() {
        return Course::Continues;
    }
    let cooling = view.recently_moved.iter().filter_map(|range| view.range(*range));
    let layouts = cooling.map(|range| Layout::of(&range.descriptor, None));
    let resting = layouts.filter(|layout| view.copysets.straddles(layout.voters())).count();
    match ledger.changes_total() + resting < IN_TRANSIT_PER_STORE * view.stores.len() {
        true => Course::Strays,
        false => Course::Continues,
    }
}

/// The replicas on `from` that `to` could take, on a course of at most `worst`.
pub(super) fn movable<'b, 'a>(
    ledger: &'b ReplicaLedger<'a>,
    (from, to): (StoreId, StoreId),
    worst: Course,
) -> impl Iterator<Item = (Harm, &'a RangeView)> + use<'b, 'a> {
    let view = ledger.view;
    let layouts = view.ranges.layouts().filter_map(move |alike| {
        let layout = alike.layout;
        if !layout.voters().contains(&from)
            || layout.includes(to)
            || non_voters::have_stray(ledger, alike)
        {
            return None;
        }
        let (harm, range) = (harm(ledger, layout, from, to), alike.sample()?);
        let may_move = harm.0 <= worst
            && ledger.can_change(layout)
            && ledger.can_send(range, Urgency::Balance)
            && ledger.misfit(range, to, Some(from)) <= ledger.misfit(range, from, None)
            && repair::unmovable(ledger, range).is_none();
        may_move.then_some((harm, alike))
    });
    let ranges = layouts.flat_map(|(harm, alike)| alike.iter().map(move |range| (harm, range)));
    ranges.filter(move |(_, range)| !heads::is_led_by(range, from) && !ledger.must_wait(range))
}
