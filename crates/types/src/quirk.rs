//! Buggify: sites where the simulator injects rare but legal behaviour, such as a lost message, a short batch or a lost
//! response. Correct code must tolerate all of it. The technique is FoundationDB's BUGGIFY.
//!
//! A run enables a subset of the [`Quirk`]s. A site asks [`at_work`] whether its quirk is enabled, or [`strikes`]
//! whether it fires on this call. Without the feature `seeded-bugs`, which only the simulator enables, both are a
//! constant `false`.

use std::time::Duration;

use crate::Runtime;

/// Declares the quirks: description, variant, name, and how often an enabled quirk fires. The type is released and
/// gains no variant: a new site calls [`fires`].
macro_rules! quirks {
    ($($(#[doc = $what:literal])+ $variant:ident = $name:literal, 1 in $rate:literal,)+) => {
        /// A buggify site.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Quirk {
            $($(#[doc = $what])+ $variant,)+
        }

        impl Quirk {
            /// All quirks, in declaration order.
            pub const ALL: &'static [Quirk] = &[$(Quirk::$variant,)+];

            /// Its name in reports.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Quirk::$variant => $name,)+
                }
            }

            /// When enabled, the quirk fires on one call in this many.
            pub const fn rate(self) -> u64 {
                match self {
                    $(Quirk::$variant => $rate,)+
                }
            }
        }
    };
}

quirks! {
    /// A message between nodes is lost.
    LoseMessage = "lose-message", 1 in 300,
    /// A stream between nodes breaks.
    BreakStream = "break-stream", 1 in 2000,
    /// A snapshot transfer stops midway.
    StopSnapshot = "stop-snapshot", 1 in 10,
    /// A replica campaigns although its leader is reachable.
    Campaign = "campaign", 1 in 3000,
    /// The log writer closes a batch early.
    SmallLogBatch = "small-log-batch", 1 in 2,
    /// The log writer sleeps before it writes a batch, like a slow disk.
    SlowLog = "slow-log", 1 in 30,
    /// An apply batch takes only some of the committed entries.
    SmallApplyRound = "small-apply-round", 1 in 2,
    /// A response to a client is lost, so the outcome is undetermined.
    LoseAnswer = "lose-answer", 1 in 200,
    /// A request is rejected as if the node were overloaded.
    RefuseBusy = "refuse-busy", 1 in 50,
    /// A write is delayed between evaluation and proposal.
    HeldWrite = "held-write", 1 in 40,
    /// A read is delayed between its snapshot and its lease check.
    HeldRead = "held-read", 1 in 10,
    /// A replica is delayed between deciding to campaign and campaigning.
    HeldCampaign = "held-campaign", 1 in 2,
    /// A follower's ack is delayed, before or after it fortifies its leader.
    HeldAck = "held-ack", 1 in 40,
    /// A leader appends a few no-op entries without waiting for them.
    EmptyEntries = "empty-entries", 1 in 4,
    /// A snapshot chunk is lost.
    LosePart = "lose-part", 1 in 20,
    /// Leadership transfer messages are delayed, possibly until the transfer is abandoned.
    HoldTransfer = "hold-transfer", 1 in 2,
    /// The proposer of a joint configuration does not propose leaving it.
    LeaveJoint = "leave-joint", 1 in 2,
    /// A Raft instance is closed and rebuilt, as after a failure.
    Rebuild = "rebuild", 1 in 12,
    /// Ranges split automatically at a few KiB.
    SmallRanges = "small-ranges", 1 in 1,
    /// Load-based splits and leader balancing start at a few requests per second.
    BusyRanges = "busy-ranges", 1 in 1,
    /// Consistency checks run continuously.
    EagerVerify = "eager-verify", 1 in 1,
    /// Replicas quiesce as early as allowed.
    EagerCold = "eager-cold", 1 in 1,
    /// Followers serve reads meant for the leader, as if the client had requested follower reads.
    ReadAnywhere = "read-anywhere", 1 in 1,
    /// Overwritten MVCC versions are garbage collected almost at once.
    BriefVersions = "brief-versions", 1 in 1,
    /// Every snapshot is staged on disk, and installs as slowly as a large one.
    StagedSnapshots = "staged-snapshots", 1 in 1,
    /// A request is delayed in the client, so later requests overtake it.
    HeldRequest = "held-request", 1 in 20,
    /// Locks expire at once, while their coordinator is still alive.
    BriefLocks = "brief-locks", 1 in 2,
    /// A client leaves its last lock after a commit and caches nothing, as if it had crashed.
    LeaveLocks = "leave-locks", 1 in 2,
    /// Committed entries are delayed on their way to the apply task, and may outlive their Raft instance.
    HeldApply = "held-apply", 1 in 100,
    /// The new ranges of a split at several keys elect their first leaders, as if there were many.
    ElectedSplits = "elected-splits", 1 in 1,
    /// The engine reports that compaction has fallen behind, so writes are slowed down.
    CompactionBehind = "compaction-behind", 1 in 60,
    /// A read misses the block cache.
    CacheMiss = "cache-miss", 1 in 20,
    /// A read that has missed the block cache moves to another thread, where it may be delayed.
    SlowDisk = "slow-disk", 1 in 4,
    /// Flow control allows so few bytes that writes wait or are refused.
    WritesPaced = "writes-paced", 1 in 3,
    /// The journal holds only a few records, so feeds often scan.
    SmallJournal = "small-journal", 1 in 1,
    /// A feed's window, pages and responses hold only a few changes.
    SmallFeedWindow = "small-feed-window", 1 in 1,
}

/// Longest injected delay, in milliseconds: two leases.
const HOLD_MAX_MS: u64 = 1000;

/// Sleeps for a random time if `quirk` fires.
pub async fn hold_up(quirk: Quirk, runtime: &dyn Runtime) {
    if strikes(quirk) {
        let pause = Duration::from_millis(runtime.random_u64() % HOLD_MAX_MS);
        runtime.sleep(pause).await;
    }
}

#[cfg(feature = "seeded-bugs")]
mod on {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    use super::Quirk;
    use crate::SplitMix64;
    use std::sync::OnceLock;

    /// One flag per quirk, indexed by discriminant.
    static ENABLED: [AtomicBool; Quirk::ALL.len()] =
        [const { AtomicBool::new(false) }; Quirk::ALL.len()];
    /// State of the generator that decides when quirks fire.
    static STATE: AtomicU64 = AtomicU64::new(0);

    /// Chooses the named sites that are enabled; 0 enables none.
    static NAMED: AtomicU64 = AtomicU64::new(0);

    /// The named sites that are enabled whatever the seed.
    static FORCED: OnceLock<&[&str]> = OnceLock::new();

    /// Enables the sites `names` in this process, whenever `put_to_work` has enabled any quirk.
    #[doc(hidden)]
    pub fn force(names: &'static [&'static str]) {
        FORCED.get_or_init(|| names);
    }

    /// Enables exactly `quirks` in this process. `seed` determines when they fire. Unless `quirks` is empty, it also
    /// chooses half of the named sites.
    pub fn put_to_work(quirks: &[Quirk], seed: u64) {
        for (quirk, enabled) in Quirk::ALL.iter().zip(&ENABLED) {
            enabled.store(quirks.contains(quirk), Ordering::Relaxed);
        }
        STATE.store(seed, Ordering::Relaxed);
        let named = if quirks.is_empty() { 0 } else { SplitMix64::new(seed).next_u64() };
        NAMED.store(named, Ordering::Relaxed);
    }

    /// Whether `quirk` is enabled.
    pub fn at_work(quirk: Quirk) -> bool {
        ENABLED[quirk as usize].load(Ordering::Relaxed)
    }

    /// Whether `quirk` fires on this call.
    pub fn strikes(quirk: Quirk) -> bool {
        at_work(quirk) && one_in(quirk.rate())
    }

    /// Whether the site `name` fires on this call. If it is enabled, it fires on one call in `rate`.
    #[doc(hidden)]
    pub fn fires(name: &str, rate: u64) -> bool {
        let named = NAMED.load(Ordering::Relaxed);
        let mix = |hash, byte| SplitMix64::new(hash ^ u64::from(byte)).next_u64();
        let is_chosen = || {
            FORCED.get().is_some_and(|forced| forced.contains(&name))
                || name.bytes().fold(named, mix).is_multiple_of(2)
        };
        named != 0 && is_chosen() && one_in(rate)
    }

    fn one_in(rate: u64) -> bool {
        let state = STATE.fetch_add(SplitMix64::STEP, Ordering::Relaxed);
        SplitMix64::new(state).next_u64().is_multiple_of(rate)
    }
}

#[cfg(feature = "seeded-bugs")]
#[doc(hidden)]
pub use on::force;
#[cfg(feature = "seeded-bugs")]
pub use on::{at_work, fires, put_to_work, strikes};

/// Whether `quirk` is enabled: never in this build.
#[cfg(not(feature = "seeded-bugs"))]
#[inline(always)]
pub const fn at_work(_: Quirk) -> bool {
    false
}

/// Whether `quirk` fires on this call: never in this build.
#[cfg(not(feature = "seeded-bugs"))]
#[inline(always)]
pub const fn strikes(_: Quirk) -> bool {
    false
}

/// Whether the named site fires on this call: never in this build.
#[cfg(not(feature = "seeded-bugs"))]
#[doc(hidden)]
#[inline(always)]
pub const fn fires(_: &str, _: u64) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique() {
        let mut names: Vec<_> = Quirk::ALL.iter().map(|quirk| quirk.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Quirk::ALL.len());
    }
}
