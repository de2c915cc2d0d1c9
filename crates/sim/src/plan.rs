//! What one seed stands for: the cluster, the load, and which faults may come.
//!
//! Each run gets its own choice of faults, not a bit of everything: some bugs hide while others keep the
//! system busy. Swarm testing (Groce and others, ISSTA 2012).

use std::time::Duration;

use cribwork_types::quirk::Quirk;
use cribwork_types::seeded::Bug;
use serde::{Deserialize, Serialize};

use crate::random::Random;
use crate::store::StoreKind;

/// What can go wrong, and what operators do meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// The process of one node dies; what it wrote stays.
    Crash,
    /// One machine loses power, and with it what was not synced.
    PowerLoss,
    /// A majority of the machines does, at once.
    PowerLossMajority,
    /// All machines do, at once.
    PowerLossAll,
    /// A machine does right after it has taken in a snapshot.
    PowerLossSnapshot,
    /// All machines restart again and again within a second or two.
    RestartStorm,
    /// One node is cut off from the others, which all restart at once.
    Amnesia,
    /// One node hears nobody and is heard by nobody.
    Isolate,
    /// One node is heard but hears nobody, or the other way round.
    OneWay,
    /// Two groups of nodes that do not see each other, each with some of the clients.
    Halves,
    /// Each node sees only its neighbours.
    Ring,
    /// The links of some nodes are cut one by one and mended in another order.
    Swizzle,
    /// One link comes and goes.
    Flap,
    /// The packets of one link are kept and come late, all at once.
    Hold,
    /// The packets of one node take long.
    Slow,
    /// One node stands still for longer than leases and locks live.
    Pause,
    /// The wall clock of one node jumps.
    ClockJump,
    /// The disk of one node fails to write.
    WriteFails,
    /// The disk of one node fails to sync.
    SyncFails,
    /// The disk of one node is full: to the last byte, or but for a reserve.
    DiskFull,
    /// A bit flips on the disk of one node: a block cannot be read for a while.
    BitFlip,
    /// A client loses its links to one node.
    CutClient,
    /// A range is split.
    Split,
    /// A range absorbs its neighbour.
    Merge,
    /// Leadership of a range is handed over.
    TransferLeader,
    /// Replicas of a range come, go, or change places.
    ChangeMembers,
    /// The leader of placement, and so of timestamps, dies.
    CrashPlacement,
    /// It is cut off from the other nodes and from one client; another client still reaches it.
    IsolatePlacement,
    /// A store is put out of service, or the one that is back into it.
    Drain,
    /// A few ranges are to go apart.
    Scatter,
    /// One more node joins the cluster.
    JoinStore,
    /// A store leaves for good, as soon as others hold what it has.
    LeaveStore,
    /// A machine loses its disk for good, at a moment when the others can do without it, and comes back with
    /// an empty one.
    LoseDisk,
    /// One node is heard but hears no other node, for longer than it waits for the outcome of a proposal. Clients still
    /// reach it, so its last writes commit without its knowledge.
    Deaf,
    /// A node's disk is replaced by an older copy of it. Once the copy is refused, the node joins with an empty disk.
    RestoreCopy,
    /// A copy of a node's disk is started on another machine, beside the original.
    DuplicateStore,
    /// One node starts with a wall clock that is wrong by days, or all start with clocks that are hours ahead.
    BootWrongClock,
}

/// What few runs have, or little of. It is drawn apart from the others.
const RARE: [FaultKind; 9] = [
    FaultKind::Drain,
    FaultKind::Scatter,
    FaultKind::JoinStore,
    FaultKind::LeaveStore,
    FaultKind::LoseDisk,
    FaultKind::Deaf,
    FaultKind::RestoreCopy,
    FaultKind::DuplicateStore,
    FaultKind::BootWrongClock,
];

impl FaultKind {
    /// All of them.
    pub const ALL: [FaultKind; 37] = [
        FaultKind::Crash,
        FaultKind::PowerLoss,
        FaultKind::PowerLossMajority,
        FaultKind::PowerLossAll,
        FaultKind::PowerLossSnapshot,
        FaultKind::RestartStorm,
        FaultKind::Amnesia,
        FaultKind::Isolate,
        FaultKind::OneWay,
        FaultKind::Halves,
        FaultKind::Ring,
        FaultKind::Swizzle,
        FaultKind::Flap,
        FaultKind::Hold,
        FaultKind::Slow,
        FaultKind::Pause,
        FaultKind::ClockJump,
        FaultKind::WriteFails,
        FaultKind::SyncFails,
        FaultKind::DiskFull,
        FaultKind::BitFlip,
        FaultKind::CutClient,
        FaultKind::Split,
        FaultKind::Merge,
        FaultKind::TransferLeader,
        FaultKind::ChangeMembers,
        FaultKind::CrashPlacement,
        FaultKind::IsolatePlacement,
        FaultKind::Drain,
        FaultKind::Scatter,
        FaultKind::JoinStore,
        FaultKind::LeaveStore,
        FaultKind::LoseDisk,
        FaultKind::Deaf,
        FaultKind::RestoreCopy,
        FaultKind::DuplicateStore,
        FaultKind::BootWrongClock,
    ];
}

/// How much of what else a seed draws there is in a run with a theme.
const OTHERS_PERCENT: u64 = 50;
const OTHERS_WEIGHT_MAX: u64 = 4;

/// What a run is mostly about.
///
/// A sequence of events that needs several rare ones in a row hardly ever comes about while everything
/// goes wrong at once. So most seeds have a theme, by their number: some faults and quirks come for
/// certain and often, beside a part of what the seed draws anyway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Theme {
    /// None: seeds 8n.
    Everything,
    /// Members come and go, on five nodes whose halves lose each other: seeds 8n + 1.
    Members,
    /// Logs are cut at once, and snapshots are lost in parts or with the power: seeds 8n + 3.
    Snapshots,
    /// Ranges are split and merged, over slow disks, while leaders are cut off: seeds 8n + 5.
    Splits,
    /// Nodes hear some of what others say, some of it late: seeds 16n + 6.
    Leases,
    /// Stores join, leave, and lose their disks: seeds 16n + 14. Only placement changes members then: it
    /// never leaves a range with two voters, of which one may be gone for good a moment later.
    Stores,
    /// Leaderships are handed over, and the request for it is late: seeds 8n + 7.
    Transfers,
    /// Coordinators are slow, or die, and others take them for dead: seeds 16n + 2.
    Coordinators,
    /// Garbage collection is on the heels of slow transactions, and of locks that are left: seeds 16n + 10.
    Garbage,
    /// Most transactions are client-go's, and leaders are cut off while they commit: seeds 16n + 4.
    ClientGo,
    /// Disks are restored from copies or duplicated, and nodes start with wrong clocks: seeds 16n + 12. Only placement
    /// changes members then, as in [`Theme::Stores`].
    Mishaps,
}

impl Theme {
    /// The theme of `seed`.
    pub fn of(seed: u64) -> Self {
        match seed % 8 {
            1 => Theme::Members,
            2 if seed % 16 == 2 => Theme::Coordinators,
            2 => Theme::Garbage,
            3 => Theme::Snapshots,
            4 if seed % 16 == 4 => Theme::ClientGo,
            4 => Theme::Mishaps,
            5 => Theme::Splits,
            7 => Theme::Transfers,
            6 if seed % 16 == 6 => Theme::Leases,
            6 => Theme::Stores,
            _ => Theme::Everything,
        }
    }

    /// Faults that come for certain, with their weights.
    fn faults(self) -> &'static [(FaultKind, u64)] {
        match self {
            Theme::Everything => &[],
            Theme::Coordinators | Theme::Garbage => &[(FaultKind::Split, 24)],
            Theme::Members => &[
                (FaultKind::ChangeMembers, 24),
                (FaultKind::Halves, 6),
                (FaultKind::TransferLeader, 4),
            ],
            Theme::Snapshots => &[
                (FaultKind::PowerLossSnapshot, 12),
                (FaultKind::Isolate, 8),
                (FaultKind::ChangeMembers, 8),
                (FaultKind::Crash, 4),
            ],
            Theme::Splits => &[
                (FaultKind::Split, 24),
                (FaultKind::Merge, 24),
                (FaultKind::Isolate, 8),
                (FaultKind::Halves, 4),
            ],
            Theme::Leases => &[
                (FaultKind::Hold, 16),
                (FaultKind::OneWay, 12),
                (FaultKind::Flap, 8),
                (FaultKind::Swizzle, 4),
            ],
            Theme::Stores => &[
                (FaultKind::LoseDisk, 10),
                (FaultKind::JoinStore, 6),
                (FaultKind::LeaveStore, 6),
                (FaultKind::Scatter, 4),
                (FaultKind::Crash, 4),
            ],
            Theme::Transfers => &[(FaultKind::TransferLeader, 24), (FaultKind::Crash, 4)],
            Theme::ClientGo => &[(FaultKind::Deaf, 24), (FaultKind::Split, 12)],
            Theme::Mishaps => &[
                (FaultKind::RestoreCopy, 16),
                (FaultKind::DuplicateStore, 16),
                (FaultKind::BootWrongClock, 20),
                (FaultKind::TransferLeader, 6),
            ],
        }
    }

    /// Quirks that are at work for certain.
    fn quirks(self) -> &'static [Quirk] {
        match self {
            Theme::Everything | Theme::Stores | Theme::ClientGo => &[],
            Theme::Mishaps => &[Quirk::LeaveLocks],
            Theme::Members => &[Quirk::LeaveJoint, Quirk::HeldRead],
            Theme::Snapshots => &[Quirk::LosePart, Quirk::EmptyEntries],
            Theme::Splits => &[Quirk::SlowLog],
            Theme::Leases => &[Quirk::HeldCampaign, Quirk::HeldAck, Quirk::BreakStream],
            Theme::Transfers => &[Quirk::HoldTransfer],
            Theme::Coordinators => &[Quirk::HeldRequest, Quirk::BriefLocks],
            Theme::Garbage => &[Quirk::BriefVersions, Quirk::LeaveLocks],
        }
    }

    /// Shapes what a seed has drawn.
    fn shape(self, plan: &mut Plan, random: &mut Random) {
        if self == Theme::Everything {
            return;
        }
        // Else nothing gets as far as it should before the next thing happens to it.
        plan.faults.retain(|_| random.chance(OTHERS_PERCENT));
        plan.faults.iter_mut().for_each(|(_, weight)| *weight = (*weight).min(OTHERS_WEIGHT_MAX));
        for (kind, weight) in self.faults() {
            plan.faults.retain(|(other, _)| other != kind);
            plan.faults.push((*kind, *weight));
        }
        plan.quirks.extend(self.quirks());
        plan.pause = random.millis(200..900);
        match self {
            Theme::Snapshots => plan.log_entries_max = random.within(6..20),
            Theme::Coordinators => {
                (plan.workers.bank, plan.workers.append, plan.workers.straggler) = (6, 6, 1);
            }
            Theme::Garbage => plan.workers.straggler = 3,
            Theme::ClientGo => {
                (plan.workers.bank, plan.workers.append, plan.workers.register) = (1, 1, 1);
                plan.workers.client_go = 10;
                // Commits have to be under way when the next node goes deaf.
                plan.pause = random.millis(1500..2500);
            }
            Theme::Transfers => plan.workers.straggler = 1,
            Theme::Mishaps => plan.faults.retain(|(kind, _)| *kind != FaultKind::ChangeMembers),
            Theme::Stores => {
                plan.faults.retain(|(kind, _)| *kind != FaultKind::ChangeMembers);
                // To make a whole store anew takes a while.
                plan.pause = random.millis(1000..2500);
            }
            _ => {}
        }
    }
}

/// Everything that one run follows.
#[derive(Clone, Debug, Serialize)]
pub struct Plan {
    /// What everything else comes from.
    pub seed: u64,
    /// What the run is mostly about.
    pub theme: Theme,
    /// Simulated time of load with faults; set-up, calm and final reads come on top.
    #[serde(skip)]
    pub duration: Duration,
    /// Nodes; ranges begin with replicas on three of them.
    pub nodes: usize,
    /// Ranges at the start.
    pub ranges: u32,
    /// Workers of each kind of traffic.
    pub workers: Workers,
    /// How transactions run.
    pub modes: Modes,
    /// Faults that may come, each with its weight.
    pub faults: Vec<(FaultKind, u64)>,
    /// Mean time between two faults.
    #[serde(skip)]
    pub pause: Duration,
    /// By how many millionths the clock of each node runs fast or slow.
    pub drift: Vec<i64>,
    /// By how many milliseconds the wall clock of each node is wrong.
    pub wall_off_ms: Vec<i64>,
    /// Entries after which a log is cut; few, so that replicas that fall behind need snapshots.
    pub log_entries_max: u64,
    /// What goes worse than it would by itself, during load.
    #[serde(skip)]
    pub quirks: Vec<Quirk>,
    /// What the nodes store their data in.
    pub store: StoreKind,
    /// The bug that is put in.
    #[serde(skip)]
    pub bug: Option<Bug>,
}

/// How many workers do what.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Workers {
    /// Raw gets, puts, deletes and swaps.
    pub raw: u64,
    /// Transactions that append to lists.
    pub append: u64,
    /// Transactions on registers.
    pub register: u64,
    /// Transfers of money.
    pub bank: u64,
    /// Raw writes of single keys, and deletions of intervals.
    pub sweep: u64,
    /// Raw values with an end.
    pub mortal: u64,
    /// Transactions that take their time.
    pub straggler: u64,
    /// Transactions of every kind, through the model of client-go.
    pub client_go: u64,
}

/// How many of 100 transactions are what.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Modes {
    /// Those that may lock what they read.
    pub pessimistic: u64,
    /// Those that are serializable; the others get snapshot isolation.
    pub serializable: u64,
}

impl Modes {
    /// Often all are of one kind: what one kind does wrong, others may hide.
    fn of(seed: u64) -> Self {
        let mut random = Random::new(seed, 4);
        let mut percent = || *random.pick(&[0, 30, 70, 100]);
        Self { pessimistic: percent(), serializable: percent() }
    }
}

/// Clocks differ by at most twice this, millionths: within the drift that leases allow for.
const DRIFT_MAX: u64 = 20_000;

/// Wall clocks are wrong by at most this, milliseconds: more than a window of timestamps.
const WALL_OFF_MAX_MS: u64 = 5_000;

/// And by at most so much more after a jump.
pub(crate) const CLOCK_JUMP_MAX_MS: u64 = 10_000;

/// How wrong the wall clock is that one node starts with, milliseconds: more than any value lives.
pub(crate) const BOOT_CLOCK_OFF_MS: u64 = 2 * 86_400_000;

impl Plan {
    /// The plan of `seed`.
    pub fn new(seed: u64, duration: Duration) -> Self {
        let mut random = Random::new(seed, 1);
        let theme = Theme::of(seed);
        let nodes = match theme {
            Theme::Members => 5,
            _ => *random.pick(&[3, 3, 4, 5]),
        };
        let mut faults = Vec::new();
        for kind in FaultKind::ALL.into_iter().filter(|kind| !RARE.contains(kind)) {
            // What operators do goes on beside all faults.
            let (chance, weight_max) = match kind {
                FaultKind::Split
                | FaultKind::Merge
                | FaultKind::TransferLeader
                | FaultKind::ChangeMembers => (70, 20),
                _ => (45, 8),
            };
            if random.chance(chance) {
                faults.push((kind, random.within(1..weight_max)));
            }
        }
        let drift =
            (0..nodes).map(|_| random.below(2 * DRIFT_MAX) as i64 - DRIFT_MAX as i64).collect();
        let off = if random.chance(50) { WALL_OFF_MAX_MS } else { 1 };
        let wall_off_ms = (0..nodes).map(|_| random.below(2 * off) as i64 - off as i64).collect();
        let mut plan = Self {
            wall_off_ms,
            seed,
            theme,
            duration,
            nodes,
            ranges: random.within(1..7) as u32,
            workers: Workers {
                raw: random.within(2..6),
                append: random.within(1..5),
                register: random.within(1..4),
                bank: random.within(1..4),
                sweep: 0,
                mortal: 0,
                straggler: 0,
                client_go: 0,
            },
            modes: Modes::of(seed),
            faults,
            pause: random.millis(300..3000),
            drift,
            log_entries_max: if random.chance(80) { random.within(10..150) } else { 10_000 },
            quirks: Quirk::ALL.iter().copied().filter(|_| random.chance(25)).collect(),
            store: StoreKind::Memory,
            bug: None,
        };
        theme.shape(&mut plan, &mut random);
        plan.add_rare();
        plan
    }

    /// Adds what only some runs have, and little of it. The rest of the plan is the same with it and without.
    fn add_rare(&mut self) {
        let mut random = Random::new(self.seed, 5);
        self.workers.sweep = if random.chance(40) { 2 } else { 0 };
        self.workers.mortal = u64::from(random.chance(40));
        if self.theme == Theme::Mishaps {
            self.workers.mortal = 2;
        }
        for kind in [FaultKind::Drain, FaultKind::Scatter] {
            let (comes, weight) = (random.chance(50), random.within(1..4));
            // A store that is drained takes nothing from those that leave.
            if comes && !matches!(self.theme, Theme::Stores | Theme::Mishaps) {
                self.faults.push((kind, weight));
            }
        }
        if random.chance(50) {
            self.workers.client_go = self.workers.client_go.max(2);
        }
    }

    /// Whether `kind` may come.
    pub(crate) fn has(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|(other, _)| *other == kind)
    }

    /// By how many milliseconds the wall clock of a node may be wrong at any time.
    pub(crate) fn wall_off_max_ms(&self) -> u64 {
        let always = self.wall_off_ms.iter().map(|off| off.unsigned_abs()).max();
        let jumps = if self.has(FaultKind::ClockJump) { CLOCK_JUMP_MAX_MS } else { 0 };
        // While the clocks are split evenly, values may expire that much too late.
        let boots = if self.has(FaultKind::BootWrongClock) { BOOT_CLOCK_OFF_MS } else { 0 };
        always.unwrap_or_default() + jumps + boots
    }

    /// The same with a bug in it.
    pub fn with_bug(self, bug: Option<Bug>) -> Self {
        Self { bug, ..self }
    }

    /// The same over another store.
    pub fn with_store(self, store: StoreKind) -> Self {
        Self { store, ..self }
    }

    /// The same without one kind of fault.
    pub fn without(&self, kind: FaultKind) -> Self {
        let mut plan = self.clone();
        plan.faults.retain(|(other, _)| *other != kind);
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seed: u64) -> Plan {
        Plan::new(seed, Duration::from_secs(10))
    }

    #[test]
    fn disks_are_lost_only_where_placement_changes_the_members() {
        let lost: Vec<u64> = (0..64).filter(|seed| plan(*seed).has(FaultKind::LoseDisk)).collect();
        assert_eq!(lost, [14, 30, 46, 62]);
        assert!(lost.iter().all(|seed| !plan(*seed).has(FaultKind::ChangeMembers)));
        assert!(lost.iter().all(|seed| !plan(*seed).has(FaultKind::Drain)));
    }

    #[test]
    fn what_is_rare_is_there_in_some_runs_and_once() {
        let plans: Vec<Plan> = (0..64).map(plan).collect();
        let runs = |is: &dyn Fn(&Plan) -> bool| plans.iter().filter(|plan| is(plan)).count();
        for some in [
            runs(&|plan| plan.has(FaultKind::Drain)),
            runs(&|plan| plan.has(FaultKind::Scatter)),
            runs(&|plan| plan.workers.sweep > 0),
            runs(&|plan| plan.workers.mortal > 0),
            runs(&|plan| plan.workers.client_go > 0),
        ] {
            assert!((12..52).contains(&some), "{some} of 64");
        }
        for plan in &plans {
            let kinds: Vec<FaultKind> = plan.faults.iter().map(|(kind, _)| *kind).collect();
            let once = |kind: &FaultKind| kinds.iter().filter(|other| *other == kind).count() == 1;
            assert!(kinds.iter().all(once), "{kinds:?}");
        }
    }

    #[test]
    fn clocks_that_jump_are_wrong_by_more() {
        let calm = plan(1).without(FaultKind::ClockJump);
        let mut jumping = calm.clone();
        jumping.faults.push((FaultKind::ClockJump, 1));
        assert_eq!(jumping.wall_off_max_ms(), calm.wall_off_max_ms() + CLOCK_JUMP_MAX_MS);
    }
}
