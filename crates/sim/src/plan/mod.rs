//! The plan that a seed determines: the cluster, the load, and the enabled faults.
//!
//! Each run enables only a subset of the faults, because some bugs stay hidden while other faults keep the system busy.
//! This is swarm testing (Groce and others, ISSTA 2012).

mod network;
mod scenario;
mod workload;

use std::time::Duration;

use cribwork_types::quirk::Quirk;
use cribwork_types::seeded::Bug;
use serde::{Deserialize, Serialize};

pub(crate) use self::network::{NetworkFault, ROUND_TRIP_MAX_MS};
pub use self::scenario::FIRST_ETCD_SCENARIO_SEED;
#[doc(hidden)]
pub use self::scenario::FIRST_OPERATOR_SEED;
pub use self::scenario::FIRST_SCENARIO_SEED;
pub use self::scenario::Scenario;
use self::workload::Workload;
pub use self::workload::{scenario_seed, workload_seed};
use crate::env::store::StoreKind;
use crate::keys::Layout;
use crate::random::Random;

/// Seeds from this one on have themes again, and add backups and restores to the workloads.
pub const FIRST_BACKUP_SEED: u64 = 20_000;
/// Seeds from this one on add change feeds instead.
pub const FIRST_FEED_SEED: u64 = 30_000;
/// Seeds from this one on add two tenants instead, and turn `auth` on.
pub const FIRST_TENANT_SEED: u64 = 40_000;
/// Seeds from this one on add clients of the etcd API instead.
pub const FIRST_ETCD_SEED: u64 = 50_000;

/// Whether the nodes of this seed also serve a namespace that has users.
pub(crate) fn has_etcd_users(seed: u64) -> bool {
    (FIRST_ETCD_SEED..FIRST_ETCD_SCENARIO_SEED).contains(&seed) && seed % 4 == 2
}

/// A fault, or an admin operation that runs concurrently with faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// One node's process crashes. All its writes survive.
    Crash,
    /// One machine loses power, and may lose unsynced writes.
    PowerLoss,
    /// A majority of the machines lose power at once.
    PowerLossMajority,
    /// All machines lose power at once.
    PowerLossAll,
    /// A machine loses power right after it has installed a snapshot.
    PowerLossSnapshot,
    /// All machines restart repeatedly within a second or two.
    RestartStorm,
    /// One node is isolated from the others, which all restart at once.
    Amnesia,
    /// One node is isolated in both directions.
    Isolate,
    /// One node can send but not receive, or the reverse.
    OneWay,
    /// The nodes are partitioned into two groups, each with some of the clients.
    Halves,
    /// Each node reaches only its neighbours in a ring.
    Ring,
    /// One node's links are cut one by one, and healed in another order.
    Swizzle,
    /// One link fails and recovers repeatedly.
    Flap,
    /// The packets of one link are held, then delivered all at once.
    Hold,
    /// One node's links have high latency. In half of the cases one of its stages is also stuck for some seconds.
    Slow,
    /// One node is paused, possibly for longer than leases and lock TTLs.
    Pause,
    /// The wall clock of one node jumps.
    ClockJump,
    /// The disk of one node fails to write.
    WriteFails,
    /// The disk of one node fails to sync.
    SyncFails,
    /// One node's disk is full, or almost full.
    DiskFull,
    /// A bit flips on one node's disk: one block is unreadable for a while.
    BitFlip,
    /// A client loses its links to one node.
    CutClient,
    /// A range is split.
    Split,
    /// A range is merged with its neighbour.
    Merge,
    /// Leadership of a range is transferred.
    TransferLeader,
    /// A conf change adds, removes or replaces replicas of a range.
    ChangeMembers,
    /// The placement leader, which also issues timestamps, crashes.
    CrashPlacement,
    /// The placement leader is isolated from the other nodes and from one client. The other client still reaches it.
    /// In runs with etcd clients, the victim is usually the leader of the namespace's head instead.
    IsolatePlacement,
    /// A store is drained, or the drained store returns to service.
    Drain,
    /// A few ranges are scattered.
    Scatter,
    /// One more node joins the cluster.
    JoinStore,
    /// A store is decommissioned.
    LeaveStore,
    /// A machine loses its disk while every range has a quorum elsewhere, and restarts with an empty one.
    LoseDisk,
    /// One node can send to other nodes but not receive from them, for longer than the proposal timeout. Clients still
    /// reach it, so its last writes commit without its knowledge.
    Deaf,
    /// A node's disk is replaced by an older copy. Once the copy is rejected, the node joins with an empty disk.
    RestoreCopy,
    /// A copy of a node's disk is started on another machine while the original still exists.
    DuplicateStore,
    /// One node starts with a wall clock that is wrong by days, or all start with clocks that are hours ahead.
    BootWrongClock,
}

/// Faults that are left out of the main draw. Only a theme or `Plan::add_rare` enables them.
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

/// Buggify sites that are left out of the main draw. `Plan::add_rare` enables them together.
const COLD_CACHE: [Quirk; 2] = [Quirk::CacheMiss, Quirk::SlowDisk];

/// The buggify sites in the code of etcd namespaces. Each is enabled in most runs with etcd clients.
const ETCD_QUIRKS: [Quirk; 8] = [
    Quirk::SmallRanges,
    Quirk::SmallFeedWindow,
    Quirk::SmallJournal,
    Quirk::BriefLocks,
    Quirk::HeldWrite,
    Quirk::HeldRead,
    Quirk::LoseAnswer,
    Quirk::CacheMiss,
];

/// Buggify sites that only scenarios and the seeds with feeds or etcd clients enable.
const SCENARIOS_ONLY: [Quirk; 3] =
    [Quirk::WritesPaced, Quirk::SmallJournal, Quirk::SmallFeedWindow];

impl FaultKind {
    /// All fault kinds.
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

/// In a run with a theme, the chance that each of the other drawn faults is kept, percent.
const OTHERS_PERCENT: u64 = 50;
const OTHERS_WEIGHT_MAX: u64 = 4;
/// The chance that a run with a theme uses expiry, waiting and logs, percent.
const APPLICATIONS_PERCENT: u64 = 30;

/// The focus of a run.
///
/// A sequence of several rare events hardly ever occurs while all faults are active. So most seeds have a theme,
/// selected by the seed's number. It enables certain faults and buggify sites at a high rate, in addition to some of
/// those that the seed draws.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Theme {
    /// No focus: seeds 8n, and those that run a scenario instead.
    Everything,
    /// Conf changes and partitions on five nodes: seeds 8n + 1.
    Members,
    /// Aggressive log compaction, with lost snapshot chunks and power losses: seeds 8n + 3.
    Snapshots,
    /// Splits and merges, with slow disks and isolated leaders: seeds 8n + 5.
    Splits,
    /// Dropped and delayed messages between nodes: seeds 16n + 6.
    Leases,
    /// Stores join, leave, and lose their disks: seeds 16n + 14. Only the placement driver makes conf changes, because
    /// it never leaves a range with two voters, one of which could then be lost.
    Stores,
    /// Leadership transfers with delayed transfer messages: seeds 8n + 7.
    Transfers,
    /// Transaction coordinators are slow or crash, and other clients resolve their locks: seeds 16n + 2.
    Coordinators,
    /// GC closely follows slow transactions and abandoned locks: seeds 16n + 10.
    Garbage,
    /// Most transactions use the client-go model, and leaders are isolated while they commit: seeds 16n + 4.
    ClientGo,
    /// Disks are restored from copies or duplicated, and nodes start with wrong clocks: seeds 16n + 12. Only the
    /// placement driver makes conf changes, as in [`Theme::Stores`].
    OperatorErrors,
}

impl Theme {
    /// The theme of `seed`.
    pub fn of(seed: u64) -> Self {
        match seed % 8 {
            _ if Scenario::of(seed).is_some() => Theme::Everything,
            1 => Theme::Members,
            2 if seed % 16 == 2 => Theme::Coordinators,
            2 => Theme::Garbage,
            3 => Theme::Snapshots,
            4 if seed % 16 == 4 => Theme::ClientGo,
            4 => Theme::OperatorErrors,
            5 => Theme::Splits,
            7 => Theme::Transfers,
            6 if seed % 16 == 6 => Theme::Leases,
            6 => Theme::Stores,
            _ => Theme::Everything,
        }
    }

    /// The faults that the theme always enables, with their weights.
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
            Theme::OperatorErrors => &[
                (FaultKind::RestoreCopy, 16),
                (FaultKind::DuplicateStore, 16),
                (FaultKind::BootWrongClock, 20),
                (FaultKind::TransferLeader, 6),
            ],
        }
    }

    /// The buggify sites that the theme always enables.
    fn quirks(self) -> &'static [Quirk] {
        match self {
            Theme::Everything | Theme::Stores | Theme::ClientGo => &[],
            Theme::OperatorErrors => &[Quirk::LeaveLocks],
            Theme::Members => &[Quirk::LeaveJoint, Quirk::HeldRead],
            Theme::Snapshots => &[Quirk::LosePart, Quirk::EmptyEntries],
            Theme::Splits => &[Quirk::SlowLog],
            Theme::Leases => &[Quirk::HeldCampaign, Quirk::HeldAck, Quirk::BreakStream],
            Theme::Transfers => &[Quirk::HoldTransfer],
            Theme::Coordinators => &[Quirk::HeldRequest, Quirk::BriefLocks],
            Theme::Garbage => &[Quirk::BriefVersions, Quirk::LeaveLocks],
        }
    }

    /// Adjusts the plan that a seed has drawn.
    fn shape(self, plan: &mut Plan, random: &mut Random) {
        if self == Theme::Everything {
            return;
        }
        // Fewer other faults, so that operations can progress before the next fault interrupts them.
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
                // Commits must be in flight when the next `Deaf` fault begins.
                plan.pause = random.millis(1500..2500);
            }
            Theme::Transfers => plan.workers.straggler = 1,
            Theme::OperatorErrors => {
                plan.faults.retain(|(kind, _)| *kind != FaultKind::ChangeMembers)
            }
            Theme::Stores => {
                plan.faults.retain(|(kind, _)| *kind != FaultKind::ChangeMembers);
                // Re-replicating a whole store takes a while.
                plan.pause = random.millis(1000..2500);
            }
            _ => {}
        }
    }
}

/// The parameters of one run.
#[derive(Clone, Debug, Serialize)]
pub struct Plan {
    /// The seed that determines everything else.
    pub seed: u64,
    /// The focus of the run.
    pub theme: Theme,
    /// Simulated duration of the load with faults. Set-up, recovery and final reads take additional time.
    #[serde(skip)]
    pub duration: Duration,
    /// Number of nodes. Ranges start with replicas on three of them.
    pub nodes: usize,
    /// Initial number of ranges.
    pub ranges: u32,
    /// Number of workers for each workload.
    pub workers: Workers,
    /// The mix of transaction modes.
    pub modes: Modes,
    /// The enabled faults, each with its weight.
    pub faults: Vec<(FaultKind, u64)>,
    /// Mean time between two faults.
    #[serde(skip)]
    pub pause: Duration,
    /// Clock drift of each node, parts per million.
    pub drift: Vec<i64>,
    /// Wall clock offset of each node, milliseconds.
    pub wall_off_ms: Vec<i64>,
    /// Log length that triggers log compaction. It is usually small, so that lagging replicas need snapshots.
    pub log_entries_max: u64,
    /// The buggify sites that are enabled during the load.
    #[serde(skip)]
    pub quirks: Vec<Quirk>,
    /// The storage engine of the nodes.
    pub store: StoreKind,
    /// The enabled mutant.
    #[serde(skip)]
    pub bug: Option<Bug>,
}

/// Number of workers for each workload.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Workers {
    /// Raw gets, puts, deletes and swaps.
    pub raw: u64,
    /// Transactions that append to lists.
    pub append: u64,
    /// Transactions on registers.
    pub register: u64,
    /// Bank transfers.
    pub bank: u64,
    /// Raw writes of single keys, and range deletions.
    pub sweep: u64,
    /// Raw values with a TTL.
    pub mortal: u64,
    /// Long-running transactions.
    pub straggler: u64,
    /// Transactions of every kind, through the model of client-go.
    pub client_go: u64,
    /// Backups of the bank. As many workers restore keys of their own.
    pub backup: u64,
    /// Consumers of a feed over the other workloads. Twice as many workers follow keys of their own.
    pub feed: u64,
    /// The workload of the scenario, which overrides that of the seed.
    #[serde(skip)]
    workload: Option<Workload>,
    /// Raw batches, scans and range deletions, through both clients.
    pub(crate) rows: u64,
    /// Transactions whose keys are destroyed.
    pub(crate) destroyers: u64,
    /// Creators of keyspaces.
    pub(crate) keyspaces: u64,
    /// One more deletes and restores keyspaces under a chain of backups.
    pub(crate) restores_keyspaces: bool,
    /// One-shot transactions on the accounts and registers.
    pub(crate) one_shot: u64,
    /// Transactions that commit after a read at the commit timestamp of a younger one.
    pub(crate) overtaken: u64,
    /// Transactions that each read what others write, in another range.
    pub(crate) skew: u64,
    /// Transactions with times to live and logs.
    pub(crate) applications: u64,
    /// Transactions that wait for those, and for keys of their own.
    pub(crate) waiters: u64,
    /// One more backs up their keys.
    pub(crate) backs_up_applications: bool,
    #[serde(skip)]
    layout: Layout,
    /// The fault of a network scenario, whose own workers replace all others.
    #[serde(skip)]
    network: Option<NetworkFault>,
}

/// The mix of transaction modes.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Modes {
    /// Percentage of pessimistic transactions.
    pub pessimistic: u64,
    /// Percentage of serializable transactions. The others use snapshot isolation.
    pub serializable: u64,
}

impl Modes {
    /// Many runs use a single mode, because one mode can mask the bugs of another.
    fn of(seed: u64) -> Self {
        let mut random = Random::new(seed, 4);
        let mut percent = || *random.pick(&[0, 30, 70, 100]);
        Self { pessimistic: percent(), serializable: percent() }
    }
}

/// Largest clock drift, parts per million. Twice this is within the drift that leases tolerate.
pub(crate) const DRIFT_MAX: u64 = 20_000;

/// Largest permanent wall clock offset, milliseconds. It exceeds the timestamp window.
const WALL_OFF_MAX_MS: u64 = 5_000;

/// Largest additional offset after a clock jump, milliseconds.
pub(crate) const CLOCK_JUMP_MAX_MS: u64 = 10_000;

/// Offset of a node that starts with a wrong wall clock, milliseconds. It exceeds every TTL in the workload.
pub(crate) const BOOT_CLOCK_OFF_MS: u64 = 2 * 86_400_000;

impl Plan {
    /// The plan of `seed`.
    pub fn new(seed: u64, duration: Duration) -> Self {
        Self::draw(seed, duration, Theme::of(seed), Scenario::of(seed))
    }

    fn draw(seed: u64, duration: Duration, theme: Theme, scenario: Option<&Scenario>) -> Self {
        let mut random = Random::new(seed, 1);
        let workload = scenario.map_or(Workload::of(seed), |it| it.workload);
        let nodes = match (theme, scenario) {
            _ if workload == Workload::Operator => *random.pick(&[3, 4, 4, 5, 5]),
            (_, Some(scenario)) => scenario.nodes(),
            (Theme::Members, _) => 5,
            _ => *random.pick(&[3, 3, 4, 5]),
        };
        let faults = Self::draw_faults(&mut random);
        let drift =
            (0..nodes).map(|_| random.below(2 * DRIFT_MAX) as i64 - DRIFT_MAX as i64).collect();
        let off = if random.chance(50) { WALL_OFF_MAX_MS } else { 1 };
        let wall_off_ms = (0..nodes).map(|_| random.below(2 * off) as i64 - off as i64).collect();
        let is_drawn = |it: &Quirk| !COLD_CACHE.contains(it) && !SCENARIOS_ONLY.contains(it);
        let drawn_quirks = Quirk::ALL.iter().copied().filter(is_drawn);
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
                overtaken: 0,
                skew: 0,
                applications: 0,
                waiters: 0,
                backs_up_applications: false,
                client_go: 0,
                backup: u64::from(workload == Workload::Backups),
                feed: u64::from(workload == Workload::Feeds),
                workload: scenario.map(|it| it.workload),
                rows: 0,
                destroyers: 0,
                keyspaces: 0,
                restores_keyspaces: false,
                one_shot: 0,
                layout: Layout::SHORT,
                network: scenario.and_then(|it| it.network),
            },
            modes: Modes::of(seed),
            faults,
            pause: random.millis(300..3000),
            drift,
            log_entries_max: if random.chance(80) { random.within(10..150) } else { 10_000 },
            quirks: drawn_quirks.filter(|_| random.chance(25)).collect(),
            store: StoreKind::Memory,
            bug: None,
        };
        theme.shape(&mut plan, &mut random);
        match scenario {
            Some(scenario) => scenario.apply(&mut plan),
            None => plan.add_rare(),
        }
        plan
    }

    /// The common kinds of faults that a run has, with their weights.
    fn draw_faults(random: &mut Random) -> Vec<(FaultKind, u64)> {
        let mut faults = Vec::new();
        for kind in FaultKind::ALL.into_iter().filter(|kind| !RARE.contains(kind)) {
            // Admin operations are more frequent than faults.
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
        faults
    }

    /// Adds the rare workloads and faults. They use a separate random stream, so they do not change the rest of the
    /// plan.
    fn add_rare(&mut self) {
        let mut random = Random::new(self.seed, 5);
        self.workers.sweep = if random.chance(40) { 2 } else { 0 };
        self.workers.mortal = u64::from(random.chance(40));
        if self.theme == Theme::OperatorErrors {
            self.workers.mortal = 2;
        }
        for kind in [FaultKind::Drain, FaultKind::Scatter] {
            let (comes, weight) = (random.chance(50), random.within(1..4));
            // A drained store accepts no replicas from stores that leave.
            if comes && !matches!(self.theme, Theme::Stores | Theme::OperatorErrors) {
                self.faults.push((kind, weight));
            }
        }
        if random.chance(50) {
            self.workers.client_go = self.workers.client_go.max(2);
        }
        // Slow reads would make the sequences that the themes aim at rarer.
        if self.theme == Theme::Everything && random.chance(75) {
            self.quirks.extend(COLD_CACHE);
        }
        if self.workers.feed > 0 {
            let small = [Quirk::SmallJournal, Quirk::SmallFeedWindow];
            self.quirks.extend(small.into_iter().filter(|_| random.chance(40)));
        }
        self.workers.one_shot = *Random::new(self.seed, 8).pick(&[0, 1, 2, 3]);
        self.workers.layout = Layout::draw(self.seed);
        if self.layout().is_prefixed() {
            self.workers.rows = 2;
        }
        let has_room = !self.has_tenants() && !self.has_etcd();
        if has_room && Random::new(self.seed, 9).chance(APPLICATIONS_PERCENT) {
            self.workers.applications = 2;
            self.workers.waiters = 2;
            self.workers.backs_up_applications = self.workers.backup > 0;
        }
        if self.has_tenants() {
            self.shape_for_tenants();
        }
        if self.has_etcd() {
            self.shape_for_etcd(&mut random);
        }
    }

    /// Leaves most of the load to the tenants, and ensures the faults that move their locks and leaders.
    fn shape_for_tenants(&mut self) {
        let workers = &mut self.workers;
        (workers.raw, workers.append, workers.register, workers.bank) = (1, 1, 1, 1);
        workers.one_shot = workers.one_shot.min(1);
        // When all clocks gain hours, open transactions become so old that their tenants need the right `hold`.
        self.faults.retain(|(kind, _)| *kind != FaultKind::BootWrongClock);
        self.ensure(&[FaultKind::Crash, FaultKind::Isolate, FaultKind::Split, FaultKind::Merge]);
    }

    /// Leaves most of the load to the etcd clients, and ensures the faults that depose the head's leader or hide the
    /// outcome of its writes.
    fn shape_for_etcd(&mut self, random: &mut Random) {
        let workers = &mut self.workers;
        (workers.raw, workers.append, workers.register, workers.bank) = (1, 1, 1, 1);
        workers.one_shot = workers.one_shot.min(1);
        self.ensure(&[FaultKind::Crash, FaultKind::IsolatePlacement, FaultKind::Deaf]);
        self.quirks.retain(|quirk| !ETCD_QUIRKS.contains(quirk));
        self.quirks.extend(ETCD_QUIRKS.into_iter().filter(|_| random.chance(65)));
        // The namespace has one leader, and needs time between faults to make progress.
        self.pause = self.pause.max(Duration::from_millis(700));
    }

    /// Enables those of `kinds` that the seed has not drawn.
    fn ensure(&mut self, kinds: &[FaultKind]) {
        for &kind in kinds {
            if !self.has(kind) {
                self.faults.push((kind, OTHERS_WEIGHT_MAX));
            }
        }
    }

    fn workload(&self) -> Workload {
        self.workers.workload.unwrap_or(Workload::of(self.seed))
    }

    /// How the workloads' keys are spelled.
    pub(crate) fn layout(&self) -> Layout {
        self.workers.layout
    }

    /// The lasting fault, if this is a network scenario.
    pub(crate) fn network_fault(&self) -> Option<NetworkFault> {
        self.workers.network
    }

    /// Whether the `progress` checker applies. Faults of other kinds overlap, and can leave no quorum.
    pub(crate) fn checks_progress(&self) -> bool {
        self.network_fault().is_some() && self.faults.is_empty()
    }

    /// Whether the run has two tenants, and its nodes know their callers.
    pub(crate) fn has_tenants(&self) -> bool {
        self.workload() == Workload::Tenants
    }

    /// Whether the nodes serve an etcd namespace, and clients use it.
    pub(crate) fn has_etcd(&self) -> bool {
        self.workload() == Workload::Etcd || self.has_lease_churn() || self.has_lease_outages()
    }

    /// Whether an etcd client renews leases through losses of quorum.
    pub(crate) fn has_lease_outages(&self) -> bool {
        self.workload() == Workload::EtcdLeaseOutages
    }

    /// Whether some etcd clients only grant and revoke leases.
    pub(crate) fn has_lease_churn(&self) -> bool {
        self.workload() == Workload::EtcdLeaseChurn
    }

    /// Whether clients use expiry, waiting and logs.
    pub(crate) fn has_applications(&self) -> bool {
        self.workers.applications + self.workers.waiters > 0
    }

    /// Whether an operator changes the cluster.
    pub(crate) fn has_operator(&self) -> bool {
        self.workload() == Workload::Operator
    }

    /// The zone of host `number`. Only an operator's rules need zones, and one of its runs in four has none.
    pub(crate) fn zone(&self, number: usize) -> &'static str {
        match self.has_operator() && !self.seed.is_multiple_of(4) {
            true => ["c", "a", "b"][number % 3],
            false => "",
        }
    }

    /// Whether `kind` is enabled.
    pub(crate) fn has(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|(other, _)| *other == kind)
    }

    /// Upper bound on any node's wall clock offset, milliseconds.
    pub(crate) fn wall_off_max_ms(&self) -> u64 {
        let always = self.wall_off_ms.iter().map(|off| off.unsigned_abs()).max();
        let jumps = if self.has(FaultKind::ClockJump) { CLOCK_JUMP_MAX_MS } else { 0 };
        // While the clocks are split evenly, values may expire that much too late.
        let boots = if self.has(FaultKind::BootWrongClock) { BOOT_CLOCK_OFF_MS } else { 0 };
        always.unwrap_or_default() + jumps + boots
    }

    /// This plan with the mutant `bug` enabled.
    pub fn with_bug(self, bug: Option<Bug>) -> Self {
        Self { bug, ..self }
    }

    /// This plan with another storage engine.
    pub fn with_store(self, store: StoreKind) -> Self {
        Self { store, ..self }
    }

    /// This plan without one kind of fault.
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
    fn rare_features_occur_in_some_runs_and_no_fault_is_listed_twice() {
        let plans: Vec<Plan> = (0..64).map(plan).collect();
        let runs = |is: &dyn Fn(&Plan) -> bool| plans.iter().filter(|plan| is(plan)).count();
        for some in [
            runs(&|plan| plan.has(FaultKind::Drain)),
            runs(&|plan| plan.has(FaultKind::Scatter)),
            runs(&|plan| plan.workers.sweep > 0),
            runs(&|plan| plan.workers.mortal > 0),
            runs(&|plan| plan.workers.client_go > 0),
            runs(&|plan| plan.workers.one_shot > 1),
            runs(&Plan::has_applications),
        ] {
            assert!((12..52).contains(&some), "{some} of 64");
        }
        assert!((3..=8).contains(&runs(&|plan| plan.quirks.contains(&Quirk::CacheMiss))));
        for plan in &plans {
            let kinds: Vec<FaultKind> = plan.faults.iter().map(|(kind, _)| *kind).collect();
            let once = |kind: &FaultKind| kinds.iter().filter(|other| *other == kind).count() == 1;
            assert!(kinds.iter().all(once), "{kinds:?}");
        }
    }

    #[test]
    fn clock_jumps_raise_the_offset_bound() {
        let calm = plan(1).without(FaultKind::ClockJump);
        let mut jumping = calm.clone();
        jumping.faults.push((FaultKind::ClockJump, 1));
        assert_eq!(jumping.wall_off_max_ms(), calm.wall_off_max_ms() + CLOCK_JUMP_MAX_MS);
    }
}
