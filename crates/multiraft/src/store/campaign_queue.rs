//! The campaign queue: starts the campaigns that are due, most urgent first, within the election limiter's slots.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::RangeId;

use crate::replica::Replica;
use crate::replica::campaign::{URGENT, Wish, campaign, is_urgent, wants_to_campaign};
use crate::store::Node;

/// Least time between two looks for campaigns that are due.
pub(crate) const LOOK_PAUSE: Duration = Duration::from_millis(20);

/// Least time between two looks whether there is room for campaigns that wait for nothing else.
const ROOM_PAUSE: Duration = Duration::from_millis(5);

/// What one look at all replicas leaves to be done until the next.
#[derive(Default)]
pub(crate) struct Agenda {
    /// Replicas that want to campaign as soon as there is room, the most urgent last. After a start of all nodes
    /// these are thousands, and not all replicas are to be looked at for each handful that begins.
    waiting: Vec<Arc<Replica>>,
    /// Runtime clock: when the first of those falls due that have to wait.
    next: Option<Duration>,
    /// Nobody wanted to campaign. Otherwise the next look comes soon: a campaign that comes to nothing changes nothing
    /// that would call for one.
    pub(super) all_led: bool,
}

impl Agenda {
    /// When there is something to do, if there is.
    pub(super) fn due(&self, now: Duration) -> Option<Duration> {
        if self.waiting.is_empty() { self.next } else { Some(now) }
    }

    pub(super) fn pause(&self) -> Duration {
        if self.waiting.is_empty() { LOOK_PAUSE } else { ROOM_PAUSE }
    }

    /// Does what is due.
    pub(super) fn go_on(&mut self, node: &Arc<Node>) {
        if self.waiting.is_empty() {
            if self.next.is_some() {
                *self = campaigns(node, &node.registry.replicas());
            }
            return;
        }
        // Since the look somebody may have begun to wait.
        let urgent: Vec<_> = self.waiting.extract_if(.., |replica| is_urgent(replica)).collect();
        self.waiting.extend(urgent);
        let may_begin = |next: &mut Arc<Replica>| match is_urgent(next) {
            true => node.context.elections.urgent_room() > 0,
            false => node.context.elections.room() > 0,
        };
        while let Some(replica) = self.waiting.pop_if(may_begin) {
            // It may have a leader by now, or have voted for somebody a moment ago.
            if let Some(Wish::Now(..)) = wants_to_campaign(&replica) {
                campaign(&replica);
            }
        }
    }
}

/// Looks at all replicas, and starts the campaigns that are due, a bounded number at once; what is left.
pub(crate) fn campaigns(node: &Arc<Node>, replicas: &[Arc<Replica>]) -> Agenda {
    // Until the first lease ends, nobody campaigns, and its end changes nothing either that would call for a look.
    let early = node.context.within_first_lease();
    let (mut candidates, mut next) = (Vec::new(), None);
    for replica in replicas {
        match wants_to_campaign(replica) {
            None => {}
            Some(Wish::Now(urgency, due)) => {
                candidates.push(((urgency, due, replica.range_id()), replica));
            }
            Some(Wish::Later(at)) => next = Some(next.map_or(at, |next: u64| next.min(at))),
        }
    }
    let all_led = !early && candidates.is_empty() && next.is_none();
    let (room, urgent_room) = (node.context.elections.room(), node.context.elections.urgent_room());
    take_first(&mut candidates, room, urgent_room).into_iter().for_each(campaign);
    let waiting = candidates.into_iter().rev().map(|(_, replica)| replica.clone()).collect();
    Agenda { waiting, next: next.map(Duration::from_millis), all_led }
}

/// How urgent a candidate is, since when it wants to campaign, and its range.
type Order = (u8, u64, RangeId);

/// Takes those that begin now out of `candidates`, and leaves the others in order.
///
/// Ranges with waiting requests come first, then recently used ones, then the rest; of those, who has waited longest.
/// Elections that are not over yet leave less `room` for more: begun all at once, none would end in time. There is
/// more, but not without end, for those that somebody waits for. Who has waited longest of all that are left begins in
/// any case: ranges that cannot elect anybody try again for ever, and may hold all the room, and be waited for.
fn take_first<T>(candidates: &mut Vec<(Order, T)>, room: usize, urgent_room: usize) -> Vec<T> {
    candidates.sort_unstable_by_key(|(order, _)| *order);
    let urgent = candidates.iter().take_while(|((urgency, ..), _)| *urgency <= URGENT).count();
    let at_once = urgent.min(urgent_room).max(room).min(candidates.len());
    let mut first: Vec<T> = candidates.drain(..at_once).map(|(_, candidate)| candidate).collect();
    let since = candidates.iter().map(|((_, since, _), _)| *since);
    if let Some((at, _)) = since.enumerate().min_by_key(|(_, since)| *since) {
        first.push(candidates.remove(at).1);
    }
    first
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use cribwork_engine::{Engine, MemoryEngine};
    use cribwork_types::{RangeDescriptor, ReplicaId, StoreId, WriteBatch};

    use super::*;
    use crate::format::initial_state::put_record;
    use crate::format::records::ReplicaRecord;
    use crate::log::tests::OneThread;
    use crate::replica::campaign::{
        JITTER_MS, PROMISE_SLACK_MS, RANK_STEP_MS, UNUSED, free_ms, rest_of_promise,
    };
    use crate::replica::state::activity::Event;
    use crate::store::MultiRaft;
    use crate::store::tests::{member, open_on, say_alive_from_store_1};

    /// Store 2 of 600 ranges that are on store 1 too and have no leader. All want to campaign, and none has begun.
    fn leaderless(store_1_lives: bool) -> MultiRaft {
        let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
        for number in 1..=600 {
            let (id, replicas) = (RangeId(number), vec![member(1, 1), member(2, 2)]);
            let descriptor = RangeDescriptor { id, replicas, ..RangeDescriptor::default() };
            let record = ReplicaRecord { id: ReplicaId(2), initialised: true, descriptor };
            put_record(&mut batch, &record);
        }
        engine.write(&batch).unwrap();
        let clock = Arc::<OneThread>::default();
        let multi = open_on(clock.clone(), engine, StoreId(2));
        clock.now_ms.store(10_000, Ordering::Relaxed);
        if store_1_lives {
            say_alive_from_store_1(&multi);
        }
        for replica in multi.replicas().iter() {
            wants_to_campaign(replica);
        }
        clock.now_ms.store(10_000 + RANK_STEP_MS + JITTER_MS + PROMISE_SLACK_MS, Ordering::Relaxed);
        multi
    }

    /// So many elections have begun of ranges up to 100, and of those above. None ends before the test does.
    fn begun(multi: &MultiRaft) -> [usize; 2] {
        let mut begun = [0, 0];
        for replica in multi.replicas().iter() {
            if replica.leadership().campaign_timer().next_ms() > Some(replica.now_ms()) {
                begun[usize::from(replica.range_id() > RangeId(100))] += 1;
            }
        }
        begun
    }

    fn wait_for_ranges_above_100(multi: &MultiRaft) {
        for replica in multi.replicas().iter().filter(|it| it.range_id() > RangeId(100)) {
            replica.note(Event::LeaderWait);
        }
    }

    /// Else clients that wait for thousands of ranges would have so many begun that none ends in time.
    #[tokio::test]
    async fn there_is_a_bound_on_elections_whoever_waits() {
        let multi = leaderless(true);
        let (node, limit) = (&multi.node, multi.node.context.options.elections_max);
        let mut agenda = campaigns(node, &multi.replicas());
        let [low, high] = begun(&multi);
        assert_eq!(low + high, limit + 1, "nobody waits yet; one begins in any case");
        wait_for_ranges_above_100(&multi);
        (0..5).for_each(|_| agenda.go_on(node));
        let high = 16 * limit - low;
        assert_eq!(begun(&multi), [low, high], "who is waited for goes first");
        node.context.elections.end(Duration::from_secs(1));
        agenda.go_on(node);
        assert_eq!(begun(&multi), [low, high + 1], "one is over");
    }

    #[tokio::test]
    async fn who_is_waited_for_in_vain_leaves_room_to_others() {
        let multi = leaderless(false);
        wait_for_ranges_above_100(&multi);
        let mut agenda = campaigns(&multi.node, &multi.replicas());
        agenda.go_on(&multi.node);
        let [low, high] = begun(&multi);
        assert_eq!(low + high, multi.node.context.options.elections_max + 1);
    }

    #[tokio::test]
    async fn the_next_look_comes_soon_until_all_ranges_are_led() {
        let starting = open_on(Arc::default(), MemoryEngine::new(), StoreId(2));
        assert!(!campaigns(&starting.node, &[]).all_led, "nobody may campaign yet");
        let multi = leaderless(true);
        let begun = campaigns(&multi.node, &multi.replicas()[..1]);
        assert!(begun.waiting.is_empty() && begun.next.is_none() && !begun.all_led);
        assert!(campaigns(&multi.node, &[]).all_led);
    }

    /// A replica that heard its leader, on store 1, so long ago.
    fn led(multi: &MultiRaft, ago_ms: u64) -> Arc<Replica> {
        let replica = multi.replicas()[0].clone();
        replica.leadership().follow_since(StoreId(1), ReplicaId(1), ago_ms, replica.context());
        replica
    }

    #[tokio::test]
    async fn the_busy_ranges_of_a_process_that_has_ended_elect_together() {
        let multi = leaderless(true);
        let now = multi.node.context.runtime.now();
        let waits_ms =
            |ago_ms| free_ms(&led(&multi, ago_ms)).saturating_sub(now.as_millis() as u64);
        multi.node.context.liveness.reset(StoreId(1), now - Duration::from_millis(30));
        assert_eq!([30, 90, 5000].map(waits_ms), [280, 280, 0]);
        say_alive_from_store_1(&multi);
        assert_eq!([30, 90, 5000].map(waits_ms), [280, 220, 0], "it was only the connection");
    }

    #[tokio::test]
    async fn only_the_very_end_of_a_promise_to_the_dead_is_waited_for() {
        let multi = leaderless(true);
        let rest_ms = |ago_ms| rest_of_promise(&led(&multi, ago_ms)).map(|rest| rest.as_millis());
        assert_eq!(rest_ms(270), None, "its leader lives");
        multi.node.context.liveness.reset(StoreId(1), Duration::ZERO);
        assert_eq!([100, 270, 310].map(rest_ms), [None, Some(40), None]);
    }

    #[test]
    fn who_has_waited_longest_begins_whatever_others_wait_for() {
        // Each of them has tried in vain a moment ago.
        let hopeless = |number| ((URGENT, 1000 + number, RangeId(number)), number);
        for count in [3, 100] {
            let mut candidates: Vec<_> = (10..10 + count).map(hopeless).collect();
            candidates.extend([((UNUSED, 900, RangeId(1)), 1), ((UNUSED, 800, RangeId(2)), 2)]);
            let first = take_first(&mut candidates, 0, 64);
            assert_eq!((first.len() as u64, first.last()), (count.min(64) + 1, Some(&2)));
            assert_eq!(candidates.last(), Some(&((UNUSED, 900, RangeId(1)), 1)), "the others wait");
        }
    }

    #[test]
    fn as_many_begin_as_there_is_room_for() {
        let candidates = || (1..=9).map(|number| ((UNUSED, 100 - number, RangeId(number)), number));
        let mut few: Vec<_> = candidates().collect();
        assert_eq!(take_first(&mut few, 3, 64), [9, 8, 7, 6], "and one in any case");
        assert_eq!(few.len(), 5);
        let mut all: Vec<_> = candidates().collect();
        assert_eq!(take_first(&mut all, 20, 64).len(), 9);
        assert!(all.is_empty() && take_first(&mut all, 20, 64).is_empty());
    }
}
