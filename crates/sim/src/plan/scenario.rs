//! Scenarios: runs that repeat a few faults at a high rate, and inject no others.
//!
//! Some rules are guarded twice, or matter only within a window of milliseconds. A run with a theme reaches such a
//! state once in dozens of seeds. A scenario tries it dozens of times in one run.
//!
//! Some seeds select a scenario by their number. `--scenario` selects one by its name, for any seed.

use std::time::Duration;

use cribwork_types::quirk::Quirk;

use super::{FIRST_BACKUP_SEED, FaultKind, NetworkFault, Plan, Theme, Workload};
use crate::keys::Layout;

/// Seeds from this one up to [`FIRST_BACKUP_SEED`] run the scenarios in turn.
pub const FIRST_SCENARIO_SEED: u64 = 10_000;
/// Seeds from this one on run the scenarios with etcd clients in turn.
pub const FIRST_ETCD_SCENARIO_SEED: u64 = 60_000;
/// Seeds from this one on have an operator.
#[doc(hidden)]
pub const FIRST_OPERATOR_SEED: u64 = 70_000;

/// The faults and buggify sites of one scenario.
#[doc(hidden)]
#[derive(Debug)]
pub struct Scenario {
    name: &'static str,
    pub(super) workload: Workload,
    pub(super) network: Option<NetworkFault>,
    /// Each is equally likely.
    faults: &'static [FaultKind],
    quirks: &'static [Quirk],
    /// Mean time between two faults, in milliseconds.
    pause_ms: u64,
    /// Adjusts the rest of the plan.
    shape: fn(&mut Plan),
}

const fn scenario(
    name: &'static str,
    faults: &'static [FaultKind],
    quirks: &'static [Quirk],
    pause_ms: u64,
    shape: fn(&mut Plan),
) -> Scenario {
    Scenario { name, workload: Workload::Basic, network: None, faults, quirks, pause_ms, shape }
}

/// There are sixteen, so seeds that are sixteen apart are alike, as with themes.
static SCENARIOS: [Scenario; 16] = {
    use FaultKind::*;
    use Quirk::*;
    [
        // Followers restart while their isolated leader holds a lease.
        scenario("restarted-followers", &[Amnesia], &[], 1200, unchanged),
        // A leader is replaced while it is isolated, and is then heard again.
        scenario("replaced-leader", &[Isolate, OneWay], &[], 1500, idle_ranges),
        // One follower campaigns while the other still supports the leader.
        scenario(
            "lone-candidate",
            &[Ring, Flap, Hold],
            &[BreakStream, Campaign, HeldCampaign],
            700,
            idle_ranges,
        ),
        // Acks and heartbeats arrive late.
        scenario("late-acks", &[Hold], &[HeldAck], 300, unchanged),
        // Nodes crash with unsynced entries, and restart before they are missed.
        scenario("unsynced-crashes", &[Crash, PowerLoss], &[SlowLog], 900, unchanged),
        // A replica loses and regains leadership while a write is delayed.
        scenario(
            "delayed-writes",
            &[TransferLeader],
            &[HoldTransfer, HeldWrite, LoseMessage],
            300,
            unchanged,
        ),
        // Timestamps come from a placement leader that has been replaced.
        scenario("skewed-placement", &[IsolatePlacement, CrashPlacement], &[], 2500, skewed_clocks),
        // Writes commit without their leader's knowledge.
        scenario("deaf-leader", &[Deaf], &[], 4000, contended),
        // A deposed leader evaluates requests.
        scenario("deposed-leader", &[Isolate, Pause], &[HeldWrite], 1500, contended),
        // Disks fail between the writes of one apply batch, and blocks are corrupt.
        scenario("failing-disks", &[WriteFails, BitFlip], &[SmallApplyRound], 1000, unchanged),
        // One client reaches only a deposed leader, while the other writes at its successor.
        scenario("divided-clients", &[Halves, IsolatePlacement], &[], 3000, many_swaps),
        // Replicas move back and forth, while messages for removed ones are late, and callers stop waiting.
        scenario(
            "late-conf-changes",
            &[ChangeMembers, ChangeMembers, Hold],
            &[HeldAck, HeldApply, HoldTransfer, LeaveJoint],
            400,
            short_logs,
        ),
        // Ranges merge while a replica is behind.
        scenario("lagging-merges", &[Split, Merge, Merge, Isolate], &[HeldApply], 400, short_logs),
        // Followers serve reads while they are behind.
        scenario(
            "follower-reads",
            &[Slow, Hold],
            &[ReadAnywhere, HeldApply, SlowLog],
            1000,
            contended,
        ),
        // Leadership transfers fail because their messages are lost.
        scenario(
            "lost-transfers",
            &[TransferLeader, TransferLeader, Flap],
            &[HoldTransfer],
            500,
            idle_ranges,
        ),
        // Reads wait for the disk, and writes for compaction, while leaders and bounds change.
        scenario(
            "slow-disks",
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
        scenario("etcd-deaf-leader", &[Deaf], &[], 4000, few_writers).with(Workload::Etcd),
        // A node with watchers misses revisions, which are compacted before it returns.
        scenario(
            "etcd-missed-revisions",
            &[Isolate],
            &[SmallJournal, SmallFeedWindow, HeldRead],
            2500,
            few_writers,
        )
        .with(Workload::Etcd),
        // Only one client reaches a deposed leader of the head.
        scenario("etcd-deposed-leader", &[IsolatePlacement], &[], 3000, few_writers)
            .with(Workload::Etcd),
        // No node fails, so leases reach their checkpoints, and purges overtake slow watchers.
        scenario(
            "etcd-purges",
            &[Split],
            &[BriefLocks, SmallJournal, SmallFeedWindow, HeldRead],
            4000,
            few_writers,
        )
        .with(Workload::Etcd),
    ]
};

/// An operator changes the cluster, while single nodes fail for a moment.
static OPERATOR: Scenario = {
    use FaultKind::*;
    scenario("operator", &[Crash, CrashPlacement, PowerLoss, Isolate], &[], 8000, steady)
        .with(Workload::Operator)
};

/// The scenarios that no seed selects. Each has only the load that its checkers or tests need.
static NAMED_ONLY: &[Scenario] = {
    use FaultKind::*;
    use Quirk::*;
    &[
        // No faults; raw keys with TTLs and interval deletions.
        scenario("quiet", &[], &[], 1000, raw_extras),
        // No faults; client-go's transactions contend.
        scenario("client-go", &[], &[], 1000, client_go),
        // No faults of nodes; one-shot transactions contend with each other and with all other kinds.
        scenario("one-shots", &[], &[], 1000, one_shots),
        // The same, while leaders and bounds change and versions are collected at once.
        scenario(
            "one-shot-faults",
            &[TransferLeader, TransferLeader, Split, Merge, Crash, Deaf],
            &[BriefVersions, HeldWrite],
            900,
            one_shots,
        ),
        // Transactions write in one range and read in another, while their checks are late and leaders and bounds change.
        scenario(
            "write-skew",
            &[TransferLeader, TransferLeader, Split, Merge],
            &[LoseAnswer],
            700,
            write_skew,
        ),
        // The oracle is ahead of its clock after each crash, so only requests advance it between its ticks.
        scenario("one-shot-timestamps", &[CrashPlacement], &[], 6000, few_one_shots),
        // The same oracle, with transactions that commit just above a read at another's commit timestamp.
        scenario("commit-timestamps", &[CrashPlacement], &[SmallLogBatch], 6000, overtaken),
        // Values expire, logs grow and transactions wait, under backups, while leaders fail and bounds change.
        scenario(
            "applications",
            &[Split, Merge, Merge, TransferLeader, TransferLeader, Crash, Isolate, Deaf, PowerLoss],
            &[HeldWrite, LoseAnswer],
            1500,
            applications,
        ),
        // Transactions wait at leaders that crash, are cut off, or lose their replicas.
        scenario(
            "waiters",
            &[Crash, Isolate, ChangeMembers, ChangeMembers, Merge],
            &[],
            1200,
            waiters,
        ),
        // Pessimistic transactions queue for the same locks, while leaders and bounds change.
        scenario("lock-queues", &[TransferLeader, Split, Merge, Crash], &[], 900, lock_queues),
        // Many transactions read after their snapshots have been collected.
        scenario("old-snapshots", &[], &[BriefVersions], 1000, stragglers),
        // Single machines lose power under many writes.
        scenario("power-losses", &[PowerLoss], &[], 400, busy),
        // All machines lose power at once.
        scenario("outages", &[PowerLossAll], &[], 1500, light),
        // All nodes restart repeatedly, with slow logs.
        scenario(
            "restart-storms",
            &[RestartStorm],
            &[SlowLog, EmptyEntries, SmallLogBatch],
            1200,
            busy,
        ),
        // Nodes restart during elections.
        scenario(
            "interrupted-elections",
            &[RestartStorm, TransferLeader],
            &[SlowLog],
            500,
            many_ranges,
        ),
        // Nodes restart, and leaders are balanced onto them.
        scenario("crashes", &[Crash], &[], 2000, many_ranges),
        // The placement leader crashes, and clocks differ.
        scenario("placement-crashes", &[CrashPlacement], &[], 1500, light_and_skewed),
        // Single nodes are isolated.
        scenario("isolations", &[Isolate], &[], 2000, light),
        // Leadership transfers with late messages and a slow apply.
        scenario("transfers", &[TransferLeader], &[HoldTransfer, HeldApply], 100, busy),
        // Splits, with slow logs that are compacted at once.
        scenario("splits", &[Split], &[SlowLog], 200, busy_with_short_logs),
        // Merges with a slow apply.
        scenario("merges", &[Merge], &[HeldApply], 200, light),
        // Merges, while restarted nodes run consistency checks continuously.
        scenario("verified-merges", &[Merge, Merge, Crash], &[EagerVerify], 500, light),
        // Under a long prefix: requested splits and merges, which crashes interrupt.
        scenario("prefix-splits", &[Split, Split, Merge, Merge, Merge, Crash], &[], 600, long_keys),
        // Under a long prefix: splits by size.
        scenario(
            "prefix-growth",
            &[Merge, TransferLeader, PowerLoss],
            &[SmallRanges],
            2500,
            long_keys,
        ),
        // Under a long prefix: splits by load. A range must stay busy for seconds, so faults are rare.
        scenario("prefix-load", &[Merge, PowerLoss], &[BusyRanges], 8000, long_keys),
        // Keyspaces come and go, while writes are delayed and leaders change.
        scenario(
            "keyspaces",
            &[Split, Merge, Merge, TransferLeader, TransferLeader, CrashPlacement, Isolate],
            &[HeldWrite, ReadAnywhere],
            1500,
            keyspaces,
        ),
        // Keys are destroyed under transactions, while their ranges change.
        scenario(
            "destructions",
            &[Split, Merge, TransferLeader, TransferLeader, PowerLoss, Isolate],
            &[HeldWrite, ReadAnywhere],
            1500,
            destructions,
        ),
        // Conf changes, of which many stay joint for a while.
        scenario("conf-changes", &[ChangeMembers], &[LeaveJoint], 200, raw_extras),
        // Messages reach replicas after their removal.
        scenario(
            "late-removals",
            &[ChangeMembers, ChangeMembers, Hold],
            &[HeldAck, HeldApply, HoldTransfer, LeaveJoint],
            150,
            busy_with_short_logs,
        ),
        // Machines return with empty disks.
        scenario("lost-disks", &[LoseDisk], &[], 500, light),
        // A node joins, stores are decommissioned, and disks are lost.
        scenario("store-changes", &[JoinStore, LeaveStore, LoseDisk], &[], 1000, few_writers),
        // Restored and cloned disks; wrong clocks at start.
        scenario(
            "operator-errors",
            &[RestoreCopy, DuplicateStore, BootWrongClock],
            &[LeaveLocks],
            600,
            with_ttls,
        ),
        // Backups and restores, with occasional faults.
        scenario("backups", &[Split, Split, TransferLeader, Crash], &[], 2000, bank)
            .with(Workload::Backups),
        // No faults; feeds follow the bank.
        scenario("feeds", &[], &[], 1000, bank).with(Workload::Feeds),
        // Two tenants, with occasional faults.
        scenario("tenants", &[Crash, Isolate, Split, Merge], &[], 3000, light)
            .with(Workload::Tenants),
        // No faults; two tenants, whose locks are often left to others.
        scenario("tenant-locks", &[], &[], 1000, light).with(Workload::Tenants),
        // No faults; etcd's segments and pages hold only a few changes.
        scenario(
            "etcd-small-pages",
            &[],
            &[SmallRanges, SmallJournal, SmallFeedWindow],
            1000,
            light,
        )
        .with(Workload::Etcd),
        // Four more workers grant and revoke leases, and responses are lost.
        scenario("etcd-lease-churn", &[], &[LoseAnswer], 1000, light)
            .with(Workload::EtcdLeaseChurn),
        // All nodes lose each other for longer than a lease lives, while its holder keeps renewing it.
        scenario("etcd-lost-quorums", &[], &[], 1000, light).with(Workload::EtcdLeaseOutages),
    ]
};

/// The network scenarios, which no seed selects either.
static NETWORK: &[Scenario] = {
    use FaultKind::*;
    use NetworkFault::*;
    &[
        scenario("slow-links", &[], &[], 1000, probes).under(Bandwidth),
        scenario("slow-snapshots", &[], &[], 1000, probes_with_short_logs).under(Bandwidth),
        scenario("long-links", &[], &[], 1000, probes).under(LongDelays),
        scenario("changing-links", &[], &[], 1000, probes).under(ChangingDelays),
        // Leaders are replaced while their leases grow and shrink. A quorum is often missing.
        scenario(
            "distant-failures",
            &[Crash, Amnesia, Amnesia, Isolate, OneWay, Pause, TransferLeader],
            &[],
            3500,
            probes,
        )
        .under(ChangingDelays),
        scenario("cut-links", &[], &[], 1000, probes).under(Cuts),
        scenario("slow-lookups", &[], &[], 1000, probes).under(SlowLookups),
        scenario("planned-restarts", &[], &[], 1000, probes).under(PlannedRestarts),
        scenario("stuck-nodes", &[], &[], 1000, probes).under(Stalls),
    ]
};

/// As [`light`], with the seed's transaction modes.
fn probes(plan: &mut Plan) {
    let modes = plan.modes;
    light(plan);
    plan.modes = modes;
}

fn probes_with_short_logs(plan: &mut Plan) {
    probes(plan);
    short_logs(plan);
}

/// Few ranges, exact wall clocks, no log compaction, and one writer of raw keys.
fn light(plan: &mut Plan) {
    (plan.ranges, plan.log_entries_max) = (1, 10_000);
    plan.wall_off_ms.fill(0);
    let workers = &mut plan.workers;
    (workers.raw, workers.append, workers.register, workers.bank) = (1, 0, 0, 0);
    (plan.modes.pessimistic, plan.modes.serializable) = (0, 0);
}

fn light_and_skewed(plan: &mut Plan) {
    light(plan);
    skewed_clocks(plan);
}

fn busy(plan: &mut Plan) {
    light(plan);
    many_swaps(plan);
}

fn busy_with_short_logs(plan: &mut Plan) {
    busy(plan);
    short_logs(plan);
}

fn many_ranges(plan: &mut Plan) {
    light(plan);
    plan.ranges = 8;
}

fn raw_extras(plan: &mut Plan) {
    light(plan);
    (plan.workers.sweep, plan.workers.mortal) = (4, 4);
}

/// Raw rows and a few transactions under one prefix of 40 bytes.
fn long_keys(plan: &mut Plan) {
    light(plan);
    let workers = &mut plan.workers;
    (workers.rows, workers.sweep, workers.bank, workers.client_go) = (4, 1, 1, 1);
    workers.layout = Layout::long(plan.seed);
}

fn keyspaces(plan: &mut Plan) {
    light(plan);
    plan.workers.keyspaces = 3;
    plan.workers.restores_keyspaces = true;
}

fn destructions(plan: &mut Plan) {
    light(plan);
    plan.workers.destroyers = 3;
}

fn with_ttls(plan: &mut Plan) {
    few_writers(plan);
    plan.workers.mortal = 2;
}

fn bank(plan: &mut Plan) {
    light(plan);
    plan.workers.bank = 2;
}

/// A light load for a long run. Short logs take less time to check.
fn steady(plan: &mut Plan) {
    bank(plan);
    plan.log_entries_max = 24;
}

fn client_go(plan: &mut Plan) {
    light(plan);
    plan.workers.client_go = 12;
}

fn one_shots(plan: &mut Plan) {
    light(plan);
    let workers = &mut plan.workers;
    (workers.one_shot, workers.bank, workers.register, workers.client_go) = (8, 1, 1, 2);
    (plan.modes.pessimistic, plan.modes.serializable) = (50, 50);
}

/// Every second seed also has a feed, and every fourth keeps its skewed clocks.
fn applications(plan: &mut Plan) {
    let wall_off_ms = plan.wall_off_ms.clone();
    light(plan);
    if plan.seed.is_multiple_of(4) {
        plan.wall_off_ms = wall_off_ms;
    }
    plan.workers.applications = 8;
    plan.workers.waiters = 4;
    plan.workers.backs_up_applications = true;
    plan.workers.feed = plan.seed % 2;
    plan.modes.pessimistic = 40;
    plan.modes.serializable = 50;
}

fn waiters(plan: &mut Plan) {
    light(plan);
    short_logs(plan);
    plan.workers.applications = 1;
    plan.workers.waiters = 12;
}

fn write_skew(plan: &mut Plan) {
    light(plan);
    plan.workers.skew = 8;
    plan.workers.register = 1;
    plan.modes.pessimistic = 20;
    plan.modes.serializable = 100;
}

/// So few timestamps are taken that a commit ahead of the oracle is still ahead when it is acknowledged.
fn few_one_shots(plan: &mut Plan) {
    light_and_skewed(plan);
    plan.workers.one_shot = 3;
}

fn overtaken(plan: &mut Plan) {
    light_and_skewed(plan);
    plan.workers.overtaken = 1;
}

fn lock_queues(plan: &mut Plan) {
    light(plan);
    let workers = &mut plan.workers;
    (workers.one_shot, workers.bank, workers.append, workers.client_go) = (1, 14, 4, 1);
    (plan.modes.pessimistic, plan.modes.serializable) = (100, 30);
}

fn stragglers(plan: &mut Plan) {
    light(plan);
    plan.workers.straggler = 24;
}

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
    (plan.workers.bank, plan.workers.append, plan.workers.one_shot) = (5, 5, 2);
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
    const fn with(self, workload: Workload) -> Self {
        Self { workload, ..self }
    }

    const fn under(self, fault: NetworkFault) -> Self {
        Self { network: Some(fault), ..self }
    }

    /// The network scenarios.
    pub fn network() -> &'static [Self] {
        NETWORK
    }

    /// All scenarios.
    pub fn all() -> impl Iterator<Item = &'static Self> {
        SCENARIOS.iter().chain(&ETCD_SCENARIOS).chain([&OPERATOR]).chain(NAMED_ONLY).chain(NETWORK)
    }

    /// The scenario of this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::all().find(|scenario| scenario.name == name)
    }

    /// Its name on the command line.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The plan that runs this scenario with `seed`.
    pub fn plan(&self, seed: u64, duration: Duration) -> Plan {
        Plan::draw(seed, duration, Theme::Everything, Some(self))
    }

    /// The scenario of `seed`, if it has one.
    pub(super) fn of(seed: u64) -> Option<&'static Self> {
        if seed >= FIRST_OPERATOR_SEED {
            return Some(&OPERATOR);
        }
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
    fn a_name_selects_the_same_scenario_for_every_seed() {
        let plan = |name, seed| Scenario::named(name).unwrap().plan(seed, Duration::ZERO);
        for seed in [1, 20_000, 30_000, 40_000, 50_000, u64::MAX] {
            let extras = |name| {
                let it = plan(name, seed);
                (it.workers.backup, it.workers.feed, it.has_tenants(), it.has_etcd())
            };
            assert_eq!(extras("quiet"), (0, 0, false, false));
            assert_eq!(extras("backups"), (1, 0, false, false));
            assert_eq!(extras("tenants"), (0, 0, true, false));
            assert_eq!(extras("etcd-purges"), (0, 0, false, true));
        }
        let (named, numbered) = (plan("late-acks", 10_003), Plan::new(10_003, Duration::ZERO));
        assert_eq!(format!("{named:?}"), format!("{numbered:?}"));
        assert!(Scenario::all().all(|it| std::ptr::eq(it, Scenario::named(it.name).unwrap())));
    }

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
