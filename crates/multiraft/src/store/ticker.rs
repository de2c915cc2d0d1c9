//! The node's liveness driver: one sweep a period over all replicas instead of a tick in each.
//!
//! It sends liveness messages, renews leases of leaders that serve reads but append nothing, makes
//! replicas without a live leader campaign, cuts logs, and restarts instances that died.
//!
//! Level-triggered: a sweep looks at the state as it is, so a lost event delays nothing by more than a
//! second, or ten on a node with ten thousand replicas. While nothing changes, most sweeps look at nothing at all:
//! idle ranges cost little. Candidates of one range go in order of rank, the longest log first, else spread
//! by range over the survivors; with jitter, and by pre-vote only. The first one goes
//! as soon as the promises to the dead leader end, and the driver wakes early for it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_transport::{Class, Message};
use cribwork_types::quirk::{Quirk, at_work, hold_up, strikes};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeId, ReplicaDescriptor, ReplicaId, RuntimeExt, StoreId};

use crate::context::scan::unhurried;
use crate::raft::kind;
use crate::replica::quiesced_election::NotElected;
use crate::replica::{LiveInstance, Replica, deferred_follower};
use crate::store::NodeShared;

/// Pause between candidates of neighbouring rank.
const RANK_STEP_MS: u64 = 100;
/// Random part of a delay.
const JITTER_MS: u64 = 40;
/// Pause before a candidate tries again.
const RETRY_MS: u64 = 150;
/// The same where most of the voters are not alive, as far as is known.
const HOPELESS_RETRY_MS: u64 = 1000;
/// Least time between two looks for campaigns that are due.
const LOOK_PAUSE: Duration = Duration::from_millis(20);
/// Least time between two looks whether there is room for campaigns that wait for nothing else.
const ROOM_PAUSE: Duration = Duration::from_millis(5);
/// By how much later than a message came openraft sees it, and begins a promise of its own, as a rule.
const PROMISE_SLACK_MS: u64 = 10;
/// Sweeps between two looks at every replica while nothing has changed and replicas are few ([`unhurried`]).
const QUIET_SWEEPS: u32 = 10;
/// Sweeps between two looks at logs, dead instances and unanswered calls.
const SLOW_SWEEPS: u64 = 5;

/// Nothing can be found without placement.
const FIRST: u8 = 0;
/// Somebody waits for a leader.
const URGENT: u8 = 1;
/// Somebody read or wrote lately.
const USED: u8 = 2;
/// Nobody wants anything.
const UNUSED: u8 = 3;

/// Looks at logs and instances, among which each idle replica is looked at once.
const IDLE_LOOKS: u64 = 10;

/// Cold leaders that one such look wakes for members that are back: a node may return to thousands.
const WOKEN_MAX: usize = 64;

/// When a replica without a leader campaigns next.
#[derive(Debug, Default)]
pub(crate) struct Campaigning {
    next_ms: Option<u64>,
    /// A campaign without an instance is under way, and ends by itself. On a busy node that takes longer than the pause
    /// before the next one, which would undo it.
    canvasses: bool,
}

/// What one look at all replicas leaves to be done until the next.
#[derive(Default)]
struct Agenda {
    /// Replicas that want to campaign as soon as there is room, the most urgent last. After a start of all nodes
    /// these are thousands, and not all replicas are to be looked at for each handful that begins.
    waiting: Vec<Arc<Replica>>,
    /// Runtime clock: when the first of those falls due that have to wait.
    next: Option<Duration>,
    /// Nobody wanted to campaign. Otherwise the next look comes soon: a campaign that comes to nothing changes nothing
    /// that would call for one.
    all_led: bool,
}

impl Agenda {
    /// When there is something to do, if there is.
    fn due(&self, now: Duration) -> Option<Duration> {
        if self.waiting.is_empty() { self.next } else { Some(now) }
    }

    fn pause(&self) -> Duration {
        if self.waiting.is_empty() { LOOK_PAUSE } else { ROOM_PAUSE }
    }

    /// Does what is due.
    fn go_on(&mut self, shared: &Arc<NodeShared>) {
        if self.waiting.is_empty() {
            if self.next.is_some() {
                *self = campaigns(shared, &shared.replicas());
            }
            return;
        }
        // Since the look somebody may have begun to wait.
        let urgent: Vec<_> = self.waiting.extract_if(.., |replica| is_urgent(replica)).collect();
        self.waiting.extend(urgent);
        let may_begin = |next: &mut Arc<Replica>| match is_urgent(next) {
            true => shared.elections.urgent_room() > 0,
            false => shared.elections.room() > 0,
        };
        while let Some(replica) = self.waiting.pop_if(may_begin) {
            // It may have a leader by now, or have voted for somebody a moment ago.
            if let Some(Wish::Now(..)) = wants_to_campaign(shared, &replica) {
                campaign(&replica);
            }
        }
    }
}

/// Runs until the node stops.
pub(crate) async fn run(shared: Arc<NodeShared>) {
    let mut sweeps = 0;
    let mut last = shared.runtime.now();
    let mut looked = last;
    let mut peers = Vec::new();
    let mut agenda = Agenda::default();
    let mut renewals = Renewals { last: shared.runtime.now() };
    while !shared.is_stopping() {
        let now = shared.runtime.now();
        shared.liveness.excuse(now.saturating_sub(last), shared.options.liveness_period);
        last = now;
        ping_peers(&shared);
        let before = std::mem::replace(&mut peers, lives(&shared));
        let quiet = before == peers
            && peers.iter().all(|(_, life)| life.is_some())
            && !shared.within_first_lease();
        ask_for_leaders(&shared, &before, &peers);
        let changed = shared.leaders_changed.swap(false, Ordering::AcqRel);
        let quiet_period = shared.options.liveness_period * QUIET_SWEEPS;
        let rest = match agenda.all_led {
            true => unhurried(quiet_period, shared.replicas().len()),
            false => quiet_period,
        };
        if !quiet || changed || agenda.due(now).is_some() || now >= looked + rest {
            agenda = campaigns(&shared, &shared.replicas());
            looked = now;
        }
        sweep(&shared, sweeps);
        sweeps += 1;
        renewals.look(&shared);
        let next = now + shared.options.liveness_period;
        // Campaigns and renewals that fall due before the next sweep are not kept waiting for it.
        let earliest = |agenda: &Agenda, renewals: &Renewals| {
            let due = agenda.due(shared.runtime.now());
            due.into_iter().chain(renewals.due(&shared)).min().filter(|at| *at + LOOK_PAUSE < next)
        };
        while let Some(at) = earliest(&agenda, &renewals) {
            let pause = at.saturating_sub(shared.runtime.now()).max(agenda.pause());
            shared.runtime.sleep(pause).await;
            agenda.go_on(&shared);
            renewals.look(&shared);
        }
        shared.runtime.sleep(next.saturating_sub(shared.runtime.now())).await;
    }
}

fn ping_peers(shared: &NodeShared) {
    for store in shared.peers() {
        let message = Message {
            range: RangeId::PLACEMENT,
            from: ReplicaId(0),
            to: ReplicaId(0),
            kind: kind::LIVENESS,
            call: 0,
            payload: shared.say_alive(store),
        };
        shared.send(store, Class::Control, message);
    }
}

/// A peer that was dead, or lives a new life, or was never heard of, may lead what this node holds.
fn ask_for_leaders(
    shared: &NodeShared,
    before: &[(StoreId, Option<u64>)],
    peers: &[(StoreId, Option<u64>)],
) {
    for (store, life) in peers {
        if life.is_some() && !before.contains(&(*store, *life)) {
            shared.ask_who_leads(*store);
        }
    }
}

/// The peers, and which life each is in; none for one that is dead.
fn lives(shared: &NodeShared) -> Vec<(StoreId, Option<u64>)> {
    let life = |store| (store, shared.liveness.incarnation(store));
    shared.peers().into_iter().map(life).collect()
}

/// Looks after logs, instances and unanswered calls, when it is time.
fn sweep(shared: &Arc<NodeShared>, number: u64) {
    if !number.is_multiple_of(SLOW_SWEEPS) {
        return;
    }
    shared.calls.expire(shared.runtime.now());
    shared.incoming.expire(shared);
    let turn = number / SLOW_SWEEPS % IDLE_LOOKS;
    for replica in shared.live_replicas() {
        let has_turn = replica.range_id().get() % IDLE_LOOKS == turn || at_work(Quirk::EagerCold);
        if has_turn && replica.trim_log() {
            // openraft would not hear of a second cut during the first.
            continue;
        }
        if has_turn || replica.has_news() {
            maintain(&replica);
        } else if let Some(live) = replica.live() {
            replica.rest(&live);
        }
    }
    let mut woken = 0;
    for replica in shared.replicas().iter().skip(turn as usize).step_by(IDLE_LOOKS as usize) {
        woken += usize::from(woken < WOKEN_MAX && replica.wake_for_absent());
    }
}

/// When leases are renewed: as long as there are any that matter, and no longer.
struct Renewals {
    /// Runtime clock of the last look.
    last: Duration,
}

impl Renewals {
    /// When the next look is due, if any.
    fn due(&self, shared: &NodeShared) -> Option<Duration> {
        shared.served_reads_lately().then(|| self.last + shared.options.lease_renewal)
    }

    fn look(&mut self, shared: &Arc<NodeShared>) {
        let now = shared.runtime.now();
        if self.due(shared).is_some_and(|due| due <= now) {
            self.last = now;
            shared.live_replicas().iter().for_each(renew_lease);
        }
    }
}

/// Looks at all replicas, and starts the campaigns that are due, a bounded number at once; what is left.
fn campaigns(shared: &Arc<NodeShared>, replicas: &[Arc<Replica>]) -> Agenda {
    // Until the first lease ends, nobody campaigns, and its end changes nothing either that would call for a look.
    let early = shared.within_first_lease();
    let (mut candidates, mut next) = (Vec::new(), None);
    for replica in replicas {
        match wants_to_campaign(shared, replica) {
            None => {}
            Some(Wish::Now(urgency, due)) => {
                candidates.push(((urgency, due, replica.range_id()), replica));
            }
            Some(Wish::Later(at)) => next = Some(next.map_or(at, |next: u64| next.min(at))),
        }
    }
    let all_led = !early && candidates.is_empty() && next.is_none();
    let (room, urgent_room) = (shared.elections.room(), shared.elections.urgent_room());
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

fn renew_lease(replica: &Arc<Replica>) {
    let options = &replica.shared().options;
    if replica.serving_term.load(Ordering::Acquire) == 0
        || !replica.within(&replica.last_read_ms, options.read_activity)
    {
        return;
    }
    let Some(live) = replica.live() else { return };
    // Appends renew the lease by themselves, and members that are bound for longer need nothing.
    let term = replica.serving_term.load(Ordering::Acquire);
    if replica.is_supported(term) {
        return;
    }
    if replica.quorum_age(term).is_some_and(|age| age < options.lease_renewal / 2) {
        return;
    }
    replica.shared().metrics.lease_renewals.inc();
    replica.shared().runtime.spawn(Box::pin(async move { live.raft.heartbeat().await }));
}

/// What a replica without a leader wants.
enum Wish {
    /// To campaign: the lower, the more urgent, and since when; runtime clock, milliseconds.
    Now(u8, u64),
    /// To be looked at again at this time, runtime clock, milliseconds.
    Later(u64),
}

/// Whether this replica wants to lead, and when.
fn wants_to_campaign(shared: &Arc<NodeShared>, replica: &Arc<Replica>) -> Option<Wish> {
    let mut campaigning = replica.campaigning.lock();
    if strikes(Quirk::Campaign) && votes(replica) {
        return Some(Wish::Now(UNUSED, replica.now_ms()));
    }
    if !is_leaderless(replica) || shared.within_first_lease() {
        campaigning.next_ms = None;
        return None;
    }
    let now = replica.now_ms();
    let first = || now.max(free_ms(replica)) + first_delay_ms(replica);
    let due = *campaigning.next_ms.get_or_insert_with(first);
    let due = if campaigning.canvasses { due.max(now + RETRY_MS) } else { due };
    if now < due {
        return Some(Wish::Later(due));
    }
    let recently = shared.options.read_activity;
    let used = replica.within(&replica.last_read_ms, recently)
        || replica.within(&replica.last_write_ms, recently);
    let urgency = match is_urgent(replica) {
        true if replica.range_id() == RangeId::PLACEMENT => FIRST,
        true => URGENT,
        false if used => USED,
        false => UNUSED,
    };
    Some(Wish::Now(urgency, due))
}

/// When this replica may stand for election, as far as promises to the last leader go; runtime clock, milliseconds. For
/// all busy ranges of a process that has ended this is one moment: the clients of one that went ahead would be back with
/// their load while the others elect.
fn free_ms(replica: &Replica) -> u64 {
    let (shared, seen) = (replica.shared(), *replica.seen.lock());
    let (lease, heard) = (shared.options.lease, Duration::from_millis(seen.heard_ms));
    let end = seen.store.and_then(|store| shared.liveness.last_word(store));
    let together = end.filter(|end| *end < heard + lease).map_or(Duration::ZERO, |end| end + lease);
    replica.promised_until_ms().max(together.as_millis() as u64) + PROMISE_SLACK_MS
}

/// What is left of this voter's promise to a dead leader, if that is no more than a candidate may be ahead: a spare
/// member hears of the same entry up to a beat later, and a busy one later still.
pub(crate) fn rest_of_promise(replica: &Replica) -> Option<Duration> {
    let rest_ms = (replica.promised_until_ms() + PROMISE_SLACK_MS).saturating_sub(replica.now_ms());
    let most_ms = 2 * replica.shared().options.lazy_append.as_millis() as u64 + PROMISE_SLACK_MS;
    let is_soon = (1..=most_ms).contains(&rest_ms) && !replica.has_live_leader();
    is_soon.then(|| Duration::from_millis(rest_ms))
}

/// Somebody waits for a leader, as everybody does for placement's, and there are enough voters to elect one. Those that
/// wait in vain would leave no room to the others.
fn is_urgent(replica: &Arc<Replica>) -> bool {
    let is_waited_for = replica.within(&replica.last_wait_ms, Duration::from_secs(2))
        || replica.range_id() == RangeId::PLACEMENT;
    is_waited_for && majority_lives(replica)
}

/// True if this voter sees no leader that lives in the life in which it was last heard from.
fn is_leaderless(replica: &Arc<Replica>) -> bool {
    !replica.has_live_leader() && votes(replica)
}

/// By the newest membership in its log, which may not be applied yet. A cold member campaigns to find
/// out: an entry that it has not applied may have promoted it.
fn votes(replica: &Arc<Replica>) -> bool {
    let is_member = || replica.descriptor().replica(replica.replica_id()).is_some();
    let cold = || is_member() && !has(Bug::ColdSleepsOn);
    // What has no instance any more, and gets none, is not to ask for one for ever.
    let goes = replica.removing.load(Ordering::Acquire);
    !goes && replica.is_initialised() && replica.live().map_or_else(cold, |live| live.raft.votes())
}

/// This replica's place among the live voters that may succeed the leader.
enum Rank {
    /// The range was written to until its leader died: those whom that one needed have the longest logs.
    ByLog(u64),
    /// Any would do.
    ByTurn(u64),
}

fn rank(replica: &Arc<Replica>) -> Rank {
    let descriptor = replica.descriptor();
    let shared = replica.shared();
    let stores = descriptor.voters().map(|voter| voter.store);
    let live = stores.filter(|store| shared.liveness.is_live(*store));
    let led_from = replica.leader().leader.map(|leader| leader.store);
    let is_written = replica.live().is_some() && !replica.is_unwritten();
    match led_from.filter(|store| is_written && !shared.liveness.is_live(*store)) {
        Some(dead) => Rank::ByLog(deferred_follower::place_after(dead, shared.options.store, live)),
        None => Rank::ByTurn(deferred_follower::place(descriptor.id, shared.options.store, live)),
    }
}

/// By how much the candidates of a range are kept apart.
fn delay_ms(replica: &Arc<Replica>) -> u64 {
    let (Rank::ByLog(place) | Rank::ByTurn(place)) = rank(replica);
    place * RANK_STEP_MS + replica.shared().runtime.random_u64() % JITTER_MS
}

/// The same at the first attempt. The heir of a dead store stands for all its busy ranges at once: the elections share
/// frames and fsyncs, and are over before the clients of the first ones are back with their load.
fn first_delay_ms(replica: &Arc<Replica>) -> u64 {
    match rank(replica) {
        Rank::ByLog(0) => 0,
        _ => delay_ms(replica),
    }
}

/// As far as this replica's descriptor tells, which may be out of date.
fn majority_lives(replica: &Arc<Replica>) -> bool {
    let (descriptor, shared) = (replica.descriptor(), replica.shared());
    let live = descriptor.voters().filter(|it| shared.liveness.is_live(it.store)).count();
    live > descriptor.voters().count() / 2
}

fn campaign(replica: &Arc<Replica>) {
    let shared = replica.shared().clone();
    // Where a majority seems to be gone, there is less of a hurry.
    let retry = if majority_lives(replica) { RETRY_MS } else { HOPELESS_RETRY_MS };
    let again = replica.now_ms() + retry + delay_ms(replica);
    let again = if has(Bug::CampaignOnce) { u64::MAX } else { again };
    *replica.campaigning.lock() = Campaigning { next_ms: Some(again), canvasses: true };
    shared.metrics.campaigns.inc();
    let replica = replica.clone();
    let begun = shared.runtime.now();
    shared.elections.begin();
    shared.runtime.clone().spawn(Box::pin(async move {
        let outcome = replica.campaign_cold().await;
        replica.campaigning.lock().canvasses = false;
        if outcome == Err(NotElected::NeedsInstance) {
            campaign_live(&replica).await;
        }
        shared.elections.end(shared.runtime.now().saturating_sub(begun));
    }));
}

/// Has openraft campaign, and waits until something comes of it or the next attempt is due.
async fn campaign_live(replica: &Arc<Replica>) {
    let runtime = &replica.shared().runtime;
    match replica.instance().await {
        Ok(live) => {
            hold_up(Quirk::HeldCampaign, &**runtime).await;
            let decided = replica.changed.notified();
            live.raft.campaign().await;
            let _ = runtime.timeout(Duration::from_millis(RETRY_MS), decided).await;
        }
        Err(error) => error.log(replica.range_id(), "cannot campaign"),
    }
}

/// An election has got somewhere: this replica has voted for itself or for another one, which now collects the votes.
/// On a slow machine that takes longer than the pause before the next campaign, which would undo it.
pub(crate) fn put_off(replica: &Arc<Replica>) {
    let again = replica.now_ms() + RETRY_MS + delay_ms(replica);
    let mut campaigning = replica.campaigning.lock();
    campaigning.next_ms = Some(campaigning.next_ms.map_or(again, |next| next.max(again)));
}

/// Whether a member is sent a snapshot, or had one and is still behind by more than a log keeps.
fn is_followed(replica: &Arc<Replica>, live: &LiveInstance) -> bool {
    let (shared, applied) = (replica.shared(), replica.applied_index());
    let is_behind = |member: &ReplicaDescriptor| {
        let reached = live.raft.matched(member.id).unwrap_or(0);
        member.id != replica.replica_id()
            && shared.liveness.is_live(member.store)
            && reached + shared.options.log_entries_kept < applied
    };
    replica.sending.load(Ordering::Relaxed) > 0
        || replica.log_room.load(Ordering::Relaxed) > 0
            && replica.is_elected()
            && replica.descriptor().replicas.iter().any(is_behind)
}

/// Cuts a log that is long, restarts an instance that died.
fn maintain(replica: &Arc<Replica>) {
    let Some(live) = replica.live() else { return };
    let shared = replica.shared();
    if let Some(why) = live.raft.fatal() {
        if shared.is_stopping() {
            return;
        }
        tracing::error!(range = %replica.range_id(), why, "raft stopped, restarting it");
        shared.metrics.rebuilt.inc();
        let replica = replica.clone();
        shared.runtime.spawn(Box::pin(async move { replica.restart(&live).await }));
        return;
    }
    if strikes(Quirk::Rebuild) {
        let (replica, live) = (replica.clone(), live.clone());
        shared.runtime.spawn(Box::pin(async move { replica.restart(&live).await }));
        return;
    }
    replica.finish_joint();
    replica.ask_if_behind(&live);
    replica.rest(&live);
    let (purged, _) = live.log.bounds();
    let applied = replica.applied_index();
    let held = applied.saturating_sub(purged.map_or(0, |purged| purged.index));
    let options = &shared.options;
    let entries_max = options.log_entries_max + options.log_entries_kept;
    let long = held > entries_max;
    let heavy = live.log.unpurged_bytes() > options.log_bytes_max;
    let far = held > 2 * entries_max || live.log.unpurged_bytes() > 2 * options.log_bytes_max;
    // Who is sent a large snapshot needs all that is written meanwhile. As long as that is less than the
    // snapshot, another one would cost more.
    let is_followed = is_followed(replica, &live);
    let room = if is_followed { replica.log_room.load(Ordering::Relaxed) } else { 0 };
    let far = far && live.log.unpurged_bytes() >= room;
    if far || !is_followed {
        replica.log_room.store(0, Ordering::Relaxed);
    }
    // openraft cuts nothing that is on its way to a member. One that is so slow that the log grows to
    // twice its bound has to give way, and gets a snapshot.
    replica.shrink_to.store(if far { applied - held / 2 } else { 0 }, Ordering::Relaxed);
    // What a snapshot under way ends at is needed behind it: cut further, it would be followed by
    // another one, and so for ever. Up to a bound.
    let snapshot_needs_it = is_followed && !far;
    if (long || heavy) && !snapshot_needs_it {
        shared.metrics.log_cuts.inc();
        // A heavy log of few entries is cut down to a few.
        let keep = if long { options.log_entries_kept } else { (held / 4).max(1) };
        let upto = applied.saturating_sub(keep);
        shared.runtime.spawn(Box::pin(async move { live.raft.cut_log(upto).await }));
    }
}

impl Replica {
    /// Builds the instance anew, unless somebody has done so since `dead` was found to be of no use.
    pub(crate) async fn restart(self: &Arc<Self>, dead: &Arc<LiveInstance>) {
        let restarted = match self.close_if(|live| Arc::ptr_eq(live, dead)).await {
            Ok(()) => self.build(false).await.map(drop),
            Err(error) => Err(error),
        };
        if let Err(error) = restarted {
            tracing::error!(range = %self.range_id(), %error, "cannot restart the replica");
        }
    }
}

#[cfg(test)]
mod tests {
    use cribwork_engine::{Engine, MemoryEngine};
    use cribwork_types::{RangeDescriptor, WriteBatch};

    use super::*;
    use crate::format::initial_state::put_record;
    use crate::format::records::ReplicaRecord;
    use crate::log::tests::OneThread;
    use crate::store::MultiRaft;
    use crate::store::tests::{RANGE, follower, member, open_on, say_alive_from_store_1};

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
            wants_to_campaign(&multi.shared, replica);
        }
        clock.now_ms.store(10_000 + RANK_STEP_MS + JITTER_MS + PROMISE_SLACK_MS, Ordering::Relaxed);
        multi
    }

    /// So many elections have begun of ranges up to 100, and of those above. None ends before the test does.
    fn begun(multi: &MultiRaft) -> [usize; 2] {
        let mut begun = [0, 0];
        for replica in multi.replicas().iter() {
            if replica.campaigning.lock().next_ms > Some(replica.now_ms()) {
                begun[usize::from(replica.range_id() > RangeId(100))] += 1;
            }
        }
        begun
    }

    fn wait_for_ranges_above_100(multi: &MultiRaft) {
        for replica in multi.replicas().iter().filter(|it| it.range_id() > RangeId(100)) {
            replica.last_wait_ms.store(replica.now_ms(), Ordering::Relaxed);
        }
    }

    /// Else clients that wait for thousands of ranges would have so many begun that none ends in time.
    #[tokio::test]
    async fn there_is_a_bound_on_elections_whoever_waits() {
        let multi = leaderless(true);
        let (shared, limit) = (&multi.shared, multi.shared.options.elections_max);
        let mut agenda = campaigns(shared, &multi.replicas());
        let [low, high] = begun(&multi);
        assert_eq!(low + high, limit + 1, "nobody waits yet; one begins in any case");
        wait_for_ranges_above_100(&multi);
        (0..5).for_each(|_| agenda.go_on(shared));
        let high = 16 * limit - low;
        assert_eq!(begun(&multi), [low, high], "who is waited for goes first");
        shared.elections.end(Duration::from_secs(1));
        agenda.go_on(shared);
        assert_eq!(begun(&multi), [low, high + 1], "one is over");
    }

    #[tokio::test]
    async fn who_is_waited_for_in_vain_leaves_room_to_others() {
        let multi = leaderless(false);
        wait_for_ranges_above_100(&multi);
        let mut agenda = campaigns(&multi.shared, &multi.replicas());
        agenda.go_on(&multi.shared);
        let [low, high] = begun(&multi);
        assert_eq!(low + high, multi.shared.options.elections_max + 1);
    }

    #[tokio::test]
    async fn the_next_look_comes_soon_until_all_ranges_are_led() {
        let starting = open_on(Arc::default(), MemoryEngine::new(), StoreId(2));
        assert!(!campaigns(&starting.shared, &[]).all_led, "nobody may campaign yet");
        let multi = leaderless(true);
        let begun = campaigns(&multi.shared, &multi.replicas()[..1]);
        assert!(begun.waiting.is_empty() && begun.next.is_none() && !begun.all_led);
        assert!(campaigns(&multi.shared, &[]).all_led);
    }

    /// A replica that heard its leader, on store 1, so long ago.
    fn led(multi: &MultiRaft, ago_ms: u64) -> Arc<Replica> {
        let replica = multi.replicas()[0].clone();
        replica.seen.lock().leader = Some(ReplicaId(1));
        replica.heard_leader(StoreId(1), ReplicaId(1));
        replica.seen.lock().heard_ms -= ago_ms;
        replica
    }

    #[tokio::test]
    async fn the_busy_ranges_of_a_process_that_has_ended_elect_together() {
        let multi = leaderless(true);
        let now = multi.shared.runtime.now();
        let waits_ms =
            |ago_ms| free_ms(&led(&multi, ago_ms)).saturating_sub(now.as_millis() as u64);
        multi.shared.liveness.reset(StoreId(1), now - Duration::from_millis(30));
        assert_eq!([30, 90, 5000].map(waits_ms), [280, 280, 0]);
        say_alive_from_store_1(&multi);
        assert_eq!([30, 90, 5000].map(waits_ms), [280, 220, 0], "it was only the connection");
    }

    #[tokio::test]
    async fn only_the_very_end_of_a_promise_to_the_dead_is_waited_for() {
        let multi = leaderless(true);
        let rest_ms = |ago_ms| rest_of_promise(&led(&multi, ago_ms)).map(|rest| rest.as_millis());
        assert_eq!(rest_ms(270), None, "its leader lives");
        multi.shared.liveness.reset(StoreId(1), Duration::ZERO);
        assert_eq!([100, 270, 310].map(rest_ms), [None, Some(40), None]);
    }

    #[tokio::test]
    async fn an_instance_that_has_died_is_built_anew() {
        let multi = follower(true);
        let replica = multi.replica(RANGE).unwrap();
        let dead = replica.instance().await.unwrap();
        dead.raft.shutdown().await;
        (0..IDLE_LOOKS).for_each(|look| sweep(&multi.shared, look * SLOW_SWEEPS));
        assert_eq!(multi.shared.metrics.rebuilt.get(), 1);
        while replica.live().is_none_or(|live| Arc::ptr_eq(&live, &dead)) {
            replica.changed.notified().await;
        }
        assert_eq!(replica.live().unwrap().raft.fatal(), None);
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
