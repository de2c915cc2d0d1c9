//! When a replica without a leader campaigns, and how urgently.
//!
//! The candidates of one range campaign in order of rank, with jitter and always with a pre-vote. The replica with the
//! longest log goes first; with equal logs, the order varies by range to spread the leaders. The first candidate starts
//! as soon as the vote leases held for the dead leader expire.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, hold_up, strikes};
use cribwork_types::{RangeId, RuntimeExt};

use crate::replica::quiesced_election::NotElected;
use crate::replica::state::activity::Event;
use crate::replica::{Replica, deferred_follower};

/// The delay between candidates of neighbouring rank.
pub(crate) const RANK_STEP_MS: u64 = 100;

/// Random part of a delay.
pub(crate) const JITTER_MS: u64 = 40;

/// The delay before a candidate retries.
const RETRY_MS: u64 = 150;

/// The same delay if no quorum of voters appears to be live.
const NO_QUORUM_RETRY_MS: u64 = 1000;

/// The further delay on a store that has resigned. It campaigns at all because it may have the only complete log.
const RESIGNED_DELAY_MS: u64 = 2000;

/// How much later a request usually reaches the Raft instance than its store. The vote lease starts only then.
pub(crate) const VOTE_LEASE_SLACK_MS: u64 = 10;

/// The placement group, without which no range can be found.
const FIRST: u8 = 0;

/// A request waits for a leader.
pub(crate) const URGENT: u8 = 1;

/// The range was read or written recently.
const USED: u8 = 2;

/// The range is idle.
pub(crate) const UNUSED: u8 = 3;

/// When a replica without a leader should campaign.
pub(crate) enum CampaignTime {
    /// Now. Holds the urgency (lower is more urgent) and the due time, in milliseconds of the runtime clock.
    Now(u8, u64),
    /// Check again at this time, in milliseconds of the runtime clock.
    Later(u64),
}

/// Whether this replica should campaign, and when.
pub(crate) fn campaign_time(replica: &Arc<Replica>) -> Option<CampaignTime> {
    let context = replica.context();
    let mut timer = replica.leadership.campaign_timer();
    // A candidate votes for itself, which the vote leases of an earlier process may forbid.
    if strikes(Quirk::Campaign) && votes(replica) && !context.within_first_lease() {
        return Some(CampaignTime::Now(UNUSED, replica.now_ms()));
    }
    if !is_leaderless(replica) || context.within_first_lease() || replica.is_withdrawn() {
        timer.cancel();
        return None;
    }
    let now = replica.now_ms();
    let first = || now.max(earliest_campaign_ms(replica)) + first_delay_ms(replica);
    // The timer does not hold this delay, because the leader's death often ends the resignation a moment later.
    let due = timer.due_ms(first, now + RETRY_MS) + resigned_delay_ms(replica);
    if now < due {
        return Some(CampaignTime::Later(due));
    }
    let recently = context.options.read_activity;
    let used = replica.within(Event::Read, recently) || replica.within(Event::Write, recently);
    let urgency = match is_urgent(replica) {
        true if replica.range_id() == RangeId::PLACEMENT => FIRST,
        true => URGENT,
        false if used => USED,
        false => UNUSED,
    };
    Some(CampaignTime::Now(urgency, due))
}

/// The earliest campaign time that vote leases allow, in milliseconds of the runtime clock. All busy ranges of a dead
/// process get the same time. Otherwise the clients of the first range would return with their load while the others
/// still elect.
pub(crate) fn earliest_campaign_ms(replica: &Replica) -> u64 {
    let (context, known) = (replica.context(), replica.leadership.known());
    let (lease, last_message) =
        (context.options.lease, Duration::from_millis(known.last_message_ms));
    let end = known.store.and_then(|store| context.liveness.last_message(store));
    let together =
        end.filter(|end| *end < last_message + lease).map_or(Duration::ZERO, |end| end + lease);
    replica.vote_lease_end_ms().max(together.as_millis() as u64) + VOTE_LEASE_SLACK_MS
}

/// The rest of this voter's vote lease for a dead leader, if it is no longer than a candidate's head start. A deferred
/// follower receives an entry up to one flush later than the others, and a busy one later still.
pub(crate) fn vote_lease_left(replica: &Replica) -> Option<Duration> {
    let rest_ms =
        (replica.vote_lease_end_ms() + VOTE_LEASE_SLACK_MS).saturating_sub(replica.now_ms());
    let most_ms =
        2 * replica.context().options.lazy_append.as_millis() as u64 + VOTE_LEASE_SLACK_MS;
    let is_soon = (1..=most_ms).contains(&rest_ms) && !replica.has_live_leader();
    is_soon.then(|| Duration::from_millis(rest_ms))
}

/// True if a request waits for a leader, as is assumed for the placement group, and a quorum is live. Ranges without a
/// quorum use no urgent election slots.
pub(crate) fn is_urgent(replica: &Arc<Replica>) -> bool {
    let is_awaited = replica.within(Event::LeaderWait, Duration::from_secs(2))
        || replica.range_id() == RangeId::PLACEMENT;
    is_awaited && has_live_quorum(replica)
}

/// True if this replica is a voter and knows no live leader.
fn is_leaderless(replica: &Arc<Replica>) -> bool {
    !replica.has_live_leader() && votes(replica)
}

/// True if the replica is a voter in the newest membership of its log, applied or not. A quiesced member campaigns to
/// find out, because an unapplied entry may have promoted it.
fn votes(replica: &Arc<Replica>) -> bool {
    let is_member = || replica.descriptor().replica(replica.replica_id()).is_some();
    let cold = || is_member() && !mutant!("cold-sleeps-on");
    // A retired replica gets no instance, and must not keep asking for one.
    let goes = replica.lifecycle.is_retired();
    !goes
        && replica.is_initialised()
        && replica.active().map_or_else(cold, |active| active.raft.votes())
}

/// This replica's rank among the live voters that may succeed the leader.
enum Rank {
    /// The range was written to until its leader died, so the followers that were not deferred have the longest logs.
    ByLog(u64),
    /// Any voter will do.
    ByTurn(u64),
}

fn rank(replica: &Arc<Replica>) -> Rank {
    let descriptor = replica.descriptor();
    let context = replica.context();
    let stores = descriptor.voters().map(|voter| voter.store);
    let live_stores = stores.filter(|store| context.liveness.is_live(*store));
    let led_from = replica.leader().leader.map(|leader| leader.store);
    let is_written = replica
        .active()
        .is_some_and(|active| !replica.activity.is_unwritten() || replica.has_unapplied(&active));
    // After a long rest the logs are equal. The campaign itself ends the rest, so a retry ranks by log.
    let is_written = is_written && !replica.lifecycle.is_resting();
    match led_from.filter(|store| is_written && !context.liveness.is_live(*store)) {
        Some(dead) => {
            Rank::ByLog(deferred_follower::rank_after(dead, context.options.store, live_stores))
        }
        None => Rank::ByTurn(deferred_follower::place(
            descriptor.id,
            context.options.store,
            live_stores,
        )),
    }
}

/// The network's part of an election: one round trip for the pre-vote, and one for the vote.
fn election_ms(replica: &Replica) -> u64 {
    2 * replica.context().round_trip().as_millis() as u64
}

/// The delay that keeps the candidates of a range apart.
fn delay_ms(replica: &Arc<Replica>) -> u64 {
    let (Rank::ByLog(place) | Rank::ByTurn(place)) = rank(replica);
    place * (RANK_STEP_MS + election_ms(replica))
        + replica.context().runtime.random_u64() % JITTER_MS
}

fn resigned_delay_ms(replica: &Replica) -> u64 {
    if replica.context().stages.resigned_for().is_zero() { 0 } else { RESIGNED_DELAY_MS }
}

/// The delay of the first attempt. The first successor of a dead store campaigns for all its busy ranges at once. Those
/// elections share frames and fsyncs, and end before the clients return with their load.
fn first_delay_ms(replica: &Arc<Replica>) -> u64 {
    match rank(replica) {
        Rank::ByLog(0) => 0,
        _ => delay_ms(replica),
    }
}

/// True if a quorum is live, according to this replica's descriptor, which may be stale.
fn has_live_quorum(replica: &Arc<Replica>) -> bool {
    let (descriptor, context) = (replica.descriptor(), replica.context());
    let live_voters = descriptor.voters().filter(|it| context.liveness.is_live(it.store)).count();
    live_voters > descriptor.voters().count() / 2
}

pub(crate) fn campaign(replica: &Arc<Replica>) {
    let context = replica.context().clone();
    // Retry less often if the quorum seems to be lost.
    let retry = if has_live_quorum(replica) { RETRY_MS } else { NO_QUORUM_RETRY_MS };
    let again = replica.now_ms() + retry + election_ms(replica) + delay_ms(replica);
    let again = if mutant!("campaign-once") { u64::MAX } else { again };
    replica.leadership.campaign_timer().start(again);
    context.metrics.campaigns.inc();
    let replica = replica.clone();
    let begun = context.runtime.now();
    context.elections.begin();
    context.runtime.clone().spawn(Box::pin(async move {
        let outcome = replica.campaign_quiesced().await;
        replica.leadership.campaign_timer().end_quiesced_election();
        if outcome == Err(NotElected::NeedsInstance) {
            campaign_active(&replica).await;
        }
        context.elections.end(context.runtime.now().saturating_sub(begun));
    }));
}

/// Campaigns through openraft, and waits until leadership changes or the next attempt is due.
async fn campaign_active(replica: &Arc<Replica>) {
    let runtime = &replica.context().runtime;
    match replica.instance().await {
        Ok(active) => {
            hold_up(Quirk::HeldCampaign, &**runtime).await;
            let decided = replica.leadership.changed();
            active.raft.campaign().await;
            let _ = runtime.timeout(Duration::from_millis(RETRY_MS), decided).await;
        }
        Err(error) => error.log(replica.range_id(), "cannot campaign"),
    }
}

/// Postpones the next campaign after this replica has voted, for itself or another candidate. On a slow machine,
/// collecting the votes outlasts the retry interval, and a new campaign would undo the election.
pub(crate) fn postpone_campaign(replica: &Arc<Replica>) {
    let again = replica.now_ms() + RETRY_MS + election_ms(replica) + delay_ms(replica);
    replica.leadership.campaign_timer().postpone(again);
}
