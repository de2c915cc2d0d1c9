//! Reads at one timestamp.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::kvrpcpb;
use cribwork_types::{KeyRange, Timestamp, key};
use parking_lot::Mutex;

use super::paged_scan::PagedScan;
use super::resolve::{Waiter, key_failure};
use crate::ClientError;
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::pages::{BatchKey, KvPair, PageSource, Pages, halved};
use crate::routing::request::Effect;
use crate::routing::send::{TxnKey, txn_route_key};
use crate::validate::{checked_count, checked_key, checked_limit};

/// How many times a reader retries before it pushes the lock holder's commit timestamp. These retries take about as
/// long as a commit.
const RETRIES_BEFORE_PUSH: usize = 3;
/// How many times a reader retries without checking the status of a young transaction. The check costs a timestamp and
/// one or two requests, and most transactions finish sooner.
const RETRIES_BEFORE_STATUS_CHECK: usize = 2;
/// A transaction is young if it started less than this many milliseconds before the snapshot.
const YOUNG_MS: u64 = 100;
/// Most transactions that a snapshot lists in `committed_locks`, and in `resolved_locks`, instead of resolving their
/// locks.
const LISTED_MAX: usize = 256;

/// Which replicas serve a snapshot's reads. The results are the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// The leader of each range.
    #[default]
    Leader,
    /// Follower read: any replica. A follower first gets a ReadIndex from the leader, batched across readers. This
    /// offloads the leader and costs one more round trip.
    Any,
    /// Stale read: any replica, without contacting the leader if the snapshot is older than the replica's closed
    /// timestamp, which usually lags by a fraction of a second. Such snapshots stay readable while a range has no
    /// leader.
    Settled,
}

/// A read-only view of everything committed at or before one timestamp. Cheap to clone.
#[derive(Clone)]
pub struct Snapshot {
    core: Arc<Core>,
    ts: Timestamp,
    from: ReadFrom,
    /// Transactions that can no longer commit at or below `ts`. Reads ignore their locks.
    bypassed: Arc<Mutex<Vec<u64>>>,
    /// Transactions committed at or below `ts`. Reads take the values from their locks.
    committed: Arc<Mutex<Vec<u64>>>,
}

impl Snapshot {
    pub(crate) fn new(core: Arc<Core>, ts: Timestamp) -> Self {
        Self {
            core,
            ts,
            from: ReadFrom::Leader,
            bypassed: Arc::default(),
            committed: Arc::default(),
        }
    }

    /// Returns the same snapshot, read from the replicas that `from` selects.
    pub fn read_from(self, from: ReadFrom) -> Self {
        Self { from, ..self }
    }

    /// Returns the snapshot's timestamp.
    pub fn ts(&self) -> Timestamp {
        self.ts
    }

    fn context(&self) -> Option<kvrpcpb::Context> {
        if self.from != ReadFrom::Leader {
            self.core.refresh_locality();
        }
        let resolved_locks = self.bypassed.lock().clone();
        Some(kvrpcpb::Context {
            resolved_locks,
            committed_locks: self.committed.lock().clone(),
            replica_read: self.from == ReadFrom::Any,
            stale_read: self.from == ReadFrom::Settled,
            ..Default::default()
        })
    }

    /// If the client has cached `holder`'s commit timestamp, usually because it has just committed it, lists `holder`
    /// in later requests, as TiKV's Go client does. Resolving its locks would duplicate a commit that is in flight.
    /// Returns false if nothing was added.
    fn bypass_known_commit(&self, holder: u64) -> bool {
        let mut listed = match self.core.statuses.commit_ts(holder) {
            None | Some(0) => return false,
            Some(commit_ts) if commit_ts <= self.ts.get() => self.committed.lock(),
            Some(_) => self.bypassed.lock(),
        };
        let is_new = listed.len() < LISTED_MAX && !listed.contains(&holder);
        if is_new {
            listed.push(holder);
        }
        is_new
    }

    async fn wait(
        &self,
        call: &mut Call,
        locks: Vec<kvrpcpb::LockInfo>,
    ) -> Result<(), ClientError> {
        let age_ms = |lock: &kvrpcpb::LockInfo| {
            self.ts.physical_ms().saturating_sub(Timestamp(lock.lock_version).physical_ms())
        };
        let is_young = |lock: &kvrpcpb::LockInfo| age_ms(lock) < YOUNG_MS.min(lock.lock_ttl);
        let mut is_new = false;
        for lock in locks.iter().filter(|lock| is_young(lock)) {
            is_new |= self.bypass_known_commit(lock.lock_version);
        }
        if is_new {
            return Ok(());
        }
        let is_known =
            |lock: &kvrpcpb::LockInfo| self.core.statuses.commit_ts(lock.lock_version).is_some();
        if call.turn < RETRIES_BEFORE_STATUS_CHECK
            && locks.iter().all(|lock| is_young(lock) && !is_known(lock))
        {
            let reason =
                RetryReason::new(RetryDelay::Lock, "locked by a recently started transaction");
            // If there is no time left to back off, the code below reports the lock.
            if call.pause(&*self.core.runtime, vec![reason]).await.is_ok() {
                return Ok(());
            }
        }
        let pushes = call.turn >= RETRIES_BEFORE_PUSH;
        let waiter = Waiter::Reader { ts: self.ts, bypassed: &self.bypassed, pushes };
        Box::pin(self.core.wait_for_locks(call, locks, waiter)).await?;
        // Send the retry to the leader: followers may not have applied the lock resolution yet.
        call.turn = call.turn.max(1);
        Ok(())
    }

    /// Returns the value of a key; `None` if it is absent.
    ///
    /// # Errors
    /// [`ClientError`]; [`ClientError::Locked`] if the key stays locked until the call times out.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, ClientError> {
        let key = checked_key(key)?;
        let route_key = txn_route_key(&key);
        let mut call = self.core.call("get", Effect::Read);
        loop {
            let request = kvrpcpb::GetRequest {
                context: self.context(),
                key: key.clone(),
                version: self.ts.get(),
                need_commit_ts: false,
            };
            let response = self.core.send_key(&mut call, &route_key, &request).await?;
            match response.error {
                None => return Ok((!response.not_found).then_some(response.value)),
                Some(error) => self.wait(&mut call, vec![key_failure(*error)?]).await?,
            }
        }
    }

    /// Returns the given keys that exist, with their values, in key order.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<KvPair>, ClientError> {
        let mut keys = keys
            .into_iter()
            .map(|key| Ok(BatchKey::new(TxnKey(checked_key(key)?))))
            .collect::<Result<Vec<_>, ClientError>>()?;
        checked_count(keys.len())?;
        let mut call = self.core.call("batch get", Effect::Read);
        let mut rows = Vec::new();
        loop {
            let pending = std::mem::take(&mut keys);
            let responses = self
                .core
                .send_grouped(&mut call, pending, |group| kvrpcpb::BatchGetRequest {
                    context: self.context(),
                    keys: group.iter().map(|item| item.key.0.clone()).collect(),
                    version: self.ts.get(),
                    need_commit_ts: false,
                })
                .await?;
            let mut locks = Vec::new();
            for (mut group, mut response) in responses {
                if response.error.is_none() && names_locks_only(&response.pairs) {
                    // Keep the rows that were not locked: they cannot change at this timestamp.
                    let read = response.pairs.extract_if(.., |pair| pair.error.is_none());
                    rows.extend(read.map(|pair| (pair.key, pair.value)));
                    let locked: HashSet<_> = response.pairs.iter().filter_map(locked_key).collect();
                    group.retain(|item| locked.contains(&item.key.0));
                }
                match take_rows(response.error, response.pairs) {
                    Ok(Ok(found)) => rows.extend(found),
                    Ok(Err(blocking)) => {
                        locks.extend(blocking);
                        keys.extend(group);
                    }
                    Err(error) => keys.extend(halved(group, error)?),
                }
            }
            if keys.is_empty() {
                rows.sort_unstable();
                return Ok(rows);
            }
            if !locks.is_empty() {
                self.wait(&mut call, locks).await?;
            }
        }
    }

    /// Returns the first `limit` keys of `span` with their values, in key order.
    ///
    /// # Errors
    /// As [`Self::get`]; [`ClientError::Invalid`] for a limit over [`cribwork_types::limits::SCAN_LIMIT_MAX`].
    pub async fn scan(&self, span: KeyRange, limit: u32) -> Result<Vec<KvPair>, ClientError> {
        checked_limit(limit)?;
        self.scan_any(span, limit, false).await
    }

    /// Returns the last `limit` keys of `span` with their values, in descending order.
    ///
    /// # Errors
    /// As [`Self::scan`].
    pub async fn reverse_scan(
        &self,
        span: KeyRange,
        limit: u32,
    ) -> Result<Vec<KvPair>, ClientError> {
        checked_limit(limit)?;
        self.scan_any(span, limit, true).await
    }

    /// Scans all of `span` in key order, one page at a time. Use it for results that do not fit in memory.
    pub fn scan_pages(&self, span: KeyRange) -> PagedScan {
        PagedScan::new(self.clone(), Pages::new(span, false))
    }

    /// As [`Self::scan_pages`], in descending order.
    pub fn reverse_scan_pages(&self, span: KeyRange) -> PagedScan {
        PagedScan::new(self.clone(), Pages::new(span, true))
    }

    /// Scans in either direction, without checking `limit`.
    pub(super) async fn scan_any(
        &self,
        span: KeyRange,
        limit: u32,
        reverse: bool,
    ) -> Result<Vec<KvPair>, ClientError> {
        Pages::new(span, reverse).collect(self, self.start_call(), limit).await
    }

    /// Reads the next page of at most `limit` rows within `part`. A page may be empty before the end of the scan,
    /// because a range may have no rows.
    pub(super) async fn page(
        &self,
        call: &mut Call,
        pages: &mut Pages,
        limit: u32,
        part: &KeyRange,
    ) -> Result<Vec<KvPair>, ClientError> {
        while let Some(rest) = pages.rest() {
            let mut route = pages.route(&self.core, call, txn_route_key).await?;
            // A reverse scan skips the raw-only ranges below a bound.
            while key::is_raw_bound(&route.descriptor.span.start) {
                let gap = key::gap_start(&route.descriptor.span.start);
                route = Box::pin(self.core.route_below(call, &gap)).await?;
            }
            let range = user_span(&route.descriptor.span).intersection(part);
            let asked = pages.rows(limit);
            let request = self.scan_request(rest.intersection(&range), asked, pages);
            let response = match self.core.attempt(call, &route, request).await? {
                Ok(response) => response,
                Err(reason) => {
                    call.pause(&*self.core.runtime, vec![reason]).await?;
                    continue;
                }
            };
            match take_rows(response.error, response.pairs) {
                Ok(Ok(found)) => {
                    call.progressed();
                    pages.advance(asked, &found, &range);
                    return Ok(found);
                }
                Ok(Err(locks)) => self.wait(call, locks).await?,
                Err(error) => pages.halve(asked, error)?,
            }
        }
        Ok(Vec::new())
    }

    fn scan_request(&self, span: KeyRange, limit: u32, pages: &Pages) -> kvrpcpb::ScanRequest {
        let reverse = pages.is_reverse();
        let (start_key, end_key) =
            if reverse { (span.end, span.start) } else { (span.start, span.end) };
        kvrpcpb::ScanRequest {
            context: self.context(),
            start_key,
            end_key,
            limit,
            reverse,
            key_only: pages.keys_only,
            version: self.ts.get(),
            ..Default::default()
        }
    }
}

impl PageSource for Snapshot {
    type Row = KvPair;

    fn start_call(&self) -> Call {
        self.core.call("scan", Effect::Read)
    }

    async fn read_page(
        &self,
        call: &mut Call,
        pages: &mut Pages,
        limit: u32,
    ) -> Result<Vec<KvPair>, ClientError> {
        self.page(call, pages, limit, &KeyRange::all()).await
    }
}

fn locked_key(pair: &kvrpcpb::KvPair) -> Option<&Bytes> {
    Some(&pair.error.as_ref()?.locked.as_ref()?.key)
}

/// True if `pairs` contains errors and all of them are locks.
fn names_locks_only(pairs: &[kvrpcpb::KvPair]) -> bool {
    let mut errors = pairs.iter().filter(|pair| pair.error.is_some()).peekable();
    errors.peek().is_some() && errors.all(|pair| locked_key(pair).is_some())
}

/// Returns the rows of a response, or the locks that block the read.
fn take_rows(
    error: Option<Box<kvrpcpb::KeyError>>,
    pairs: Vec<kvrpcpb::KvPair>,
) -> Result<Result<Vec<KvPair>, Vec<kvrpcpb::LockInfo>>, ClientError> {
    let (mut rows, mut locks) = (Vec::with_capacity(pairs.len()), Vec::new());
    for pair in pairs {
        match pair.error {
            None => rows.push((pair.key, pair.value)),
            Some(error) => locks.push(key_failure(*error)?),
        }
    }
    if let Some(error) = error {
        locks.push(key_failure(*error)?);
    }
    Ok(if locks.is_empty() { Ok(rows) } else { Err(locks) })
}

/// The transactional keys of a range, unencoded.
fn user_span(span: &KeyRange) -> KeyRange {
    KeyRange { start: key::user_bound(&span.start), end: key::user_bound(&span.end) }
}
