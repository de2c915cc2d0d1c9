//! `Changes/Resolve`: how far the ranges that this store leads are resolved.
//!
//! ```text
//!  raise max_ts to `to`, wait for in-memory locks --> prove leadership of each range --> journal view
//!      --> ranges unchanged? history still there? --> locks give `resolved` --> changes from the journal
//! ```
//!
//! After the second step, the store has the record or the lock of every commit at or below `to`, and later leaders
//! commit above it. That stays true for any later view, as with a closed timestamp, unless the data is removed. So the
//! leases need no second check, and one view serves all ranges.

use std::sync::Arc;
use std::time::Duration;

use cribwork_kv::maintenance::{UncachedView, View};
use cribwork_multiraft::{JournalView, Replica, StoredRow};
use cribwork_mvcc::{Change, KeySpan, Lock, MvccError, ReadView, WriteKind, WriteRef};
use cribwork_proto::cribwork::feed as wire;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::FeedError;
use cribwork_types::keyspace::{FENCED_VERSION, may_overlap};
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::{
    FeatureLevel, KeyRange, RangeDescriptor, RangeId, RuntimeExt, SpanSet, SplitMix64, Timestamp,
    key, mutant,
};
use futures::StreamExt;

use super::lock_scan::scan_locks;
use super::old_locks::is_pushable;
use super::{ChangeSource, check_history, span_set, wire_change, wire_spans};
use crate::parts::{CHANGE_OVERHEAD, bytes_limit};

/// How long one call tries to confirm the leadership of ranges without a lease.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(200);
/// How many it tries at a time. This limits the quiesced ranges that a feed wakes at once.
const CONFIRMS_MAX: usize = 32;
/// A response ends at the next timestamp after this many bytes of changes.
const LISTED_BYTES: usize = 1 << 20;
/// After this many, it ends even within a timestamp, whose changes then need a scan.
const LISTED_BYTES_MAX: usize = 8 << 20;

/// With at most this many locks, a store is quiet. No other write is then likely to take a deferred commit along.
const QUIET_LOCKS_MAX: usize = 4;

/// A replica whose leadership is proven, and its range at that time.
type Leader = (Arc<Replica>, Arc<RangeDescriptor>);

/// The requested keys of the local leaders, by what is known about their changes.
#[derive(Default)]
struct Coverage {
    all: Vec<KeyRange>,
    /// The journal has their changes.
    listed: Vec<KeyRange>,
    /// Their changes need a scan.
    unlisted: Vec<KeyRange>,
    ranges: u64,
    fences: u64,
    destroyed_at: Timestamp,
}

/// Changes whenever a keyspace in the range is created or closed; zero if the range can hold none.
fn fence_hash(range: &RangeDescriptor) -> u64 {
    if range.epoch.version < FENCED_VERSION || !may_overlap(&range.span) {
        return 0;
    }
    let hash = |number| SplitMix64::new(number).next_u64();
    hash(hash(range.id.get()) ^ range.epoch.version)
}

impl ChangeSource {
    pub(crate) async fn resolve(
        &self,
        request: wire::ResolveRequest,
    ) -> Result<wire::ResolveResponse, ServerError> {
        let (multi, spans) = (&self.parts.multi, span_set(request.spans));
        let to = Timestamp(request.to);
        let from = if request.status_only { to } else { Timestamp(request.from) };
        self.parts.check_cluster(request.cluster_id)?;
        let generation = self.prepare(&spans, to).await?;
        let leaders = self.leaders(&spans, request.confirm).await;
        hold_up(Quirk::HeldRead, &*self.parts.runtime).await;
        let led: SpanSet = leaders.iter().flat_map(|(_, range)| spans.clip(&range.span)).collect();
        let mut view = multi.journal_view(&led, from, to).await;
        self.parts.metrics.journal_bytes.set(view.bytes as i64);
        if view.generation != generation {
            return Err(FeedError::Unavailable("a replica's data was replaced".to_owned()).into());
        }
        let coverage = self.coverage(&leaders, &spans, from, view.commits.is_some())?;
        let locks = self.locks(&mut view, &led).await?;
        let (resolved, blocker) = self.resolved_ts(&locks, to)?;
        if blocker.is_some() && locks.len() <= QUIET_LOCKS_MAX {
            let locked = locks.iter().filter_map(|(key, _)| multi.replica_for_key(key));
            locked.for_each(|replica| replica.flush_proposals());
        }
        let listed = SpanSet::from_iter(coverage.listed);
        let (changes, listed_to) = self.list(view, &listed, resolved).await?;
        Ok(wire::ResolveResponse {
            covered: match coverage.ranges == leaders.len() as u64 {
                true => wire_spans(&led),
                false => wire_spans(&coverage.all.into_iter().collect()),
            },
            resolved: resolved.get(),
            changes,
            listed: wire_spans(&listed),
            listed_to: listed_to.get(),
            unlisted: wire_spans(&coverage.unlisted.into_iter().collect()),
            blocker,
            destroyed_at: coverage.destroyed_at.get(),
            ranges: coverage.ranges,
            fences: coverage.fences,
        })
    }

    /// Starts the journal, and orders the round with the commits in flight. Returns the journal's generation.
    async fn prepare(&self, spans: &SpanSet, to: Timestamp) -> Result<u64, ServerError> {
        let parts = &self.parts;
        if parts.multi.features() < Some(FeatureLevel::FEED) {
            let why =
                format!("store {} has not learned the cluster's feature level yet", parts.store);
            return Err(FeedError::Unavailable(why).into());
        }
        if to == Timestamp::MAX {
            return Err(ServerError::Invalid(
                "the maximum timestamp is not allowed here".to_owned(),
            ));
        }
        let generation = parts.multi.journal_generation().await;
        if self.arrivals.bound(generation).is_none() {
            self.arrivals.add(generation, parts.client.now().await?);
        }
        let all = KeySpan::of(&KeyRange::all());
        let spans: Vec<KeySpan> = spans.spans().iter().map(|span| all.clip(span)).collect();
        let read_ts = if mutant!("feed-unnoted") { Timestamp::MAX } else { to };
        let prepared = parts.kv.prepare_read(&spans, read_ts).await;
        prepared.map_err(|error| FeedError::Unavailable(error.to_string()))?;
        Ok(parts.multi.journal_generation().await)
    }

    /// The local replicas in `spans` that hold a leader lease. With `confirm`, also those that can prove their
    /// leadership otherwise; that wakes quiesced ranges, and gives their elections priority.
    async fn leaders(&self, spans: &SpanSet, confirm: bool) -> Vec<Leader> {
        let (mut leaders, mut others) = (Vec::new(), Vec::new());
        for replica in self.parts.multi.replicas().iter() {
            if replica.range_id() == RangeId::PLACEMENT
                || !(confirm || replica.leads())
                || !replica.is_initialised()
            {
                continue;
            }
            // Before the lease check, which would not cover keys that a later merge adds.
            let range = replica.descriptor();
            if !spans.overlaps(&range.span) {
                continue;
            }
            if replica.lease_term().is_some() || (mutant!("feed-without-lease") && replica.leads())
            {
                leaders.push((replica.clone(), range));
            } else if confirm {
                others.push(replica.clone());
            }
        }
        if !others.is_empty() {
            let read = |replica: Arc<Replica>| async move {
                let range = replica.read().await.ok()?.descriptor;
                Some((replica, range))
            };
            let reads = futures::stream::iter(others).map(read).buffer_unordered(CONFIRMS_MAX);
            let limit = self.parts.multi.timeout_for(CONFIRM_TIMEOUT, 2);
            let mut reads = reads.take_until(self.parts.runtime.sleep(limit));
            while let Some(leader) = reads.next().await {
                leaders.extend(leader);
            }
        }
        leaders
    }

    /// Classifies the leaders. Call this after the journal view is taken.
    fn coverage(
        &self,
        leaders: &[Leader],
        spans: &SpanSet,
        from: Timestamp,
        has_journal: bool,
    ) -> Result<Coverage, ServerError> {
        let mut coverage = Coverage::default();
        for (replica, range) in leaders {
            let own: SpanSet = spans.clip(&range.span).collect();
            let history = replica.history_of(&own);
            if replica.descriptor().epoch.version != range.epoch.version {
                continue;
            }
            check_history(&history, &own, from)?;
            let destroyed_at = history.destroyed.as_ref().map(|it| it.ts);
            coverage.destroyed_at = coverage.destroyed_at.max(destroyed_at.unwrap_or_default());
            coverage.ranges += 1;
            coverage.fences = coverage.fences.wrapping_add(fence_hash(range));
            coverage.all.extend(spans.clip(&range.span));
            let is_seen = self.arrivals.bound(history.arrival).is_some_and(|bound| bound <= from);
            match (is_seen, history.newest_commit > from) {
                (true, false) => {}
                (true, true) if has_journal => coverage.listed.extend(spans.clip(&range.span)),
                _ => coverage.unlisted.extend(spans.clip(&range.span)),
            }
        }
        Ok(coverage)
    }

    /// The locks in `spans`, from the journal or else from the view's snapshot.
    async fn locks(
        &self,
        view: &mut JournalView,
        spans: &SpanSet,
    ) -> Result<Vec<StoredRow>, ServerError> {
        let scan = match &mut view.locks {
            Ok(locks) => return Ok(std::mem::take(locks)),
            Err(scan) => *scan,
        };
        let (snapshot, spans) = (view.snapshot.clone(), spans.clone());
        let (relevant, all) =
            self.read_disk(move || scan_locks(&UncachedView(&*snapshot), &spans)).await??;
        if let Some(all) = all {
            self.parts.multi.seed_journal_locks(scan, &all).await;
        }
        Ok(relevant)
    }

    /// The highest timestamp up to `to` at or below which none of `locks` can commit, and the lock that sets it.
    fn resolved_ts(
        &self,
        locks: &[StoredRow],
        to: Timestamp,
    ) -> Result<(Timestamp, Option<wire::Blocker>), ServerError> {
        let (mut resolved, mut blocker) = (to, None);
        for (encoded, bytes) in locks {
            let lock = Lock::decode(bytes.clone())?;
            let Some(own) = lock.resolved_ts().filter(|ts| *ts < to) else { continue };
            let ts = own.max(self.old_locks.observe(encoded, &lock, to));
            if ts < resolved {
                (resolved, blocker) = (ts, Some((encoded, lock)));
            }
        }
        let Some((encoded, lock)) = blocker else { return Ok((resolved, None)) };
        let blocker = wire::Blocker {
            range_id: self.parts.multi.replica_for_key(encoded).map_or(0, |it| it.range_id().get()),
            key: key::decode(encoded)?.into(),
            start_ts: lock.start_ts.get(),
            ttl_ms: lock.ttl_ms,
            pushable: is_pushable(&lock),
            primary: lock.primary,
        };
        Ok((resolved, Some(blocker)))
    }

    /// The journal's changes in `listed` up to `resolved`, or as many as fit, and the timestamp up to which they go.
    async fn list(
        &self,
        view: JournalView,
        listed: &SpanSet,
        resolved: Timestamp,
    ) -> Result<(Vec<wire::Change>, Timestamp), ServerError> {
        let (to, mut rows) = (resolved.min(view.complete_to), view.commits.unwrap_or_default());
        rows.retain(|(key, _)| listed.contains(key));
        let has_long_value = |(_, record): &StoredRow| {
            WriteRef::decode(record)
                .is_ok_and(|it| it.kind == WriteKind::Put && it.short_value.is_none())
        };
        let (reads_disk, snapshot) = (rows.iter().any(has_long_value), view.snapshot);
        let read = move || read_changes(&View(&*snapshot), &rows, to);
        Ok(if reads_disk { self.parts.runtime.blocking(read).await? } else { read()? })
    }
}

/// Reads `rows`, which are ordered by timestamp, up to `to` or until the response is full.
fn read_changes(
    view: &dyn ReadView,
    rows: &[StoredRow],
    to: Timestamp,
) -> Result<(Vec<wire::Change>, Timestamp), MvccError> {
    let (mut changes, mut bytes) = (Vec::new(), 0);
    let (mut previous, mut whole) = (Timestamp::ZERO, 0);
    for (stored_key, record) in rows {
        let (_, ts) = key::split_versioned(stored_key)?;
        if ts > to {
            break;
        }
        if ts != previous {
            (previous, whole) = (ts, changes.len());
            if bytes >= bytes_limit(LISTED_BYTES, 3) {
                return Ok((changes, ts.prev()));
            }
        }
        let Some(change) = Change::read(view, stored_key, record)? else { continue };
        bytes += CHANGE_OVERHEAD + change.bytes();
        if bytes > bytes_limit(LISTED_BYTES_MAX, 5) {
            changes.truncate(whole);
            return Ok((changes, ts.prev()));
        }
        changes.push(wire_change((change, cribwork_mvcc::deadline_of(record))));
    }
    Ok((changes, to))
}
