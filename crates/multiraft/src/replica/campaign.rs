//! When a replica without a leader campaigns, and how urgently.
//!
//! The candidates of one range campaign in order of rank, with jitter and always with a pre-vote. The replica with the
//! longest log goes first; with equal logs, the order varies by range to spread the leaders. The first candidate starts as
//! soon as the vote leases held for the dead leader expire.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::quirk::{Quirk, hold_up, strikes};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeId, RuntimeExt};

use crate::replica::quiesced_election::NotElected;
use crate::replica::state::activity::Event;
use crate::replica::{Replica, deferred_follower};

/// Pause between candidates of neighbouring rank.
pub(crate) const RANK_STEP_MS: u64 = 100;

/// Random part of a delay.
pub(crate) const JITTER_MS: u64 = 40;

/// Pause before a candidate tries again.
const RETRY_MS: u64 = 150;

/// The same where most of the voters are not alive, as far as is known.
const NO_QUORUM_RETRY_MS: u64 = 1000;

/// By how much later than a message came openraft sees it, and begins a promise of its own, as a rule.
pub(crate) const VOTE_LEASE_SLACK_MS: u64 = 10;

/// Nothing can be found without placement.
const FIRST: u8 = 0;

/// Somebody waits for a leader.
pub(crate) const URGENT: u8 = 1;

/// Somebody read or wrote lately.
const USED: u8 = 2;

/// Nobody wants anything.
pub(crate) const UNUSED: u8 = 3;

/// What a replica without a leader wants.
pub(crate) enum CampaignTime {
    /// To campaign: the lower, the more urgent, and since when; runtime clock, milliseconds.
    Now(u8, u64),
    /// To be looked at again at this time, runtime clock, milliseconds.
    Later(u64),
}

/// Whether this replica wants to lead, and when.
pub(crate) fn campaign_time(replica: &Arc<Replica>) -> Option<CampaignTime> {
    let context = replica.context();
    let mut campaigning = replica.leadership.campaign_timer();
    if strikes(Quirk::Campaign) && votes(replica) {
        return Some(CampaignTime::Now(UNUSED, replica.now_ms()));
    }
    if !is_leaderless(replica) || context.within_first_lease() {
        campaigning.cancel();
        return None;
    }
    let now = replica.now_ms();
    let first = || now.max(earliest_campaign_ms(replica)) + first_delay_ms(replica);
    let due = campaigning.due_ms(first, now + RETRY_MS);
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

/// When this replica may stand for election, as far as promises to the last leader go; runtime clock, milliseconds. For
/// all busy ranges of a process that has ended this is one moment: the clients of one that went ahead would be back with
/// their load while the others elect.
pub(crate) fn earliest_campaign_ms(replica: &Replica) -> u64 {
    let (context, seen) = (replica.context(), replica.leadership.known());
    let (lease, heard) = (context.options.lease, Duration::from_millis(seen.last_message_ms));
    let end = seen.store.and_then(|store| context.liveness.last_message(store));
    let together = end.filter(|end| *end < heard + lease).map_or(Duration::ZERO, |end| end + lease);
    replica.vote_lease_end_ms().max(together.as_millis() as u64) + VOTE_LEASE_SLACK_MS
}

/// What is left of this voter's promise to a dead leader, if that is no more than a candidate may be ahead: a spare
/// member hears of the same entry up to a beat later, and a busy one later still.
pub(crate) fn vote_lease_left(replica: &Replica) -> Option<Duration> {
    let rest_ms =
        (replica.vote_lease_end_ms() + VOTE_LEASE_SLACK_MS).saturating_sub(replica.now_ms());
    let most_ms =
        2 * replica.context().options.lazy_append.as_millis() as u64 + VOTE_LEASE_SLACK_MS;
    let is_soon = (1..=most_ms).contains(&rest_ms) && !replica.has_live_leader();
    is_soon.then(|| Duration::from_millis(rest_ms))
}

/// Somebody waits for a leader, as everybody does for placement's, and there are enough voters to elect one. Those that
/// wait in vain would leave no room to the others.
pub(crate) fn is_urgent(replica: &Arc<Replica>) -> bool {
    let is_awaited = replica.within(Event::LeaderWait, Duration::from_secs(2))
        || replica.range_id() == RangeId::PLACEMENT;
    is_awaited && has_live_quorum(replica)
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
    let goes = replica.lifecycle.is_retired();
    !goes
        && replica.is_initialised()
        && replica.active().map_or_else(cold, |active| active.raft.votes())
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
    let context = replica.context();
    let stores = descriptor.voters().map(|voter| voter.store);
    let live_stores = stores.filter(|store| context.liveness.is_live(*store));
    let led_from = replica.leader().leader.map(|leader| leader.store);
    let is_written = replica.active().is_some() && !replica.activity.is_unwritten();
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

/// By how much the candidates of a range are kept apart.
fn delay_ms(replica: &Arc<Replica>) -> u64 {
    let (Rank::ByLog(place) | Rank::ByTurn(place)) = rank(replica);
    place * RANK_STEP_MS + replica.context().runtime.random_u64() % JITTER_MS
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
fn has_live_quorum(replica: &Arc<Replica>) -> bool {
    let (descriptor, context) = (replica.descriptor(), replica.context());
    let live_voters = descriptor.voters().filter(|it| context.liveness.is_live(it.store)).count();
    live_voters > descriptor.voters().count() / 2
}

pub(crate) fn campaign(replica: &Arc<Replica>) {
    let context = replica.context().clone();
    // Where a majority seems to be gone, there is less of a hurry.
    let retry = if has_live_quorum(replica) { RETRY_MS } else { NO_QUORUM_RETRY_MS };
    let again = replica.now_ms() + retry + delay_ms(replica);
    let again = if has(Bug::CampaignOnce) { u64::MAX } else { again };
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

/// Has openraft campaign, and waits until something comes of it or the next attempt is due.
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

/// An election has got somewhere: this replica has voted for itself or for another one, which now collects the votes.
/// On a slow machine that takes longer than the pause before the next campaign, which would undo it.
pub(crate) fn postpone_campaign(replica: &Arc<Replica>) {
    let again = replica.now_ms() + RETRY_MS + delay_ms(replica);
    replica.leadership.campaign_timer().postpone(again);
}
