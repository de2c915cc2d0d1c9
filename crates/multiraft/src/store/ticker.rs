//! The ticker: one periodic tick for the whole store, instead of one per Raft group.
//!
//! It sends store liveness heartbeats, renews the leases of leaders that serve reads but append nothing, starts
//! campaigns for replicas without a live leader, compacts logs, and replaces failed or grown instances.
//!
//! The ticker is level-triggered: it acts on the current state, so a lost event delays work by at most a second, or ten
//! seconds on a node with ten thousand replicas. While nothing changes, most ticks scan nothing, so idle ranges cost
//! little. It wakes between ticks for campaigns and renewals that fall due.

use std::sync::Arc;
use std::time::Duration;

use cribwork_transport::{Class, Message};
use cribwork_types::quirk::{Quirk, at_work, strikes};
use cribwork_types::{RangeId, ReplicaId, StoreId};

use crate::context::scan::scan_interval;
use crate::format::kind;
use crate::replica::Replica;
use crate::replica::leader_lease::renew_lease;
use crate::stall::condition::Condition;
use crate::store::campaign_queue::{CHECK_PAUSE, CampaignQueue, campaigns};
use crate::store::{Node, log_budget, memory, watchdog};

/// Ticks between two scans of all replicas while nothing changes. With many replicas, [`scan_interval`] stretches this.
const QUIET_TICKS: u32 = 10;
/// Ticks between two checks of logs, failed instances and pending RPCs.
const MAINTENANCE_TICKS: u64 = 5;

/// Each idle replica is checked once in this many maintenance ticks.
const IDLE_TURNS: u64 = 10;

/// A large log is checked for replicated entries once in this many maintenance ticks.
const LARGE_LOG_TURNS: u64 = 2;

/// The most quiesced leaders that one maintenance tick wakes for returning members. A returning node may have
/// thousands.
const WOKEN_MAX: usize = 64;

/// Runs until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let mut ticks = 0;
    let mut last = node.context.runtime.now();
    let mut scanned = last;
    let mut peers = Vec::new();
    let mut queue = CampaignQueue::default();
    let mut renewals = Renewals { last: node.context.runtime.now() };
    while !node.context.is_stopping() {
        let now = node.context.runtime.now();
        node.context
            .liveness
            .discount_pause(now.saturating_sub(last), node.context.options.liveness_period);
        last = now;
        send_heartbeats(&node);
        let before = std::mem::replace(&mut peers, incarnations(&node));
        let quiet = before == peers
            && (queue.all_led || peers.iter().all(|(_, incarnation)| incarnation.is_some()))
            && !node.context.within_first_lease();
        ask_for_leaders(&node, &before, &peers);
        if before != peers {
            review_withdrawals(&node);
        }
        let changed = node.context.take_leader_change();
        let quiet_period = node.context.options.liveness_period * QUIET_TICKS;
        let rest = match queue.all_led {
            true => scan_interval(quiet_period, node.registry.replicas().len()),
            false => quiet_period,
        };
        if !quiet || changed || queue.due(now).is_some() || now >= scanned + rest {
            queue = campaigns(&node, &node.registry.replicas());
            scanned = now;
        }
        tick(&node, ticks);
        memory::replace_grown_instances(&node);
        ticks += 1;
        renewals.check(&node);
        let next = now + node.context.options.liveness_period;
        // Campaigns and renewals that fall due before the next tick do not wait for it.
        let earliest = |queue: &CampaignQueue, renewals: &Renewals| {
            let due = queue.due(node.context.runtime.now());
            due.into_iter().chain(renewals.due(&node)).min().filter(|at| *at + CHECK_PAUSE < next)
        };
        while let Some(at) = earliest(&queue, &renewals) {
            let pause = at.saturating_sub(node.context.runtime.now()).max(queue.pause());
            node.context.runtime.sleep(pause).await;
            queue.go_on(&node);
            renewals.check(&node);
        }
        node.context.runtime.sleep(next.saturating_sub(node.context.runtime.now())).await;
    }
}

fn send_heartbeats(node: &Node) {
    let condition = node.context.stages.encoded();
    for store in node.context.peers() {
        // An older build ignores the condition, and gives support for any heartbeat.
        if Condition::is_withdrawn_in(condition) && node.context.liveness.is_older_build(store) {
            continue;
        }
        let message = Message {
            range: RangeId::PLACEMENT,
            from: ReplicaId(node.context.stages.encoded_cpu_share()),
            to: ReplicaId(0),
            kind: kind::LIVENESS,
            call: condition,
            payload: node.context.liveness_heartbeat(store),
        };
        node.context.send(store, Class::Control, message);
    }
}

/// Queries the peers that have just become live or have restarted: they may lead local ranges.
fn ask_for_leaders(
    node: &Node,
    before: &[(StoreId, Option<u64>)],
    peers: &[(StoreId, Option<u64>)],
) {
    for (store, incarnation) in peers {
        if incarnation.is_some() && !before.contains(&(*store, *incarnation)) {
            node.query_leaders(*store);
        }
    }
}

/// A range that has lost a member may now need a withdrawn store: this one, or a peer whose streams wait.
fn review_withdrawals(node: &Arc<Node>) {
    node.context.liveness.notify();
    if node.context.stages.is_withdrawn() {
        let resumed = node.clone();
        node.context.runtime.spawn(Box::pin(async move { watchdog::resume(&resumed) }));
    }
}

/// The peers and their incarnations; `None` for a peer that is not live.
fn incarnations(node: &Node) -> Vec<(StoreId, Option<u64>)> {
    let incarnation = |store| (store, node.context.liveness.incarnation(store));
    node.context.peers().into_iter().map(incarnation).collect()
}

/// Maintains logs, instances, pending RPCs and the list of peers, on every maintenance tick.
fn tick(node: &Arc<Node>, number: u64) {
    if !number.is_multiple_of(MAINTENANCE_TICKS) {
        return;
    }
    node.context.expire_rpcs();
    node.snapshots.expire(&node.context);
    for store in node.context.forget_former_peers() {
        node.snapshots.forget(store);
    }
    let turn = number / MAINTENANCE_TICKS % IDLE_TURNS;
    for replica in node.registry.active_replicas() {
        let has_turn_in = |turns| replica.range_id().get() % turns == turn % turns;
        let has_turn = has_turn_in(IDLE_TURNS) || at_work(Quirk::EagerCold);
        if has_turn || replica.retention().has_advanced(replica.applied_index()) {
            let periodic = has_turn || (has_turn_in(LARGE_LOG_TURNS) && replica.has_large_log());
            maintain(node, &replica, periodic);
        } else if let Some(active) = replica.active() {
            replica.quiesce_if_idle(&active);
        }
    }
    log_budget::enforce(node);
    let mut woken = 0;
    for replica in node.registry.replicas().iter().skip(turn as usize).step_by(IDLE_TURNS as usize)
    {
        replica.check_rest();
        woken += usize::from(woken < WOKEN_MAX && replica.wake_for_uninformed());
        woken += usize::from(woken < WOKEN_MAX && replica.release_kept_log());
    }
}

/// The lease renewal timer, which runs only while the store serves reads.
struct Renewals {
    /// The last check, by the runtime clock.
    last: Duration,
}

impl Renewals {
    /// When the next check is due, if ever.
    fn due(&self, node: &Node) -> Option<Duration> {
        node.context.served_reads_lately().then(|| self.last + node.context.options.lease_renewal)
    }

    fn check(&mut self, node: &Arc<Node>) {
        let now = node.context.runtime.now();
        if self.due(node).is_some_and(|due| due <= now) {
            self.last = now;
            node.registry.active_replicas().iter().for_each(renew_lease);
        }
    }
}

/// Restarts a failed instance. For a healthy one: leaves a joint membership, quiesces or rests, and compacts the log.
fn maintain(node: &Node, replica: &Arc<Replica>, periodic: bool) {
    let Some(active) = replica.active() else { return };
    if let Some(why) = active.raft.fatal() {
        if node.context.is_stopping() || replica.lifecycle().is_closing(&active) {
            return;
        }
        tracing::error!(range = %replica.range_id(), why, "the Raft instance has failed, restarting it");
        node.context.metrics.rebuilt.inc();
        let replica = replica.clone();
        node.context.runtime.spawn(Box::pin(async move { replica.restart(&active).await }));
        return;
    }
    if strikes(Quirk::Rebuild) {
        let (replica, active) = (replica.clone(), active.clone());
        node.context.runtime.spawn(Box::pin(async move { replica.restart(&active).await }));
        return;
    }
    replica.finish_joint();
    replica.ask_if_behind(&active);
    replica.quiesce_if_idle(&active);
    replica.rest_if_idle(&active);
    replica.compact_log(active, periodic);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::{RANGE, follower};

    #[tokio::test]
    async fn a_failed_instance_is_rebuilt() {
        let multi = follower(true);
        let replica = multi.replica(RANGE).unwrap();
        let dead = replica.instance().await.unwrap();
        dead.raft.shutdown().await;
        (0..IDLE_TURNS).for_each(|check| tick(&multi.node, check * MAINTENANCE_TICKS));
        assert_eq!(multi.node.context.metrics.rebuilt.get(), 1);
        while replica.active().is_none_or(|active| Arc::ptr_eq(&active, &dead)) {
            replica.leadership().changed().await;
        }
        assert_eq!(replica.active().unwrap().raft.fatal(), None);
    }

    #[tokio::test]
    async fn an_instance_that_is_being_closed_has_not_failed() {
        let multi = follower(true);
        let replica = multi.replica(RANGE).unwrap();
        let active = replica.instance().await.unwrap();
        // A close holds the lock from before it stops the instance until it has dropped it.
        let lock = replica.lifecycle().lock().await;
        active.raft.shutdown().await;
        maintain(&multi.node, &replica, true);
        assert_eq!(multi.node.context.metrics.rebuilt.get(), 0);
        replica.lifecycle().deactivate(&lock);
        drop(lock);
        assert!(replica.lifecycle().is_closing(&active), "the ticker may have read it earlier");
    }
}
