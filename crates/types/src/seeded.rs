//! Mutants: deliberate bugs that show that the tests and the simulator detect violations.
//!
//! A site tests for its mutant with [`mutant!`](crate::mutant). Without the feature `seeded-bugs`, which only the
//! simulator enables, that is a constant `false` and the compiler removes the branch. This is mutation testing
//! (DeMillo, Lipton, Sayward: Hints on Test Data Selection, 1978) with selected mutants: one for each rule whose
//! violation must be detected.
//!
//! With the feature, `CRIBWORK_MUTANT=NAME` activates a mutant in any process, and `CRIBWORK_MUTANT=list` activates
//! none but prints those whose sites the process reaches.

/// True if this mutant is active; a constant `false` in a build without mutants.
///
/// A mutant is named by a string, and needs no declaration here, so adding one rebuilds no lower crate. Released code
/// may also pass a variant of [`Bug`](crate::seeded::Bug).
///
/// ```
/// assert!(!cribwork_types::mutant!("apply-order-unchecked"));
/// ```
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::seeded::has($crate::seeded::Bug::$name)
    };
    ($name:literal) => {
        $crate::seeded::is_selected($name)
    };
}

/// Declares the mutants: description, variant, and name on the command line.
macro_rules! bugs {
    ($($(#[doc = $what:literal])+ $variant:ident = $name:literal,)+) => {
        /// A released mutant. Programs may match on this type, so it gains no variant.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Bug {
            $($(#[doc = $what])+ $variant,)+
        }

        impl Bug {
            /// All mutants, in declaration order.
            pub const ALL: &'static [Bug] = &[$(Bug::$variant,)+];

            /// Its name on the command line and in reports.
            pub fn name(self) -> &'static str {
                match self {
                    $(Bug::$variant => $name,)+
                }
            }

            /// Its description.
            pub fn what(self) -> &'static str {
                match self {
                    $(Bug::$variant => concat!($($what),+).trim_ascii(),)+
                }
            }
        }
    };
}

bugs! {
    /// The log writer acknowledges an append before the fsync, and syncs only before its next write.
    AckBeforeFsync = "ack-before-fsync",
    /// A leader serves a lease read without checking that the lease is still valid.
    StaleLeaseRead = "stale-lease-read",
    /// A leader's lease starts when an ack arrives, not when the request was sent.
    LeaseFromReceipt = "lease-from-receipt",
    /// A leader keeps serving lease reads during a leadership transfer.
    TransferKeepsLease = "transfer-keeps-lease",
    /// A leader's lease lasts longer than its followers' vote leases.
    LeaseTooLong = "lease-too-long",
    /// A read checks the lease before it takes its snapshot.
    LeaseBeforeSnapshot = "lease-before-snapshot",
    /// A leader serves lease reads while a split that it proposed is still unapplied.
    FenceForgotten = "fence-forgotten",
    /// A rejection, or a response that needs no write, is returned without confirming leadership.
    RefusalUnproven = "refusal-unproven",
    /// A read that needs ReadIndex is served without it.
    SkipReadIndex = "skip-read-index",
    /// A new leader serves requests before it has applied the entries of earlier terms.
    SkipBarrier = "skip-barrier",
    /// A follower votes for another candidate during its vote lease.
    PromiseBroken = "promise-broken",
    /// A restarted node ignores the vote leases of its previous incarnation.
    PromiseForgotten = "promise-forgotten",
    /// A vote is granted but not persisted.
    LostVote = "lost-vote",
    /// A vote is granted after the write but before the fsync.
    VoteUnsynced = "vote-unsynced",
    /// A failed fsync is treated as a success, and the node continues.
    FailedSyncIgnored = "failed-sync-ignored",
    /// A corrupt block is treated as empty.
    DamageAsAbsence = "damage-as-absence",
    /// A row that is not in the block cache is treated as absent.
    MissAsAbsence = "miss-as-absence",
    /// A restarted leader resumes leadership in its old term.
    SameTermRestore = "same-term-restore",
    /// A failed leadership transfer leaves a leader that rejects every request.
    TransferStuck = "transfer-stuck",
    /// A leader resumes in its old term after a failed leadership transfer.
    TransferResumed = "transfer-resumed",
    /// A candidate raises its term and requests votes without a pre-vote.
    NoPreVote = "no-pre-vote",
    /// A candidate that loses an election does not campaign again.
    CampaignOnce = "campaign-once",
    /// A restarted peer is still taken for the leader that its previous incarnation was.
    OldLifeLeads = "old-life-leads",
    /// A follower's vote lease for a dead leader never ends.
    VoteLeaseKept = "vote-lease-kept",
    /// A closed Raft instance keeps running, and its work is still accepted.
    GenerationsOverlap = "generations-overlap",
    /// A command evaluated in an earlier term is applied in a later one.
    StaleEvaluation = "stale-evaluation",
    /// A command evaluated under an earlier epoch is still applied.
    SkipEpochCheck = "skip-epoch-check",
    /// A request with a stale epoch, or for keys outside the range, is served.
    SkipRequestCheck = "skip-request-check",
    /// A proposal with an undetermined outcome is reported as definitely not applied.
    UnknownAsRefused = "unknown-as-refused",
    /// Latches are released while the outcome of their write is undetermined.
    LatchesLetGo = "latches-let-go",
    /// A range snapshot omits the lock column family.
    SnapshotWithoutLocks = "snapshot-without-locks",
    /// A snapshot is installed without deleting the existing data first.
    SnapshotOverOldData = "snapshot-over-old-data",
    /// A snapshot claims the applied index at the time of sending, not that of its data.
    SnapshotAhead = "snapshot-ahead",
    /// A conf change is applied, but the range descriptor on disk is not updated.
    MembersNotWritten = "members-not-written",
    /// A conf change does not advance the epoch.
    ConfVerUnchanged = "conf-ver-unchanged",
    /// A conf change is checked against the applied members, although a newer membership is in the log.
    StaleConfChange = "stale-conf-change",
    /// Acks from learners count towards the leader lease.
    LeaseOfLearners = "lease-of-learners",
    /// A replica grants a vote while it still supports the leader's store.
    SupportUnchecked = "support-unchecked",
    /// A leader counts a store's support regardless of the support epoch of the ack.
    SupportEpochIgnored = "support-epoch-ignored",
    /// Support that has expired resumes without a new support epoch.
    SupportGoesOn = "support-goes-on",
    /// A leader counts support from the previous incarnation of a restarted store.
    SupportOfAnotherLife = "support-of-another-life",
    /// Support starts when the heartbeat response arrives, not when the heartbeat was sent.
    SupportFromReceipt = "support-from-receipt",
    /// A follower acks a leader without fortifying it.
    BondForgotten = "bond-forgotten",
    /// A follower acks a leader after it has voted in a later term.
    BondComesLate = "bond-comes-late",
    /// A joint configuration is never left after its leader dies.
    JointLeft = "joint-left",
    /// A range is split during joint consensus.
    SplitWhileJoint = "split-while-joint",
    /// A removed replica is never destroyed.
    RemovedStays = "removed-stays",
    /// A replica treats any descriptor that omits it as proof of its removal.
    GoneByAny = "gone-by-any",
    /// A removed replica's data stays on its store.
    RemovalLeavesData = "removal-leaves-data",
    /// A removed replica's log and vote stay on its store.
    RemovalLeavesLog = "removal-leaves-log",
    /// A snapshot installs the leader's data but not its membership.
    SnapshotKeepsMembers = "snapshot-keeps-members",
    /// A snapshot is installed although one of its chunks was lost.
    SnapshotWithAHole = "snapshot-with-a-hole",
    /// A snapshot is acknowledged before it is synced.
    SnapshotUnsynced = "snapshot-unsynced",
    /// A snapshot is installed although another local range still overlaps its keys.
    OverlapIgnored = "overlap-ignored",
    /// After log compaction, a leader has no snapshot for followers that need the compacted entries.
    SnapshotMissing = "snapshot-missing",
    /// The entries of an apply batch are applied in reverse order.
    ApplyOutOfOrder = "apply-out-of-order",
    /// A replica occasionally skips a command during apply.
    SkipApply = "skip-apply",
    /// The applied index is written separately, before the data.
    AppliedApart = "applied-apart",
    /// The descriptor of a split range is not updated on disk.
    SplitNotWritten = "split-not-written",
    /// Of the ranges that one entry splits off, only the last is started.
    SplitStartsLast = "split-starts-last",
    /// A log suffix that a new leader truncated is not deleted from the store.
    TruncationForgotten = "truncation-forgotten",
    /// Log compaction removes more entries than requested.
    PurgeTooFar = "purge-too-far",
    /// A log read omits the entries that are no longer in the entry cache.
    LogReadWithAHole = "log-read-with-a-hole",
    /// The timestamp oracle advances its window without persisting it.
    WindowNotPersisted = "window-not-persisted",
    /// A new placement leader starts timestamps at its clock, not at the end of the persisted window.
    WindowIgnored = "window-ignored",
    /// A prewrite takes a span for empty although it has locks.
    EmptySpanWithLocks = "empty-span-with-locks",
    /// A prewrite takes a span for empty although it has commit or rollback records.
    EmptySpanWithRecords = "empty-span-with-records",
    /// Ranges grow before the feature level allows it.
    RangesGrowBeforeLevel = "ranges-grow-before-level",
    /// The limits of ranges shrink while the placement leader has yet to learn their sizes.
    RangesShrinkUnmeasured = "ranges-shrink-unmeasured",
    /// The logs of a store may exceed its budget.
    LogBudgetIgnored = "log-budget-ignored",
    /// The copyset scheduler ignores that its own move changes the copysets.
    CopysetsAssumedFixed = "copysets-assumed-fixed",
    /// An oracle that is ahead of the clock persists a whole window, so each failover moves time further ahead.
    FailoversAddUp = "failovers-add-up",
    /// Timestamps are issued without confirming placement leadership.
    TsoUnproven = "tso-unproven",
    /// Writers of the same key take no latches.
    NoLatches = "no-latches",
    /// A prewrite does not check for commits after its start timestamp.
    SkipConflictCheck = "skip-conflict-check",
    /// A prewrite reacquires a lost pessimistic lock without checking for newer commits.
    LostLockForgotten = "lost-lock-forgotten",
    /// An expired pessimistic lock is removed from the primary key without a rollback record.
    ExpiryWithoutRecord = "expiry-without-record",
    /// An async commit or 1PC uses a timestamp at which its keys may already have been read.
    CommitBelowReaders = "commit-below-readers",
    /// A read does not wait for in-flight commits below its timestamp.
    ReadersPassCommits = "readers-pass-commits",
    /// A new leader picks commit timestamps without accounting for reads served by earlier leaders.
    EarlierReadsForgotten = "earlier-reads-forgotten",
    /// The client picks an async commit timestamp that only some of the keys allow.
    AsyncCommitTooLow = "async-commit-too-low",
    /// Checking an unlocked secondary of an async commit writes no rollback record, so a late prewrite succeeds.
    SecondariesUnrecorded = "secondaries-unrecorded",
    /// A refresh neither raises `max_ts` nor waits for in-flight async commits and 1PCs.
    RefreshUnnoted = "refresh-unnoted",
    /// A refresh ignores locks.
    RefreshThroughLocks = "refresh-through-locks",
    /// A refresh checks only the newest record of a key.
    RefreshNewestOnly = "refresh-newest-only",
    /// A follower read does not wait for the leader's applied index.
    FollowerInAHurry = "follower-in-a-hurry",
    /// A leader does not keep commit timestamps above those of follower reads.
    FollowersUnheeded = "followers-unheeded",
    /// A follower closes a timestamp without getting the required applied index from its leader.
    SettledTooSoon = "settled-too-soon",
    /// A prewrite ignores the locks of other transactions.
    SkipLockCheck = "skip-lock-check",
    /// A read ignores locks.
    ReadThroughLocks = "read-through-locks",
    /// A status check reports that it pushed `min_commit_ts`, but the lock is not updated.
    PushNotWritten = "push-not-written",
    /// A commit ignores the lock's `min_commit_ts`.
    MinCommitIgnored = "min-commit-ignored",
    /// A commit that finds no lock reports success.
    CommitWithoutLock = "commit-without-lock",
    /// A rollback writes no record, so a late prewrite succeeds.
    RollbackWithoutRecord = "rollback-without-record",
    /// A lock resolver rolls a transaction back even if it is alive or committed.
    RollBackCommitted = "roll-back-committed",
    /// The client retries a write whose outcome is undetermined.
    RepeatUnknown = "repeat-unknown",
    /// The client commits the secondary keys without waiting for the primary.
    CommitSecondariesFirst = "commit-secondaries-first",
    /// A serializable transaction commits without refreshing its reads.
    RefreshSkipped = "refresh-skipped",
    /// A replica computes its checksum at a later log index than requested.
    FingerprintLate = "fingerprint-late",
    /// A store recreates a replica whose id has a tombstone.
    BuriedReturns = "buried-returns",
    /// A store whose build does not support merges skips their entries and continues.
    UnknownSkipped = "unknown-skipped",
    /// A size-based split leaves the left side empty.
    SplitCutsNothing = "split-cuts-nothing",
    /// A load-based split leaves the left side empty.
    BusyCutsNothing = "busy-cuts-nothing",
    /// Replicas move to any store that holds even one fewer, so balancing never converges.
    BalanceRestless = "balance-restless",
    /// The source range of a prepared merge keeps serving reads and writes.
    FrozenServes = "frozen-serves",
    /// A store reports its replica as prepared for a merge without checking.
    MergeUnready = "merge-unready",
    /// A range that is reserved for a merge accepts splits and conf changes.
    SplitWhilePinned = "split-while-pinned",
    /// The source replica is not destroyed after a merge.
    SourceStays = "source-stays",
    /// A read does not check the GC safe point.
    SafePointUnchecked = "safe-point-unchecked",
    /// Garbage collection also deletes the newest version at the safe point.
    NewestCollected = "newest-collected",
    /// Garbage collection runs before the locks below the safe point are resolved.
    LocksLeftBehind = "locks-left-behind",
    /// A new member of the placement group does not receive its tables.
    GroupWithoutTables = "group-without-tables",
    /// A new placement leader starts from the tables as they were at `init`.
    TablesOfInit = "tables-of-init",
    /// A store asks only the last known placement leader and never tries another member.
    OldLeaderAsked = "old-leader-asked",
    /// A write that is rejected because the disk is full is still applied.
    FullAfterAll = "full-after-all",
    /// A leader quiesces with work in flight, and resumes in the same term.
    ColdMidWork = "cold-mid-work",
    /// A quiesced replica does not wake up when its leader dies.
    ColdSleepsOn = "cold-sleeps-on",
    /// Quiesced replicas vote without checking that the candidate's log is up to date.
    ColdVoteBlind = "cold-vote-blind",
    /// A quiesced replica campaigns and serves at once, although its log is not fully applied.
    ColdUnapplied = "cold-unapplied",
    /// A snapshot whose installation was interrupted by a crash is treated as complete.
    HalfIsWhole = "half-is-whole",
    /// Entries that a closed Raft instance had queued are still applied.
    LateApplies = "late-applies",
    /// Leaders stay on a draining store.
    DrainedLeads = "drained-leads",
    /// A node that restarts without its data is accepted under its old store id.
    EmptyIsTheOld = "empty-is-the-old",
    /// A raw range deletion stops after the first range.
    IntervalCutShort = "interval-cut-short",
    /// A raw value is returned after its TTL has expired.
    ExpiredShown = "expired-shown",
    /// An optimistic prewrite that lists pessimistic actions, as client-go's do, gets no write-conflict check.
    OptimisticUnchecked = "optimistic-unchecked",
    /// A batch stream reports an undetermined outcome as a key error, which client-go treats as a failure.
    UndeterminedAsAbort = "undetermined-as-abort",
    /// A prewrite that is repeated after `max_commit_ts` falls back to two phases although its async locks stay.
    AsyncRepeatFallsBack = "async-repeat-falls-back",
    /// A key that client-go's async commit only checks gets a lock, which the commit cannot resolve.
    CheckedKeyLocked = "checked-key-locked",
    /// A store's history is checked only at startup, so a store that starts while its peers are down is admitted.
    HandshakeUnchecked = "handshake-unchecked",
    /// A restarted node forgets the progress that it had recorded for its peers.
    MarksForgotten = "marks-forgotten",
    /// A store counts only its starts, so a copy taken while it was running passes as current.
    StepsUncounted = "steps-uncounted",
    /// Two incarnations of a store with the same number are treated as one.
    ForkUnnoticed = "fork-unnoticed",
    /// A starting node does not check whether its store is already running at another address.
    DuplicateUnnoticed = "duplicate-unnoticed",
    /// A starting node trusts its wall clock without comparing it with its peers' clocks.
    ClockUnchecked = "clock-unchecked",
    /// Timestamps that are ahead of the wall clock stop advancing until the clock catches up.
    TimestampsFrozen = "timestamps-frozen",
    /// A backup does not protect its snapshot from garbage collection.
    BackupWithoutHold = "backup-without-hold",
    /// A backup reads each group of ranges at a timestamp of its own.
    BackupMixesSnapshots = "backup-mixes-snapshots",
    /// A backup assumes that a file was written if the outcome is unknown.
    BackupPutAssumed = "backup-put-assumed",
    /// Pruning deletes data files before their manifests.
    PruneFilesFirst = "prune-files-first",
    /// A resumed restore skips a file of which the target has only some rows.
    RestoreSkipsPartial = "restore-skips-partial",
    /// A restore keeps writing after another process has taken over.
    RestoreUnfenced = "restore-unfenced",
    /// A backup chain moves its cursor before it writes the increment's manifest.
    CursorBeforeManifest = "cursor-before-manifest",
    /// An increment leaves out deletions.
    IncrementDropsDeletes = "increment-drops-deletes",
    /// A restore includes versions that committed after its target time.
    RestorePastTarget = "restore-past-target",
    /// A feed does not raise `max_ts`, so an async commit or 1PC can fall below a checkpoint.
    FeedUnnoted = "feed-unnoted",
    /// A feed's checkpoint ignores locks.
    FeedIgnoresLocks = "feed-ignores-locks",
    /// A feed sends a checkpoint although some of its keys have no response.
    FeedUntiled = "feed-untiled",
    /// A replica that has lost its leader lease resolves its range for a feed.
    FeedWithoutLease = "feed-without-lease",
    /// A feed passes the locks of a pushed transaction at any later timestamp.
    FeedPushForever = "feed-push-forever",
    /// A feed that reconnects within a timestamp resumes after all of that timestamp.
    FeedResumesAtTimestamp = "feed-resumes-at-timestamp",
    /// A feed reads below the GC safe point.
    FeedBelowSafePoint = "feed-below-safe-point",
    /// A feed passes over destroyed history.
    FeedPassesDestroyed = "feed-passes-destroyed",
    /// The journal drops rows without raising its floor.
    JournalFloorStays = "journal-floor-stays",
    /// The journal is trusted for data that arrived in a snapshot.
    JournalIgnoresSnapshots = "journal-ignores-snapshots",
    /// The right side of a split forgets the newest commit of its keys.
    SplitForgetsCommits = "split-forgets-commits",
    /// The target of a merge forgets the newest commit of the source.
    MergeForgetsCommits = "merge-forgets-commits",
    /// A cursor does not hold back garbage collection.
    CursorHoldsNothing = "cursor-holds-nothing",
    /// A consumer can commit to a cursor after another consumer has opened it.
    CursorUnfenced = "cursor-unfenced",
    /// A prewrite's primary and secondaries are not checked against the caller's rights.
    SecondariesUnauthorized = "secondaries-unauthorized",
    /// `ResolveLock` applies the caller's outcome to locks that the caller may not decide.
    OutcomeBelieved = "outcome-believed",
    /// An inline read is served without a check of the caller's rights.
    InlineReadUnauthorized = "inline-read-unauthorized",
    /// An etcd transaction that changes nothing takes a revision.
    EtcdEmptyRevision = "etcd-empty-revision",
    /// The sequencer answers a batch that writes nothing without confirming its leadership.
    EtcdUnconfirmedBatch = "etcd-unconfirmed-batch",
    /// The sequencer keeps evaluating after a write with an unknown outcome.
    EtcdUnsettled = "etcd-unsettled",
    /// A node repeats an etcd write whose outcome is unknown.
    EtcdRepeatsWrite = "etcd-repeats-write",
    /// An etcd read sees the rows of a revision that is only partly written.
    EtcdStagedVisible = "etcd-staged-visible",
    /// The rows of a revision that was only partly written are not removed.
    EtcdStagedKept = "etcd-staged-kept",
    /// An etcd read is served without confirming the head's leadership.
    EtcdStaleRead = "etcd-stale-read",
    /// A purge removes the predecessors of the events at the compacted revision.
    EtcdPurgesTooMuch = "etcd-purges-too-much",
    /// A watcher reads the log without checking that it has not been compacted meanwhile.
    EtcdLogUnchecked = "etcd-log-unchecked",
    /// A node's ring of recent changes ignores a gap in the revisions.
    EtcdRingGap = "etcd-ring-gap",
    /// A watch response ends within a revision.
    EtcdDividedRevision = "etcd-divided-revision",
    /// A progress request is answered before the events up to its revision are sent.
    EtcdEarlyProgress = "etcd-early-progress",
    /// A keep-alive is answered without confirming the head's leadership.
    EtcdUnconfirmedKeepAlive = "etcd-unconfirmed-keep-alive",
    /// A keep-alive leaves the lease's checkpoint, so the next leader ends the lease early.
    EtcdCheckpointKept = "etcd-checkpoint-kept",
    /// Inspecting a quiesced replica wakes it.
    InspectionWakes = "inspection-wakes",
    /// Inspecting a replica counts as its activity, so it does not quiesce.
    InspectionIsActivity = "inspection-is-activity",
    /// A leadership transfer stops midway when its caller is cancelled.
    TransferCancelled = "transfer-cancelled",
    /// Leaders are scheduled onto a restarted store before its clients have reconnected.
    LeadersReturnEarly = "leaders-return-early",
}

#[cfg(feature = "seeded-bugs")]
static ACTIVE: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(u8::MAX);

/// Makes `bug` the active mutant of this process; `None` deactivates it.
#[cfg(feature = "seeded-bugs")]
pub fn put_in(bug: Option<Bug>) {
    let number = bug.map_or(u8::MAX, |bug| bug as u8);
    ACTIVE.store(number, std::sync::atomic::Ordering::Relaxed);
}

/// Whether `bug` is the active mutant.
#[cfg(feature = "seeded-bugs")]
pub fn has(bug: Bug) -> bool {
    is_selected(bug.name())
}

/// Whether [`put_in`] or `CRIBWORK_MUTANT` has activated this mutant.
#[cfg(feature = "seeded-bugs")]
#[doc(hidden)]
pub fn is_selected(name: &'static str) -> bool {
    static SELECTED: std::sync::LazyLock<Option<String>> =
        std::sync::LazyLock::new(|| std::env::var("CRIBWORK_MUTANT").ok());
    let active = usize::from(ACTIVE.load(std::sync::atomic::Ordering::Relaxed));
    if Bug::ALL.get(active).is_some_and(|bug| bug.name() == name) {
        return true;
    }
    let Some(selected) = SELECTED.as_deref() else { return false };
    if selected == name || selected == "list" {
        report_reached(name);
    }
    selected == name
}

/// Prints the first visit to a site of the mutant. `eprintln!` would not do, because the test harness captures it.
#[cfg(feature = "seeded-bugs")]
fn report_reached(name: &'static str) {
    use std::collections::BTreeSet;
    use std::io::Write;
    use std::sync::Mutex;

    static REACHED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    if REACHED.lock().is_ok_and(|mut reached| reached.insert(name)) {
        let _ = std::io::stderr().write_all(format!("reached mutant {name}\n").as_bytes());
    }
}

/// Whether this mutant is active: never in this build.
#[cfg(not(feature = "seeded-bugs"))]
#[doc(hidden)]
#[inline(always)]
pub const fn is_selected(_: &'static str) -> bool {
    false
}

/// Whether `bug` is the active mutant: never in this build.
#[cfg(not(feature = "seeded-bugs"))]
#[inline(always)]
pub const fn has(_: Bug) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_descriptions_are_sentences() {
        let mut names: Vec<_> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Bug::ALL.len());
        assert!(Bug::ALL.iter().all(|bug| bug.what().ends_with('.')));
    }
}
