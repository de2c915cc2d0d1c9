//! The consistency check. The leader's store has every replica of a range checksum its data at the same log index, and
//! compares the checksums. It runs on demand, and slowly in the background.
//!
//! The background check covers ranges that have changed, and all others once per `RECHECK_INTERVAL`, because data on
//! disk can be corrupted without a write. It includes the placement group. The pace scales with the number of ranges
//! that the store leads, so that a full round fits into that interval for up to 17,280 ranges. A range that is
//! unchanged since the node started waits for its turn, so a restart causes no checks.
//!
//! If a quorum of voters agrees and exactly one voter differs, and a second check confirms it, the store reports the
//! inconsistent replica to the placement leader. That replica is *quarantined*: it serves no reads until it is replaced
//! or a later check finds all replicas equal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_multiraft::{CHECKSUM_UNDER_WAY, CfChecksums, MultiRaft, Replica};
use cribwork_pd::{PlacementDriver, SPLIT_SIZE_BYTES};
use cribwork_placement::InconsistentReplica;
use cribwork_proto::cribwork::admin::{
    FamilySum, ReadFingerprintRequest, ReplicaSums, VerifyRangeResponse,
};
use cribwork_rpc::{AddressBook, PeerClients, ServerError};
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{
    ClusterId, RangeDescriptor, RangeId, ReplicaDescriptor, Runtime, RuntimeExt, StoreId,
};
use futures::future::join_all;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::local_ranges::LocalRanges;
use super::range_sizes::RangeSizes;
use super::turns::has_turn;
use crate::scan::scan;

/// How long a replica may take to apply the entry, and then for each further step towards its checksums.
const CHECKSUM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the leader waits for a replica's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a caller waits for a check. It is below the time limit of a forwarded call.
const CALL_MAX: Duration = Duration::from_secs(7);
/// How long a check that has outlasted its caller is kept for that caller's next attempt.
const UNFINISHED_MAX: Duration = Duration::from_secs(10);
/// Interval at which an unchanged range is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// Maximum interval between two ranges of the background check. After a range over the default `split_size`, it is
/// longer in proportion.
const PERIOD_MAX: Duration = Duration::from_secs(60);
/// Minimum interval. Checking a 256 MiB range costs each of its stores nearly a second of CPU, and reads the whole
/// range from disk.
const PERIOD_MIN: Duration = Duration::from_secs(5);
/// The interval under [`Quirk::EagerVerify`].
const EAGER_PERIOD: Duration = Duration::from_secs(2);

/// Counters of consistency checks.
#[derive(Clone, Debug, Default)]
pub struct ConsistencyMetrics {
    compared: Counter,
    differing: Counter,
    missing: Counter,
}

impl ConsistencyMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let m = Self::default();
        let counters = [
            ("compared", "Consistency checks that this store ran as leader", &m.compared),
            ("differing", "Inconsistent replicas found; indicates corruption", &m.differing),
            ("missing", "Replicas that returned no checksum", &m.missing),
        ];
        for (name, help, counter) in counters {
            registry.register(format!("cribwork_verify_{name}"), help, counter.clone());
        }
        m
    }
}

/// Dependencies of a [`ConsistencyChecker`].
pub struct ConsistencyParts {
    pub store: StoreId,
    pub cluster: ClusterId,
    pub multi: MultiRaft,
    pub ranges: Arc<LocalRanges>,
    pub sizes: Arc<RangeSizes>,
    pub pd: PlacementDriver,
    pub addresses: Arc<AddressBook>,
    pub peers: Arc<PeerClients>,
    pub runtime: Arc<dyn Runtime>,
    pub metrics: ConsistencyMetrics,
}

/// The last background check of a range.
#[derive(Clone, Copy, Debug)]
struct LastCheck {
    /// Its time, by the runtime clock.
    at: Duration,
    /// The log index that was checked; 0 if a replica was missing or inconsistent.
    index: u64,
}

impl LastCheck {
    /// True if the range, which has now applied up to `applied`, is due for another check.
    fn is_due(&self, applied: u64, now: Duration) -> bool {
        applied > self.index || now.saturating_sub(self.at) >= RECHECK_INTERVAL
    }
}

/// A check that goes on after its caller has timed out.
struct Unfinished {
    since: Duration,
    result: oneshot::Receiver<Result<VerifyRangeResponse, ServerError>>,
}

/// Checks the consistency of the ranges that this store leads.
pub struct ConsistencyChecker {
    parts: ConsistencyParts,
    /// When the node started, in Unix milliseconds.
    started_ms: u64,
    last_checks: Mutex<BTreeMap<RangeId, LastCheck>>,
    unfinished: Mutex<BTreeMap<RangeId, Unfinished>>,
}

impl ConsistencyChecker {
    pub fn new(parts: ConsistencyParts) -> Arc<Self> {
        let (last_checks, unfinished) = Default::default();
        Arc::new(Self { started_ms: parts.runtime.wall_ms(), parts, last_checks, unfinished })
    }

    /// Compares the checksums of all replicas of `range` at one log index.
    ///
    /// # Errors
    /// [`ServerError`] if this store does not lead the range, or the checksum entry cannot be committed.
    /// [`ServerError::Timeout`] if the check takes long. It then goes on, and the next call waits for it again.
    pub async fn compare(
        self: &Arc<Self>,
        range: RangeId,
    ) -> Result<VerifyRangeResponse, ServerError> {
        let runtime = &self.parts.runtime;
        let mut result = self.take_unfinished(range).map(|it| it.result).unwrap_or_else(|| {
            let ((sender, result), checker) = (oneshot::channel(), self.clone());
            let check = async move { drop(sender.send(checker.compare_to_end(range).await)) };
            runtime.spawn(Box::pin(check));
            result
        });
        if let Ok(result) = runtime.timeout(CALL_MAX, &mut result).await {
            return result.unwrap_or(Err(ServerError::Shutdown));
        }
        self.unfinished.lock().insert(range, Unfinished { since: runtime.now(), result });
        Err(ServerError::Timeout { what: "the consistency check of a large range" })
    }

    fn take_unfinished(&self, range: RangeId) -> Option<Unfinished> {
        let (mut unfinished, now) = (self.unfinished.lock(), self.parts.runtime.now());
        unfinished.retain(|_, it| now < it.since + UNFINISHED_MAX);
        unfinished.remove(&range)
    }

    async fn compare_to_end(
        self: &Arc<Self>,
        range: RangeId,
    ) -> Result<VerifyRangeResponse, ServerError> {
        let (found, outlier) = self.compare_once(range).await?;
        let (metrics, differing_stores) = (&self.parts.metrics, &found.differing_stores);
        metrics.compared.inc();
        let missing = found.replicas.iter().filter(|it| !it.missing.is_empty()).count();
        metrics.missing.inc_by(missing as u64);
        if !differing_stores.is_empty() {
            metrics.differing.inc_by(differing_stores.len() as u64);
            tracing::error!(%range, index = found.index, stores = ?differing_stores, "REPLICAS DIFFER");
        }
        let checker = self.clone();
        if let Some(outlier) = outlier {
            self.parts.runtime.spawn(Box::pin(async move { checker.confirm(&outlier).await }));
        } else if is_consistent(&found) && found.replicas.iter().any(|it| it.quarantined) {
            self.parts.runtime.spawn(Box::pin(async move { checker.lift_quarantine(range).await }));
        }
        Ok(found)
    }

    async fn compare_once(
        &self,
        range: RangeId,
    ) -> Result<(VerifyRangeResponse, Option<InconsistentReplica>), ServerError> {
        let replica = self.parts.ranges.group(range)?;
        let index = replica.start_consistency_check().await?;
        let descriptor = replica.descriptor();
        let asked =
            descriptor.replicas.iter().map(|member| self.fetch_checksums(*member, range, index));
        let replicas: Vec<ReplicaSums> = join_all(asked).await;
        let differing_stores = inconsistent_stores(&replicas, self.parts.store);
        let outlier = inconsistent_voter(&descriptor, &replicas, index)
            .filter(|_| range != RangeId::PLACEMENT);
        Ok((VerifyRangeResponse { range: range.get(), index, replicas, differing_stores }, outlier))
    }

    /// Checks again, and reports the replica if it still differs. The first mismatch may have been a memory error.
    async fn confirm(&self, first: &InconsistentReplica) {
        let range = first.range;
        let reported = match self.compare_once(range).await {
            Ok((_, Some(again))) if again.replica == first.replica => {
                self.parts.pd.report_inconsistent(&again).await
            }
            Ok(_) => {
                tracing::warn!(%range, "a replica was inconsistent, but not in a second check");
                Ok(())
            }
            Err(error) => Err(error),
        };
        if let Err(error) = reported {
            tracing::warn!(%range, %error, "cannot report an inconsistent replica yet");
        }
    }

    /// Reports to the placement leader that all replicas of `range` are consistent again.
    async fn lift_quarantine(&self, range: RangeId) {
        match self.parts.pd.report_consistent(range).await {
            Ok(()) => tracing::info!(%range, "all replicas are consistent again"),
            Err(error) => tracing::warn!(%range, %error, "cannot lift a replica's quarantine yet"),
        }
    }

    /// The checksums of this store's replica at log index `index`.
    pub async fn read(&self, range: RangeId, index: u64) -> Result<ReplicaSums, ServerError> {
        let sums = self.parts.multi.checksum_at(range, index, CHECKSUM_TIMEOUT).await?;
        let replica = self.parts.multi.replica(range);
        let quarantined = replica.is_some_and(|replica| replica.is_inconsistent());
        Ok(ReplicaSums { quarantined, ..to_proto(self.parts.store, sums) })
    }

    async fn fetch_checksums(
        &self,
        member: ReplicaDescriptor,
        range: RangeId,
        index: u64,
    ) -> ReplicaSums {
        let ask = || async {
            match member.store == self.parts.store {
                true => self.read(range, index).await,
                false => self.fetch_remote_checksums(member.store, range, index).await,
            }
        };
        let missing = loop {
            let why = match self.parts.runtime.timeout(RESPONSE_TIMEOUT, ask()).await {
                Ok(Ok(sums)) => return sums,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "its store does not respond".to_owned(),
            };
            if !why.contains(CHECKSUM_UNDER_WAY) {
                break why;
            }
        };
        let (store, replica) = (member.store.get(), member.id.get());
        ReplicaSums { store, replica, missing, ..ReplicaSums::default() }
    }

    async fn fetch_remote_checksums(
        &self,
        store: StoreId,
        range: RangeId,
        index: u64,
    ) -> Result<ReplicaSums, ServerError> {
        let unknown = || ServerError::NotFound(format!("store {store}"));
        let address = self.parts.addresses.get(store).ok_or_else(unknown)?.address;
        let mut client = self.parts.peers.node_client(&address).await?;
        let cluster_id = self.parts.cluster.get();
        let request = ReadFingerprintRequest { cluster_id, range: range.get(), index };
        Ok(client.read_fingerprint(request).await?.into_inner())
    }

    /// Runs the background check, one range at a time, until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.check_forever() => {}
        }
    }

    async fn check_forever(self: &Arc<Self>) {
        let (runtime, mut taken) = (&self.parts.runtime, Duration::ZERO);
        let mut checked_bytes = 0;
        loop {
            let ([counter, chooser], replicas) =
                ([self.clone(), self.clone()], self.parts.multi.replicas().len());
            let led = scan(&**runtime, replicas, move || counter.led().len()).await;
            runtime.sleep(period(led, checked_bytes).saturating_sub(taken)).await;
            let began = runtime.now();
            if let Some(replica) = scan(&**runtime, replicas, move || chooser.next(began)).await {
                self.check(&replica, began).await;
                checked_bytes = self.parts.sizes.of(replica.range_id());
            }
            taken = runtime.now().saturating_sub(began);
        }
    }

    async fn check(self: &Arc<Self>, replica: &Replica, now: Duration) {
        let range = replica.range_id();
        let index = match self.compare_to_end(range).await {
            // This index is that of the check's own log entry.
            Ok(done) if is_consistent(&done) => done.index,
            Ok(_) => 0,
            Err(error) => {
                tracing::debug!(%range, %error, "the consistency check did not run");
                0
            }
        };
        // A failed check stays due, but goes to the back of the queue.
        self.last_checks.lock().insert(range, LastCheck { at: now, index });
    }

    fn led(&self) -> Vec<Arc<Replica>> {
        let replicas = self.parts.multi.replicas();
        replicas.iter().filter(|replica| replica.leads()).cloned().collect()
    }

    /// Among the due ranges that this store leads, the one that was checked least recently.
    fn next(&self, now: Duration) -> Option<Arc<Replica>> {
        let mut last_checks = self.last_checks.lock();
        last_checks.retain(|range, _| self.parts.multi.replica(*range).is_some());
        let last = |replica: &Replica| last_checks.get(&replica.range_id()).copied();
        let now_ms = self.parts.runtime.wall_ms();
        let is_due = |replica: &Arc<Replica>| match last(replica) {
            Some(check) => check.is_due(replica.applied_index(), now),
            None => {
                replica.written_bytes() > 0
                    || has_turn(replica.range_id(), RECHECK_INTERVAL, self.started_ms, now_ms)
                    || at_work(Quirk::EagerVerify)
            }
        };
        let due = self.led().into_iter().filter(is_due);
        due.min_by_key(|replica| last(replica).map(|check| check.at))
    }
}

/// True if all replicas returned checksums and all are equal.
fn is_consistent(found: &VerifyRangeResponse) -> bool {
    found.differing_stores.is_empty() && found.replicas.iter().all(|it| it.missing.is_empty())
}

/// Interval between the starts of two checks, on a store that leads `led` ranges. The first has `checked_bytes`.
fn period(led: usize, checked_bytes: u64) -> Duration {
    if at_work(Quirk::EagerVerify) {
        return EAGER_PERIOD;
    }
    let led = u32::try_from(led).unwrap_or(u32::MAX).max(1);
    let factor = u32::try_from(checked_bytes / SPLIT_SIZE_BYTES).unwrap_or(u32::MAX).max(1);
    (RECHECK_INTERVAL / led).clamp(PERIOD_MIN, PERIOD_MAX.saturating_mul(factor))
}

fn to_proto(store: StoreId, sums: CfChecksums) -> ReplicaSums {
    let family = |(cf, sum): &(cribwork_types::Cf, u64)| FamilySum {
        family: cf.name().to_owned(),
        sum: *sum,
    };
    ReplicaSums {
        store: store.get(),
        replica: sums.replica.get(),
        families: sums.sums.iter().map(family).collect(),
        ..ReplicaSums::default()
    }
}

/// The stores whose checksums differ from the most common ones. The leader's checksums break a tie.
fn inconsistent_stores(replicas: &[ReplicaSums], leader: StoreId) -> Vec<u64> {
    let present: Vec<&ReplicaSums> = replicas.iter().filter(|it| it.missing.is_empty()).collect();
    let alike = |one: &ReplicaSums| present.iter().filter(|it| it.families == one.families).count();
    let rank = |one: &ReplicaSums| (alike(one), one.store == leader.get());
    let Some(model) = present.iter().max_by_key(|one| rank(one)) else {
        return Vec::new();
    };
    present.iter().filter(|it| it.families != model.families).map(|it| it.store).collect()
}

/// The inconsistent voter, if there is exactly one and a quorum of voters agrees against it.
fn inconsistent_voter(
    range: &RangeDescriptor,
    replicas: &[ReplicaSums],
    index: u64,
) -> Option<InconsistentReplica> {
    if range.is_joint() {
        return None;
    }
    let sums = |voter: &ReplicaDescriptor| {
        replicas.iter().find(|it| it.replica == voter.id.get() && it.missing.is_empty())
    };
    let present = range.voters().filter_map(|voter| Some((voter, sums(&voter)?)));
    let present: Vec<(ReplicaDescriptor, &ReplicaSums)> = present.collect();
    let quorum = range.voters().count() / 2 + 1;
    let like = |one: &ReplicaSums| {
        let same = present.iter().filter(|(_, it)| it.families == one.families);
        same.map(|(voter, _)| voter.id).collect::<Vec<_>>()
    };
    let agreeing = present.iter().map(|(_, one)| like(one)).find(|same| same.len() >= quorum)?;
    let mut others = present.iter().filter(|(voter, _)| !agreeing.contains(&voter.id));
    match (others.next(), others.next()) {
        (Some((replica, _)), None) => {
            Some(InconsistentReplica { range: range.id, replica: *replica, agreeing, index })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::{ReplicaId, ReplicaRole};

    use super::*;

    fn sums(store: u64, sum: u64) -> ReplicaSums {
        let families = vec![FamilySum { family: "raw".to_owned(), sum }];
        ReplicaSums { store, families, ..ReplicaSums::default() }
    }

    fn silent(store: u64) -> ReplicaSums {
        ReplicaSums { store, missing: "down".to_owned(), ..ReplicaSums::default() }
    }

    #[test]
    fn large_ranges_are_checked_less_often_but_still_in_a_day() {
        assert_eq!(period(16, 2 << 30), 8 * PERIOD_MAX);
        assert!(period(500, 2 << 30) * 500 <= RECHECK_INTERVAL);
    }

    #[test]
    fn ten_thousand_ranges_are_checked_in_a_day() {
        let period = |led| period(led, SPLIT_SIZE_BYTES);
        assert_eq!([period(0), period(16), period(1440)], [PERIOD_MAX; 3]);
        assert!(period(10_000) * 10_000 <= RECHECK_INTERVAL && period(10_000) > PERIOD_MIN);
        assert_eq!(period(1_000_000), PERIOD_MIN);
    }

    #[test]
    fn an_unchanged_range_is_checked_again() {
        let check = LastCheck { at: Duration::from_secs(7), index: 5 };
        assert!(!check.is_due(5, check.at + RECHECK_INTERVAL / 2));
        assert!(check.is_due(6, check.at), "it has changed");
        assert!(check.is_due(5, check.at + RECHECK_INTERVAL), "its disk may be corrupt");
    }

    #[test]
    fn the_minority_is_inconsistent() {
        let outlier = |replicas: &[ReplicaSums]| inconsistent_stores(replicas, StoreId(1));
        assert_eq!(outlier(&[sums(1, 7), sums(2, 7), sums(3, 7)]), [0; 0]);
        assert_eq!(outlier(&[sums(1, 7), sums(2, 8), sums(3, 7)]), [2]);
        // The leader itself may be the inconsistent replica.
        assert_eq!(outlier(&[sums(1, 8), sums(2, 7), sums(3, 7)]), [1]);
        assert_eq!(outlier(&[sums(1, 8), sums(2, 7)]), [2]);
        assert_eq!(outlier(&[sums(1, 8), silent(2), sums(3, 8)]), [0; 0]);
        assert_eq!(outlier(&[silent(1), silent(2)]), [0; 0]);
    }

    #[test]
    fn only_a_single_voter_that_differs_from_a_quorum_is_reported() {
        let outlier = |found: &[(u64, u64)], voters: u64| {
            let role = ReplicaRole::Voter;
            let voter = |id| ReplicaDescriptor { id: ReplicaId(id), store: StoreId(id), role };
            let replicas = (1..=voters).map(voter).collect();
            let range = RangeDescriptor { replicas, ..RangeDescriptor::default() };
            let of = |(id, sum): &(u64, u64)| ReplicaSums { replica: *id, ..sums(*id, *sum) };
            let replicas: Vec<ReplicaSums> = found.iter().map(of).collect();
            inconsistent_voter(&range, &replicas, 9)
                .map(|it| (it.replica.id.get(), it.agreeing.len()))
        };
        assert_eq!(outlier(&[(1, 7), (2, 7), (3, 7)], 3), None);
        assert_eq!(outlier(&[(1, 7), (2, 8), (3, 7)], 3), Some((2, 2)));
        assert_eq!(outlier(&[(1, 7), (2, 8), (3, 9)], 3), None);
        assert_eq!(outlier(&[(1, 7), (2, 8)], 3), None, "the third may match either");
        assert_eq!(outlier(&[(1, 7), (2, 8)], 2), None);
        assert_eq!(outlier(&[(1, 7), (2, 8), (3, 7), (4, 7)], 5), Some((2, 3)));
        assert_eq!(outlier(&[(1, 7), (2, 8), (3, 7), (4, 7), (5, 9)], 5), None);
    }
}
