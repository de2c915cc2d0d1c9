//! The result of a health check.

/// What a cluster can do, in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every range can be read and written, and no problem is known.
    Healthy,
    /// The cluster serves, but something needs attention.
    Degraded,
    /// Some or all ranges cannot serve.
    Unavailable,
}

impl Verdict {
    /// The word shown to people and scripts.
    pub const fn name(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::Degraded => "degraded",
            Verdict::Unavailable => "unavailable",
        }
    }
}

/// The kinds of problems, the most serious first, and of warnings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ProblemKind {
    /// No endpoint answers.
    NoNode,
    /// Nodes answer, but none is a member of a cluster.
    NotInitialised,
    /// The placement group, or a range, has lost its quorum.
    NoQuorum,
    /// The placement group has no leader, although a quorum of its members may be running.
    NoPlacementLeader,
    /// Some ranges have no leader.
    Leaderless,
    /// An endpoint belongs to another cluster.
    OtherCluster,
    /// An endpoint belongs to no cluster.
    NotMember,
    /// Two processes claim to be one store.
    DuplicateStore,
    /// Another store answers at the address that a running store advertises.
    DuplicateAddress,
    /// A store runs, but does not answer at its address.
    Unreachable,
    /// A store does not run.
    Down,
    /// A store is shutting down.
    Stopping,
    /// Running stores receive no messages from each other.
    Disconnected,
    /// Stores repeatedly lose contact.
    UnstableNetwork,
    /// A store's disk is full, so it accepts no new data.
    DiskFull,
    /// A store's disk takes far longer to write or to read than those of the others.
    SlowDisk,
    /// A store does not trust its wall clock.
    WrongClock,
    /// Replicas on a store do not keep up with their leaders.
    Lagging,
    /// A store has inconsistent replicas.
    Differing,
    /// Some ranges have fewer working voters than they should.
    UnderReplicated,
    /// A node fails its readiness check for a reason that no other problem names.
    NotReady,
    /// An etcd namespace is at its quota, so it accepts no new data.
    NamespaceFull,
    /// A certificate in a node's chain has expired.
    CertificateExpired,
    /// A warning: the users' authority can issue a node's certificate.
    SharedAuthority,
    /// A warning: an etcd namespace is near its quota.
    NamespaceNearQuota,
    /// A warning: a certificate in the chain of a node or of a connected user expires soon.
    CertificateExpiring,
    /// A warning: a chain of backups has had no backup for longer than its cursor waits.
    BackupStopped,
    /// A warning: the loss of one zone would take a quorum.
    ZoneHoldsQuorum,
    /// A warning: a cursor, a service safe point or a transaction blocks garbage collection.
    GcBlocked,
    /// A warning: a consumer's cursor no longer holds its history.
    CursorLapsed,
    /// A store cannot reach a running peer, and tunnels through a third store.
    LinkCut,
    /// A warning: two stores are further apart than the default settings support.
    LongRoundTrip,
    /// A warning: the users of an etcd namespace can log in without TLS.
    PlaintextPasswords,
    /// A warning: an etcd namespace requires authentication, and another port admits anyone.
    OpenPort,
    /// A stage of a store is stuck, or is slow for another reason than its disk.
    Stalled,
    /// A warning: a store has been drained for a day.
    LongDrain,
    /// A warning: a store keeps restarting or losing contact, and counts as down for repair.
    RestartLoop,
    /// A warning: some stores are encrypted, and others are not.
    PartlyEncrypted,
}

impl ProblemKind {
    /// The kinds that are warnings.
    #[doc(hidden)]
    pub const WARNINGS: [Self; 13] = [
        Self::SharedAuthority,
        Self::NamespaceNearQuota,
        Self::CertificateExpiring,
        Self::BackupStopped,
        Self::ZoneHoldsQuorum,
        Self::GcBlocked,
        Self::CursorLapsed,
        Self::LongRoundTrip,
        Self::PlaintextPasswords,
        Self::OpenPort,
        Self::LongDrain,
        Self::RestartLoop,
        Self::PartlyEncrypted,
    ];

    /// The name in JSON and in metric labels.
    pub const fn name(self) -> &'static str {
        match self {
            ProblemKind::NoNode => "no_node",
            ProblemKind::NotInitialised => "not_initialised",
            ProblemKind::NoQuorum => "no_quorum",
            ProblemKind::NoPlacementLeader => "no_placement_leader",
            ProblemKind::Leaderless => "leaderless",
            ProblemKind::OtherCluster => "other_cluster",
            ProblemKind::NotMember => "not_member",
            ProblemKind::DuplicateStore => "duplicate_store",
            ProblemKind::DuplicateAddress => "duplicate_address",
            ProblemKind::Unreachable => "unreachable",
            ProblemKind::Down => "down",
            ProblemKind::Stopping => "stopping",
            ProblemKind::Disconnected => "disconnected",
            ProblemKind::UnstableNetwork => "unstable_network",
            ProblemKind::DiskFull => "disk_full",
            ProblemKind::SlowDisk => "slow_disk",
            ProblemKind::WrongClock => "wrong_clock",
            ProblemKind::Lagging => "lagging",
            ProblemKind::Differing => "differing",
            ProblemKind::UnderReplicated => "under_replicated",
            ProblemKind::NotReady => "not_ready",
            ProblemKind::NamespaceFull => "namespace_full",
            ProblemKind::CertificateExpired => "certificate_expired",
            ProblemKind::SharedAuthority => "shared_authority",
            ProblemKind::NamespaceNearQuota => "namespace_near_quota",
            ProblemKind::CertificateExpiring => "certificate_expiring",
            ProblemKind::BackupStopped => "backup_stopped",
            ProblemKind::ZoneHoldsQuorum => "zone_holds_quorum",
            ProblemKind::GcBlocked => "gc_blocked",
            ProblemKind::CursorLapsed => "cursor_lapsed",
            ProblemKind::LinkCut => "link_cut",
            ProblemKind::LongRoundTrip => "long_round_trip",
            ProblemKind::PlaintextPasswords => "plaintext_passwords",
            ProblemKind::OpenPort => "open_port",
            ProblemKind::Stalled => "stalled",
            ProblemKind::LongDrain => "long_drain",
            ProblemKind::RestartLoop => "restart_loop",
            ProblemKind::PartlyEncrypted => "partly_encrypted",
        }
    }

    /// True if a healthy cluster shows this for a moment in routine work: a start, a split, a leader transfer.
    pub const fn is_brief_in_routine_work(self) -> bool {
        matches!(
            self,
            ProblemKind::NoPlacementLeader
                | ProblemKind::Leaderless
                | ProblemKind::Disconnected
                | ProblemKind::NotReady
        )
    }

    /// The key by which problems are listed. New kinds are declared last, so that the released ones keep their numbers.
    pub(super) fn rank(self) -> Self {
        if self == Self::Stalled { Self::Down } else { self }
    }

    pub(super) fn stops_service(self) -> bool {
        self <= ProblemKind::Leaderless
    }

    pub(super) fn is_warning(self) -> bool {
        Self::WARNINGS.contains(&self)
    }
}

/// One thing that is wrong, or soon will be. Its texts may quote what nodes said: escape them for a terminal.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// Its kind.
    pub kind: ProblemKind,
    /// The store that has it, if it concerns one.
    pub store: Option<u64>,
    /// The name of the namespace, certificate, zone, hold or stage that it concerns, if any.
    #[doc(hidden)]
    pub subject: Option<String>,
    /// What is wrong.
    pub message: String,
    /// What to do, with the command that helps.
    pub hint: String,
}

/// The result of a health check.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// The verdict.
    pub verdict: Verdict,
    /// The most serious problem, or the size of a healthy cluster, in one line.
    pub summary: String,
    /// The most serious first. Empty exactly if the cluster is healthy.
    pub problems: Vec<Problem>,
    /// What will cause trouble unless someone acts. Warnings do not affect the verdict.
    #[doc(hidden)]
    pub warnings: Vec<Problem>,
    /// Facts that an operator should know, but that are not faults.
    pub notes: Vec<String>,
}
