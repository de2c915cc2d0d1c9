//! The campaign queue: starts the campaigns that are due, most urgent first, within the election limiter's slots.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::RangeId;

use crate::replica::Replica;
use crate::replica::campaign::{CampaignTime, URGENT, campaign, campaign_time, is_urgent};
use crate::store::Node;

/// The minimum time between two checks for due campaigns.
pub(crate) const CHECK_PAUSE: Duration = Duration::from_millis(20);

/// The minimum time between two checks for a free election slot.
const SLOT_PAUSE: Duration = Duration::from_millis(5);

/// The campaigns that remain after a scan of all replicas.
#[derive(Default)]
pub(crate) struct CampaignQueue {
    /// Candidates that wait for an election slot, the most urgent last. After a cluster restart there are thousands,
    /// and the queue avoids a full scan for each few that start.
    waiting: Vec<Arc<Replica>>,
    /// When the earliest future campaign is due, by the runtime clock.
    next: Option<Duration>,
    /// True if no replica needed to campaign. Otherwise the next scan comes soon, because a failed campaign causes no
    /// event that would trigger one.
    pub(super) all_led: bool,
}

impl CampaignQueue {
    /// When the queue next has work, if ever.
    pub(super) fn due(&self, now: Duration) -> Option<Duration> {
        if self.waiting.is_empty() { self.next } else { Some(now) }
    }

    pub(super) fn pause(&self) -> Duration {
        if self.waiting.is_empty() { CHECK_PAUSE } else { SLOT_PAUSE }
    }

    /// Starts the campaigns that are due.
    pub(super) fn go_on(&mut self, node: &Arc<Node>) {
        if self.waiting.is_empty() {
            if self.next.is_some() {
                *self = campaigns(node, &node.registry.replicas());
            }
            return;
        }
        // Requests may have started waiting since the scan.
        let urgent: Vec<_> = self.waiting.extract_if(.., |replica| is_urgent(replica)).collect();
        self.waiting.extend(urgent);
        let may_begin = |next: &mut Arc<Replica>| match is_urgent(next) {
            true => node.context.elections.urgent_slots() > 0,
            false => node.context.elections.slots() > 0,
        };
        while let Some(replica) = self.waiting.pop_if(may_begin) {
            // It may have found a leader by now, or have just voted for another candidate.
            if let Some(CampaignTime::Now(..)) = campaign_time(&replica) {
                campaign(&replica);
            }
        }
    }
}

/// Scans `replicas` and starts as many due campaigns as there are slots. Returns the rest.
pub(crate) fn campaigns(node: &Arc<Node>, replicas: &[Arc<Replica>]) -> CampaignQueue {
    // No replica campaigns during the first lease, and its end causes no event that would trigger a scan.
    let early = node.context.within_first_lease();
    let (mut candidates, mut next) = (Vec::new(), None);
    for replica in replicas {
        match campaign_time(replica) {
            None => {}
            Some(CampaignTime::Now(urgency, due)) => {
                candidates.push(((urgency, due, replica.range_id()), replica));
            }
            Some(CampaignTime::Later(at)) => next = Some(next.map_or(at, |next: u64| next.min(at))),
        }
    }
    let all_led = !early && candidates.is_empty() && next.is_none();
    let (slots, urgent_slots) =
        (node.context.elections.slots(), node.context.elections.urgent_slots());
    take_first(&mut candidates, slots, urgent_slots).into_iter().for_each(campaign);
    let waiting = candidates.into_iter().rev().map(|(_, replica)| replica.clone()).collect();
    CampaignQueue { waiting, next: next.map(Duration::from_millis), all_led }
}

/// The sort key of a candidate: its urgency, when its campaign became due, and its range.
type Order = (u8, u64, RangeId);

/// Removes the candidates that start now, and leaves the others sorted.
///
/// Ranges with waiting requests come first, then recently used ones, then the rest, each by waiting time. `slots`
/// limits concurrent elections, because all at once would all time out. Awaited ranges may use the larger
/// `urgent_slots`. The longest-waiting of the rest always starts too: ranges that cannot elect a leader retry forever,
/// and could hold all slots.
fn take_first<T>(candidates: &mut Vec<(Order, T)>, slots: usize, urgent_slots: usize) -> Vec<T> {
    candidates.sort_unstable_by_key(|(order, _)| *order);
    let urgent = candidates.iter().take_while(|((urgency, ..), _)| *urgency <= URGENT).count();
    let at_once = urgent.min(urgent_slots).max(slots).min(candidates.len());
    let mut first: Vec<T> = candidates.drain(..at_once).map(|(_, candidate)| candidate).collect();
    let since = candidates.iter().map(|((_, since, _), _)| *since);
    if let Some((at, _)) = since.enumerate().min_by_key(|(_, since)| *since) {
        first.push(candidates.remove(at).1);
    }
    first
}

#[cfg(test)]
mod tests {
    use cribwork_engine::{Engine, MemoryEngine};
    use cribwork_testkit::ManualRuntime;
    use cribwork_types::{RangeDescriptor, ReplicaId, StoreId, WriteBatch};

    use super::*;
    use crate::format::initial_state::put_record;
    use crate::format::records::ReplicaRecord;
    use crate::replica::campaign::{
        JITTER_MS, RANK_STEP_MS, UNUSED, VOTE_LEASE_SLACK_MS, earliest_campaign_ms, vote_lease_left,
    };
    use crate::replica::state::activity::Event;
    use crate::store::MultiRaft;
    use crate::store::tests::{heartbeat_from_store_1, member};
    use crate::testing::open_store;

    /// Store 2 with 600 leaderless ranges that are also on store 1. All campaigns are due, and none has started.
    fn leaderless(store_1_lives: bool) -> MultiRaft {
        let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
        for number in 1..=600 {
            let (id, replicas) = (RangeId(number), vec![member(1, 1), member(2, 2)]);
            let descriptor = RangeDescriptor { id, replicas, ..RangeDescriptor::default() };
            let record = ReplicaRecord { id: ReplicaId(2), initialised: true, descriptor };
            put_record(&mut batch, &record);
        }
        engine.write(&batch).unwrap();
        let clock = ManualRuntime::cooperative();
        let multi = open_store(StoreId(2), engine, clock.clone());
        clock.set_ms(10_000);
        if store_1_lives {
            heartbeat_from_store_1(&multi);
        }
        for replica in multi.replicas().iter() {
            campaign_time(replica);
        }
        clock.set_ms(10_000 + RANK_STEP_MS + JITTER_MS + VOTE_LEASE_SLACK_MS);
        multi
    }

    /// The number of started elections for ranges up to 100, and for those above. None ends during the test.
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

    /// Otherwise clients that wait for thousands of ranges would start so many elections that all time out.
    #[tokio::test]
    async fn elections_are_limited_even_for_awaited_ranges() {
        let multi = leaderless(true);
        let (node, limit) = (&multi.node, multi.node.context.options.elections_max);
        let mut queue = campaigns(node, &multi.replicas());
        let [low, high] = begun(&multi);
        assert_eq!(low + high, limit + 1, "no request waits yet; one more always starts");
        wait_for_ranges_above_100(&multi);
        (0..5).for_each(|_| queue.go_on(node));
        let high = 16 * limit - low;
        assert_eq!(begun(&multi), [low, high], "awaited ranges go first");
        node.context.elections.end(Duration::from_secs(1));
        queue.go_on(node);
        assert_eq!(begun(&multi), [low, high + 1], "one is over");
    }

    #[tokio::test]
    async fn ranges_without_a_quorum_use_no_urgent_slots() {
        let multi = leaderless(false);
        wait_for_ranges_above_100(&multi);
        let mut queue = campaigns(&multi.node, &multi.replicas());
        queue.go_on(&multi.node);
        let [low, high] = begun(&multi);
        assert_eq!(low + high, multi.node.context.options.elections_max + 1);
    }

    #[tokio::test]
    async fn scans_are_frequent_until_all_ranges_have_leaders() {
        let starting = open_store(StoreId(2), MemoryEngine::new(), ManualRuntime::cooperative());
        assert!(!campaigns(&starting.node, &[]).all_led, "no replica may campaign yet");
        let multi = leaderless(true);
        let begun = campaigns(&multi.node, &multi.replicas()[..1]);
        assert!(begun.waiting.is_empty() && begun.next.is_none() && !begun.all_led);
        assert!(campaigns(&multi.node, &[]).all_led);
    }

    /// A replica whose last message from its leader, on store 1, arrived `ago_ms` ago.
    fn led(multi: &MultiRaft, ago_ms: u64) -> Arc<Replica> {
        let replica = multi.replicas()[0].clone();
        replica.leadership().follow_since(StoreId(1), ReplicaId(1), ago_ms, replica.context());
        replica
    }

    #[tokio::test]
    async fn the_busy_ranges_of_a_crashed_node_hold_elections_together() {
        let multi = leaderless(true);
        let now = multi.node.context.runtime.now();
        let waits_ms = |ago_ms| {
            earliest_campaign_ms(&led(&multi, ago_ms)).saturating_sub(now.as_millis() as u64)
        };
        multi.node.context.liveness.reset(StoreId(1), now - Duration::from_millis(30));
        assert_eq!([30, 90, 5000].map(waits_ms), [280, 280, 0]);
        heartbeat_from_store_1(&multi);
        assert_eq!([30, 90, 5000].map(waits_ms), [280, 220, 0], "it was only the connection");
    }

    #[tokio::test]
    async fn a_pre_vote_waits_only_for_the_end_of_a_vote_lease() {
        let multi = leaderless(true);
        let rest_ms = |ago_ms| vote_lease_left(&led(&multi, ago_ms)).map(|rest| rest.as_millis());
        assert_eq!(rest_ms(270), None, "its leader lives");
        multi.node.context.liveness.reset(StoreId(1), Duration::ZERO);
        assert_eq!([100, 270, 310].map(rest_ms), [None, Some(40), None]);
    }

    #[test]
    fn the_longest_waiting_candidate_always_starts() {
        // Each of them has just failed an attempt.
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
    fn as_many_campaigns_start_as_there_are_slots() {
        let candidates = || (1..=9).map(|number| ((UNUSED, 100 - number, RangeId(number)), number));
        let mut few: Vec<_> = candidates().collect();
        assert_eq!(take_first(&mut few, 3, 64), [9, 8, 7, 6], "and one in any case");
        assert_eq!(few.len(), 5);
        let mut all: Vec<_> = candidates().collect();
        assert_eq!(take_first(&mut all, 20, 64).len(), 9);
        assert!(all.is_empty() && take_first(&mut all, 20, 64).is_empty());
    }
}
