//! Scenarios: runs that repeat a few faults at a high rate, and inject no others.
//!
//! Some rules are guarded twice, or matter only within a window of milliseconds. A run with a theme reaches such a
//! state once in dozens of seeds. A scenario tries it dozens of times in one run.

use std::time::Duration;

use cribwork_types::quirk::Quirk;

use super::{FIRST_BACKUP_SEED, FaultKind, Plan};

/// Seeds from this one up to [`FIRST_BACKUP_SEED`] run the scenarios in turn.
pub const FIRST_SCENARIO_SEED: u64 = 10_000;
/// Seeds from this one on run the scenarios with etcd clients in turn.
pub const FIRST_ETCD_SCENARIO_SEED: u64 = 60_000;

/// The faults and buggify sites of one scenario.
pub(super) struct Scenario {
    /// Each is equally likely.
    faults: &'static [FaultKind],
    quirks: &'static [Quirk],
    /// Mean time between two faults, in milliseconds.
    pause_ms: u64,
    /// Adjusts the rest of the plan.
    shape: fn(&mut Plan),
}

const fn scenario(
    faults: &'static [FaultKind],
    quirks: &'static [Quirk],
    pause_ms: u64,
    shape: fn(&mut Plan),
) -> Scenario {
    Scenario { faults, quirks, pause_ms, shape }
}

/// There are sixteen, so seeds that are sixteen apart are alike, as with themes.
static SCENARIOS: [Scenario; 16] = {
    use FaultKind::*;
    use Quirk::*;
    [
        // Followers restart while their isolated leader holds a lease.
        scenario(&[Amnesia], &[], 1200, unchanged),
        // A leader is replaced while it is isolated, and is then heard again.
        scenario(&[Isolate, OneWay], &[], 1500, idle_ranges),
        // One follower campaigns while the other still supports the leader.
        scenario(&[Ring, Flap, Hold], &[BreakStream, Campaign, HeldCampaign], 700, idle_ranges),
        // Acks and heartbeats arrive late.
        scenario(&[Hold], &[HeldAck], 300, unchanged),
        // Nodes crash with unsynced entries, and restart before they are missed.
        scenario(&[Crash, PowerLoss], &[SlowLog], 900, unchanged),
        // A replica loses and regains leadership while a write is delayed.
        scenario(&[TransferLeader], &[HoldTransfer, HeldWrite, LoseMessage], 300, unchanged),
        // Timestamps come from a placement leader that has been replaced.
        scenario(&[IsolatePlacement, CrashPlacement], &[], 2500, skewed_clocks),
        // Writes commit without their leader's knowledge.
        scenario(&[Deaf], &[], 4000, contended),
        // A deposed leader evaluates requests.
        scenario(&[Isolate, Pause], &[HeldWrite], 1500, contended),
        // Disks fail between the writes of one apply batch, and blocks are corrupt.
        scenario(&[WriteFails, BitFlip], &[SmallApplyRound], 1000, unchanged),
        // One client reaches only a deposed leader, while the other writes at its successor.
        scenario(&[Halves, IsolatePlacement], &[], 3000, many_swaps),
        // Replicas move back and forth, while messages for removed ones are late, and callers stop waiting.
        scenario(
            &[ChangeMembers, ChangeMembers, Hold],
            &[HeldAck, HeldApply, HoldTransfer, LeaveJoint],
            400,
            short_logs,
        ),
        // Ranges merge while a replica is behind.
        scenario(&[Split, Merge, Merge, Isolate], &[HeldApply], 400, short_logs),
        // Followers serve reads while they are behind.
        scenario(&[Slow, Hold], &[ReadAnywhere, HeldApply, SlowLog], 1000, contended),
        // Leadership transfers fail because their messages are lost.
        scenario(&[TransferLeader, TransferLeader, Flap], &[HoldTransfer], 500, idle_ranges),
        // Reads wait for the disk, and writes for compaction, while leaders and bounds change.
        scenario(
            &[TransferLeader, Split, Merge, Isolate],
            &[CacheMiss, SlowDisk, WritesPaced],
            700,
            unchanged,
        ),
    ]
};

/// Their number divides sixteen, for the same reason.
static ETCD_SCENARIOS: [Scenario; 4] = {
    use FaultKind::*;
    use Quirk::*;
    [
        // A batch commits without the sequencer's knowledge.
        scenario(&[Deaf], &[], 4000, few_writers),
        // A node with watchers misses revisions, which are compacted before it returns.
        scenario(&[Isolate], &[SmallJournal, SmallFeedWindow, HeldRead], 2500, few_writers),
        // Only one client reaches a deposed leader of the head.
        scenario(&[IsolatePlacement], &[], 3000, few_writers),
        // No node fails, so leases reach their checkpoints, and purges overtake slow watchers.
        scenario(
            &[Split],
            &[BriefLocks, SmallJournal, SmallFeedWindow, HeldRead],
            4000,
            few_writers,
        ),
    ]
};

fn unchanged(_: &mut Plan) {}

/// Many ranges and few writers, so that leases rest on store liveness and not on recent acks.
fn idle_ranges(plan: &mut Plan) {
    plan.ranges = 16;
    few_writers(plan);
}

/// One worker of each kind on TiKV's API.
fn few_writers(plan: &mut Plan) {
    let workers = &mut plan.workers;
    (workers.raw, workers.append, workers.register, workers.bank) = (1, 1, 1, 1);
}

/// Many transactions on the same keys.
fn contended(plan: &mut Plan) {
    (plan.workers.bank, plan.workers.append) = (5, 5);
}

/// Many raw operations, whose failed swaps are responses without a write.
fn many_swaps(plan: &mut Plan) {
    plan.workers.raw = 16;
}

/// Logs that are compacted at once, so that a replica that is behind needs a snapshot.
fn short_logs(plan: &mut Plan) {
    plan.log_entries_max = 8;
}

/// Wall clocks that differ by more than the timestamp window.
fn skewed_clocks(plan: &mut Plan) {
    let offsets = [4000, 0, -4000].into_iter().cycle();
    plan.wall_off_ms = offsets.take(plan.nodes).collect();
}

impl Scenario {
    /// The scenario of `seed`, if it has one.
    pub(super) fn of(seed: u64) -> Option<&'static Self> {
        if let Some(number) = seed.checked_sub(FIRST_ETCD_SCENARIO_SEED) {
            return Some(&ETCD_SCENARIOS[(number % ETCD_SCENARIOS.len() as u64) as usize]);
        }
        let number = seed.checked_sub(FIRST_SCENARIO_SEED).filter(|_| seed < FIRST_BACKUP_SEED)?;
        Some(&SCENARIOS[(number % SCENARIOS.len() as u64) as usize])
    }

    /// The size of the cluster. With three nodes, every fault affects every range; conf changes need a fourth.
    pub(super) fn nodes(&self) -> usize {
        3 + usize::from(self.faults.contains(&FaultKind::ChangeMembers))
    }

    /// Replaces the faults and buggify sites that the seed has drawn.
    pub(super) fn apply(&self, plan: &mut Plan) {
        plan.faults.clear();
        for kind in FaultKind::ALL {
            let weight = self.faults.iter().filter(|other| **other == kind).count() as u64;
            plan.faults.extend((weight > 0).then_some((kind, weight)));
        }
        plan.quirks = self.quirks.to_vec();
        plan.pause = Duration::from_millis(self.pause_ms);
        (self.shape)(plan);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_has_only_its_own_faults() {
        let plan = |seed| Plan::new(seed, Duration::from_secs(10));
        assert!(Scenario::of(FIRST_SCENARIO_SEED - 1).is_none());
        for seed in [FIRST_SCENARIO_SEED, FIRST_SCENARIO_SEED + 16] {
            assert_eq!((plan(seed).faults, plan(seed).nodes), (vec![(FaultKind::Amnesia, 1)], 3));
        }
        let moves = plan(FIRST_SCENARIO_SEED + 11);
        assert_eq!(moves.faults, [(FaultKind::Hold, 1), (FaultKind::ChangeMembers, 2)]);
        assert_eq!((moves.nodes, moves.drift.len()), (4, 4));
    }
}
