//! Invariants that must hold throughout a run, checked from outside the nodes.

use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::sync::Arc;
use std::time::Duration;

use cribwork_checker::Op;
use cribwork_multiraft::{Replica, SavedVote, has_open_split, stored_logs, tombstones};
use cribwork_types::{KeyRange, RangeEpoch, RangeId, ReplicaDescriptor, ReplicaId, StoreId};

use super::inspection::Inspections;
use super::restarts::Restarts;
use crate::cluster::Cluster;
use crate::cluster::host::Host;
use crate::recorder::Recorder;
use crate::report::Found;

/// Interval at which applied indexes are recorded in the history.
const NOTE_PERIOD: Duration = Duration::from_secs(1);
/// Interval between checks of the Raft logs on disk.
const LOG_PERIOD: Duration = Duration::from_millis(250);
/// Interval between checks for lease reads during an unapplied split, and of new operators.
const SPLIT_PERIOD: Duration = Duration::from_millis(20);
/// How long a leader may stay in a leadership transfer among near nodes: twice `raft.transfer-timeout`.
const TRANSFER_MAX: Duration = Duration::from_secs(2);
/// Most violations that are kept, apart from the first of each checker.
const FOUND_MAX: usize = 20;

/// A replica's state at the last check.
#[derive(Clone, Copy, Default)]
struct ReplicaState {
    incarnation: u64,
    applied: u64,
    epoch: RangeEpoch,
    joint: bool,
    /// Whether its range has a single voter.
    sole_voter: bool,
    /// Two members of its range are on one store.
    shares_a_store: bool,
    term: u64,
    /// The newest term in which it has sent a vote or an acknowledgement.
    promised_term: u64,
    /// The last durable vote, in any incarnation.
    vote: Option<SavedVote>,
    /// The term and index up to which it has acknowledged its log to the leader as durable.
    acknowledged: Option<(u64, u64)>,
    /// Since when it has been transferring its leadership, while its host was not paused.
    transferring_since: Option<Duration>,
}

/// How far one replica's term may exceed those of all the others. With pre-vote, a candidate gets ahead by one or two
/// terms. Without it, an isolated candidate gains one term with each attempt.
const TERMS_AHEAD_MAX: u64 = 5;

/// The stores that would serve lease reads, each with the range and its keys.
type Leases = Vec<(StoreId, RangeId, KeyRange)>;

/// Checks the invariants of all replicas after each step.
#[derive(Default)]
pub(crate) struct InvariantChecker {
    next_note: Duration,
    next_logs: Duration,
    next_splits: Duration,
    /// [`TRANSFER_MAX`], lengthened like the timeout by the longest round trip that a node has measured.
    transfer_max: Duration,
    /// For each host, the last incarnation whose disk was checked after it stopped.
    checked_stops: BTreeMap<usize, u64>,
    /// The store on which each entry (range, term, index) was first seen, and its checksum.
    entries: BTreeMap<(RangeId, u64, u64), (StoreId, u32)>,
    /// The leader of each range in each term.
    leaders: BTreeMap<(RangeId, u64), StoreId>,
    /// The last term in which a range was served, and how far its leader had applied.
    served: BTreeMap<RangeId, (u64, u64)>,
    seen: BTreeMap<(usize, RangeId, ReplicaId), ReplicaState>,
    /// By host.
    restarts: BTreeMap<usize, Restarts>,
    pub(crate) found: Vec<Found>,
}

impl InvariantChecker {
    /// Terms that had a leader.
    pub(crate) fn elections(&self) -> u64 {
        self.leaders.len() as u64
    }

    pub(crate) fn step(&mut self, cluster: &mut Cluster<'_>, recorder: &Recorder) {
        let now = cluster.now();
        let note = now >= self.next_note;
        if note {
            self.next_note = now + NOTE_PERIOD;
        }
        let logs = now >= self.next_logs;
        if logs {
            self.next_logs = now + LOG_PERIOD;
        }
        let splits = now >= self.next_splits;
        if splits {
            self.next_splits = now + SPLIT_PERIOD;
        }
        let mut leases = Leases::new();
        let mut inspections = Inspections::default();
        for number in 0..cluster.hosts.len() {
            let host = cluster.hosts[number].clone();
            if !cluster.is_up(number) {
                self.check_durability(number, &host, now);
                continue;
            }
            if host.disk.is_copy() {
                continue;
            }
            if host.is_refused() {
                let why = host.fatal().unwrap_or_default();
                self.found(
                    "copies",
                    format!("{now:?}: {} was wrongly rejected as a copy: {why}", host.name),
                );
            }
            self.check_replicas(number, &host, now, &mut leases, note.then_some(recorder));
            if logs {
                self.check_logs(number, &host, now);
                inspections.add(&host);
            }
            if splits {
                self.check_split_fence(number, &host, now, &leases);
                let restarts = self.restarts.entry(number).or_default();
                if let Some(flaw) = restarts.check(&host, now) {
                    self.found("restarts", format!("{now:?}: {flaw}"));
                }
            }
        }
        self.check_lease_exclusivity(now, &leases);
        self.check_copies(cluster);
        if logs {
            self.check_terms(now);
        }
        for flaw in inspections.flaws {
            self.found("inspection", format!("{now:?}: {flaw}"));
        }
    }

    /// A node that runs on a copy of a disk gets no message from any other store.
    fn check_copies(&mut self, cluster: &Cluster<'_>) {
        for copy in
            cluster.hosts.iter().chain(&cluster.duplicate).filter(|host| host.disk.is_copy())
        {
            let (Some(multi), Some(own)) = (copy.multi(), copy.store()) else { continue };
            let mut others = cluster.hosts.iter().filter_map(|host| host.store());
            if let Some(other) = others.find(|store| *store != own && multi.store_is_live(*store)) {
                let what = format!(
                    "{:?}: a copy of store {own} receives messages from store {other}",
                    cluster.now()
                );
                self.found("copies", what);
            }
        }
    }

    /// Log entries that a replica acknowledged as durable survive a crash of its node.
    fn check_durability(&mut self, number: usize, host: &Arc<Host>, now: Duration) {
        if self.checked_stops.insert(number, host.incarnation()) == Some(host.incarnation()) {
            return;
        }
        let store = StoreId(number as u64 + 1);
        let snapshot = host.disk.engine().snapshot();
        let read = stored_logs(&*snapshot).and_then(|logs| Ok((logs, tombstones(&*snapshot)?)));
        let (logs, gone) = match read {
            Ok(read) => read,
            Err(error) => return self.found("log", format!("{now:?}: store {store}: {error}")),
        };
        let ends: BTreeMap<_, _> = logs.iter().map(|log| (log.range, log.end())).collect();
        // A replaced disk is exempt: the other replicas have its data.
        let is_new = host.disk.take_new();
        let mut lost = Vec::new();
        for ((at, range, replica), seen) in &mut self.seen {
            let Some(acknowledged) = seen.acknowledged.take_if(|_| *at == number) else { continue };
            if is_new || gone.get(range).is_some_and(|gone| gone >= replica) {
                continue;
            }
            let end = ends.get(range).copied().flatten();
            if end < Some(acknowledged) {
                let what = format!("acknowledged {acknowledged:?}, but its log ends at {end:?}");
                lost.push(format!("{now:?}: range {range} on store {store} {what}"));
            }
        }
        lost.into_iter().for_each(|what| self.found("durability", what));
    }

    /// A candidate that cannot win an election does not keep raising its term.
    fn check_terms(&mut self, now: Duration) {
        let mut terms: BTreeMap<RangeId, Vec<(u64, bool)>> = BTreeMap::new();
        // A replica that awaits its first snapshot has no term yet, while a split's leader starts in the parent's.
        for ((_, range, _), seen) in self.seen.iter().filter(|(_, seen)| seen.term > 0) {
            terms.entry(*range).or_default().push((seen.term, seen.sole_voter));
        }
        for (range, mut terms) in terms {
            terms.sort_unstable();
            // A sole voter elects itself at every start, while `seen` may still hold removed replicas.
            if let [.., (second, _), (first, false)] = terms[..]
                && first > second + TERMS_AHEAD_MAX
            {
                let what = format!("one replica is at term {first}, the next at {second}");
                self.found("terms", format!("{now:?}: range {range}: {what}"));
            }
        }
    }

    /// No two stores hold a leader lease for the same key, even through different ranges.
    fn check_lease_exclusivity(&mut self, now: Duration, leases: &Leases) {
        for (at, (store, range, span)) in leases.iter().enumerate() {
            for (other, its_range, its_span) in &leases[at + 1..] {
                if store != other && (range == its_range || span.overlaps(its_span)) {
                    let what = format!(
                        "{now:?}: overlapping leases: store {store} for range {range}, \
                         store {other} for range {its_range}"
                    );
                    self.found("lease-exclusivity", what);
                }
            }
        }
    }

    /// Each Raft log on disk is well-formed, and matches those of the other replicas.
    fn check_logs(&mut self, number: usize, host: &Arc<Host>, now: Duration) {
        let store = StoreId(number as u64 + 1);
        let logs = match stored_logs(&*host.disk.engine().snapshot()) {
            Ok(logs) => logs,
            Err(error) => return self.found("log", format!("{now:?}: store {store}: {error}")),
        };
        for log in logs {
            let range = log.range;
            if let Some(flaw) = log.flaw() {
                self.found("log", format!("{now:?}: range {range} on store {store}: {flaw}"));
            }
            if let Some(flaw) = log.members {
                self.found("members", format!("{now:?}: range {range} on store {store}: {flaw}"));
            }
            for entry in log.entries {
                let at = (range, entry.term, entry.index);
                let (first, sum) = *self.entries.entry(at).or_insert((store, entry.sum));
                if sum != entry.sum {
                    let (index, term) = (entry.index, entry.term);
                    let which = format!("entry {index} of term {term}, range {range}");
                    let what = format!("{now:?}: stores {first} and {store} differ in {which}");
                    self.found("log-matching", what);
                }
            }
        }
    }

    /// No store serves lease reads for a range with a split that may be committed but is not applied.
    fn check_split_fence(&mut self, number: usize, host: &Host, now: Duration, leases: &Leases) {
        let here = StoreId(number as u64 + 1);
        let snapshot = host.disk.engine().snapshot();
        for (_, range, _) in leases.iter().filter(|(store, _, _)| *store == here) {
            match has_open_split(&*snapshot, *range) {
                Ok(false) => {}
                Ok(true) => {
                    let what = format!(
                        "{now:?}: store {here} would serve lease reads of range {range} during a split"
                    );
                    self.found("split-fence", what);
                }
                Err(error) => self.found("log", format!("{now:?}: store {here}: {error}")),
            }
        }
    }

    fn check_replicas(
        &mut self,
        number: usize,
        host: &Arc<Host>,
        now: Duration,
        leases: &mut Leases,
        note: Option<&Recorder>,
    ) {
        let Some(multi) = host.multi() else { return };
        let store = StoreId(number as u64 + 1);
        self.transfer_max = self.transfer_max.max(multi.timeout_for(TRANSFER_MAX, 2));
        for replica in multi.replicas().iter() {
            let (range, view) = (replica.range_id(), replica.leader());
            if view.is_self {
                self.check_leader(store, replica, view.term, now);
            }
            if replica.lease_term().is_some() {
                let span = match range {
                    // An empty span: the placement group holds no keys.
                    RangeId::PLACEMENT => KeyRange::new("a", "a"),
                    _ => replica.descriptor().span.clone(),
                };
                leases.push((store, range, span));
            }
            let next = self.observe(number, host, replica, now);
            let before =
                self.seen.insert((number, range, replica.replica_id()), next).unwrap_or_default();
            let replica_name = format_args!("{now:?}: range {range} on store {store}");
            if before.incarnation == next.incarnation {
                self.compare(replica_name, before, next);
            }
            self.compare_votes(replica_name, before, next);
            if next.transferring_since.is_some_and(|since| now > since + self.transfer_max) {
                self.found("transfer", format!("{replica_name}: a leadership transfer never ends"));
            }
            if let Some(recorder) = note {
                let id = replica.replica_id();
                let of = format!("replica {id} of range {range} on store {store}");
                let process = 1_000_000 + number as u64 * 10_000 + next.incarnation;
                let (name, value) = ("applied-index".to_owned(), next.applied);
                recorder.observed(now, process, Op::Watermark { name, of, value });
            }
        }
    }

    /// Each term has one leader. A leader that serves has applied everything that earlier leaders applied.
    fn check_leader(&mut self, store: StoreId, leader: &Replica, term: u64, now: Duration) {
        let (range, applied) = (leader.range_id(), leader.applied_index());
        let first = *self.leaders.entry((range, term)).or_insert(store);
        if first != store {
            let what = format!(
                "{now:?}: stores {first} and {store} both lead range {range} in term {term}"
            );
            self.found("one-leader-a-term", what);
        }
        let served = self.served.entry(range).or_default();
        let (earlier, reached) = std::mem::replace(served, (*served).max((term, applied)));
        if earlier < term && applied < reached {
            let what = format!(
                "{now:?}: store {store} serves range {range} at index {applied}, below {reached}"
            );
            self.found("leader-completeness", what);
        }
    }

    fn observe(
        &self,
        number: usize,
        host: &Host,
        replica: &Replica,
        now: Duration,
    ) -> ReplicaState {
        let (incarnation, view) = (host.incarnation(), replica.leader());
        let before = self.seen.get(&(number, replica.range_id(), replica.replica_id()));
        let range = replica.descriptor();
        let is_second = |it: &ReplicaDescriptor| {
            range.replica_on(it.store).is_some_and(|first| first.id != it.id)
        };
        // A new Raft instance has acknowledged nothing, and does not report what it truncates. The acknowledgement of
        // its predecessor holds until a later term begins, whose leader may replace that entry.
        let newest_term = view.term.max(replica.promised_term());
        let running = before.filter(|it| it.incarnation == incarnation);
        let inherited = running.and_then(|it| it.acknowledged).filter(|it| it.0 >= newest_term);
        let is_transferring = view.is_self && replica.is_transferring() && !host.clock.is_paused();
        ReplicaState {
            incarnation,
            applied: replica.applied_index(),
            epoch: range.epoch,
            joint: range.is_joint(),
            sole_voter: range.voters().count() == 1,
            shares_a_store: range.replicas.iter().any(is_second),
            term: view.term,
            promised_term: replica.promised_term(),
            vote: replica.saved_vote().or(before.and_then(|before| before.vote)),
            acknowledged: replica.acknowledged_log().or(inherited),
            transferring_since: is_transferring
                .then(|| running.and_then(|it| it.transferring_since).unwrap_or(now)),
        }
    }

    /// A durable vote survives a restart, and a replica votes for only one candidate in a term.
    fn compare_votes(
        &mut self,
        replica_name: Arguments<'_>,
        before: ReplicaState,
        next: ReplicaState,
    ) {
        let Some(SavedVote { term, candidate, leads }) = before.vote else { return };
        if before.incarnation != next.incarnation && next.term < term {
            self.found("votes", format!("{replica_name}: its vote in term {term} was lost"));
        }
        let another = |vote: &SavedVote| vote.term == term && vote.candidate != candidate;
        if next.vote.is_some_and(|vote| another(&vote) && (leads || !vote.leads)) {
            self.found(
                "votes",
                format!("{replica_name}: two candidates got its vote in term {term}"),
            );
        }
    }

    fn compare(&mut self, replica_name: Arguments<'_>, before: ReplicaState, next: ReplicaState) {
        let falls = [
            ("applied index", next.applied < before.applied),
            ("term", next.term < before.term),
            ("promised term", next.promised_term < before.promised_term),
            ("version", next.epoch.version < before.epoch.version),
        ];
        for (what, _) in falls.into_iter().filter(|(_, falls)| *falls) {
            self.found("monotonic", format!("{replica_name}: the {what} decreased"));
        }
        if next.shares_a_store && !before.shares_a_store {
            self.found("members", format!("{replica_name}: two members are on one store"));
        }
        let same_members = next.epoch.conf_ver == before.epoch.conf_ver;
        if next.epoch.version > before.epoch.version && same_members && next.joint {
            let what = format!("{replica_name}: it was split in a joint configuration");
            self.found("split-while-joint", what);
        }
    }

    pub(crate) fn found(&mut self, checker: &str, what: String) {
        if self.found.len() < FOUND_MAX || self.found.iter().all(|it| it.checker != checker) {
            self.found.push(Found { checker: checker.to_owned(), what });
        }
    }
}
