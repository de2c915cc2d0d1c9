//! Reads at one timestamp.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::kvrpcpb;
use cribwork_types::{KeyRange, Timestamp, key};
use parking_lot::Mutex;

use super::resolve::{Waiter, key_failure};
use super::walk::RowsWalk;
use crate::ClientError;
use crate::call::{Call, Pause, Setback};
use crate::core::Core;
use crate::pages::{Pages, Sought, halved};
use crate::raw::{KvPair, checked_count, checked_key, checked_limit};
use crate::request::Effect;
use crate::send::{TxnKey, txn_route_key};

/// How often a reader looks whether a lock is gone before it asks the transaction to commit above it: for about as
/// long as a commit takes.
const PATIENT_LOOKS: usize = 3;
/// After so many of these looks it asks nobody what became of a young transaction. That takes a timestamp and one or two
/// more requests, and most finish by themselves sooner.
const QUIET_LOOKS: usize = 2;
/// A transaction is young if it began no longer before the snapshot, milliseconds.
const YOUNG_MS: u64 = 100;
/// Transactions of either fate that a snapshot names in its requests instead of finishing their locks.
const NAMED_MAX: usize = 256;

/// Which replicas answer the reads of a snapshot. The answers are the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// The leader of each range.
    #[default]
    Leader,
    /// Any replica. One that does not lead asks the leader how far it has to be, and many readers share that question: it
    /// takes work off leaders, and a round trip longer.
    Any,
    /// Any replica, which asks nobody if the snapshot is older than what it has last asked for, mostly a fraction of a
    /// second. Such snapshots can be read while there is no leader, too.
    Settled,
}

/// Everything committed before one timestamp, and nothing after it. Cheap to clone.
#[derive(Clone)]
pub struct Snapshot {
    core: Arc<Core>,
    ts: Timestamp,
    from: ReadFrom,
    /// Transactions that cannot commit below `ts` any more: their locks do not concern this reader.
    bypassed: Arc<Mutex<Vec<u64>>>,
    /// Transactions that are committed at or below `ts`: their locks hold what this reader wants.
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

    /// The same snapshot, read from other replicas.
    pub fn read_from(self, from: ReadFrom) -> Self {
        Self { from, ..self }
    }

    /// The timestamp.
    pub fn ts(&self) -> Timestamp {
        self.ts
    }

    fn context(&self) -> Option<kvrpcpb::Context> {
        let resolved_locks = self.bypassed.lock().clone();
        Some(kvrpcpb::Context {
            resolved_locks,
            committed_locks: self.committed.lock().clone(),
            replica_read: self.from == ReadFrom::Any,
            stale_read: self.from == ReadFrom::Settled,
            ..Default::default()
        })
    }

    /// If the client knows where `holder` is committed, mostly because it has just committed it, requests say from now
    /// on what its locks mean, as those of TiKV's Go client do. Finishing them would repeat a write that is on its way.
    /// False if they say nothing new.
    fn reads_past(&self, holder: u64) -> bool {
        let mut named = match self.core.statuses.commit_ts(holder) {
            None | Some(0) => return false,
            Some(commit_ts) if commit_ts <= self.ts.get() => self.committed.lock(),
            Some(_) => self.bypassed.lock(),
        };
        let is_news = named.len() < NAMED_MAX && !named.contains(&holder);
        if is_news {
            named.push(holder);
        }
        is_news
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
        let mut is_news = false;
        for lock in locks.iter().filter(|lock| is_young(lock)) {
            is_news |= self.reads_past(lock.lock_version);
        }
        if is_news {
            return Ok(());
        }
        let is_known =
            |lock: &kvrpcpb::LockInfo| self.core.statuses.commit_ts(lock.lock_version).is_some();
        if call.turn < QUIET_LOOKS && locks.iter().all(|lock| is_young(lock) && !is_known(lock)) {
            let setback = Setback::new(Pause::Lock, "locked by a transaction that has just begun");
            // Where no time is left for that, the lock is named below.
            if call.pause(&*self.core.runtime, vec![setback]).await.is_ok() {
                return Ok(());
            }
        }
        let pushes = call.turn >= PATIENT_LOOKS;
        let waiter = Waiter::Reader { ts: self.ts, bypassed: &self.bypassed, pushes };
        Box::pin(self.core.wait_for_locks(call, locks, waiter)).await?;
        // Not the first attempt any more, so it goes to the leader: others may not know yet that the locks are gone.
        call.turn = call.turn.max(1);
        Ok(())
    }

    /// The value of a key; `None` if it is absent.
    ///
    /// # Errors
    /// [`ClientError`]; [`ClientError::Locked`] if a lock outlasts the call.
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

    /// The keys of `keys` that exist, with their values, in key order.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<KvPair>, ClientError> {
        let mut keys = keys
            .into_iter()
            .map(|key| Ok(Sought::new(TxnKey(checked_key(key)?))))
            .collect::<Result<Vec<_>, ClientError>>()?;
        checked_count(keys.len())?;
        let mut call = self.core.call("batch get", Effect::Read);
        let mut rows = Vec::new();
        loop {
            let pending = std::mem::take(&mut keys);
            let answers = self
                .core
                .send_grouped(&mut call, pending, |group| kvrpcpb::BatchGetRequest {
                    context: self.context(),
                    keys: group.iter().map(|sought| sought.key.0.clone()).collect(),
                    version: self.ts.get(),
                    need_commit_ts: false,
                })
                .await?;
            let mut locks = Vec::new();
            for (mut group, mut response) in answers {
                if response.error.is_none() && names_locks_only(&response.pairs) {
                    // What is not locked is read: at this timestamp it stays as it is.
                    let read = response.pairs.extract_if(.., |pair| pair.error.is_none());
                    rows.extend(read.map(|pair| (pair.key, pair.value)));
                    let locked: HashSet<_> = response.pairs.iter().filter_map(locked_key).collect();
                    group.retain(|sought| locked.contains(&sought.key.0));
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

    /// The first `limit` keys of `span`, in order, with their values.
    ///
    /// # Errors
    /// As [`Self::get`]; [`ClientError::Invalid`] for a limit over
    /// [`cribwork_types::limits::SCAN_LIMIT_MAX`].
    pub async fn scan(&self, span: KeyRange, limit: u32) -> Result<Vec<KvPair>, ClientError> {
        checked_limit(limit)?;
        self.scan_any(span, limit, false).await
    }

    /// The last `limit` keys of `span`, in descending order, with their values.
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

    /// All keys of `span`, in order, a page at a time: for more than fits into memory.
    pub fn walk(&self, span: KeyRange) -> RowsWalk {
        RowsWalk::new(self.clone(), Pages::new(span, false))
    }

    /// As [`Self::walk`], in descending order.
    pub fn reverse_walk(&self, span: KeyRange) -> RowsWalk {
        RowsWalk::new(self.clone(), Pages::new(span, true))
    }

    /// Either direction, any limit.
    pub(super) async fn scan_any(
        &self,
        span: KeyRange,
        limit: u32,
        reverse: bool,
    ) -> Result<Vec<KvPair>, ClientError> {
        let mut call = self.scan_call();
        let (mut rows, mut pages) = (Vec::new(), Pages::new(span, reverse));
        while rows.len() < limit as usize && pages.rest().is_some() {
            let left = limit - rows.len() as u32;
            rows.extend(self.page(&mut call, &mut pages, left, &KeyRange::all()).await?);
        }
        Ok(rows)
    }

    pub(super) fn scan_call(&self) -> Call {
        self.core.call("scan", Effect::Read)
    }

    /// The next page, of at most `limit` rows, which ends where `part` does. It may be empty before the end: a range may
    /// hold nothing.
    pub(super) async fn page(
        &self,
        call: &mut Call,
        pages: &mut Pages,
        limit: u32,
        part: &KeyRange,
    ) -> Result<Vec<KvPair>, ClientError> {
        while let Some(rest) = pages.rest() {
            let route = pages.route(&self.core, call, txn_route_key).await?;
            let range = plain_span(&route.descriptor.span)?.intersection(part);
            let asked = pages.rows(limit);
            let request = self.scan_request(rest.intersection(&range), asked, pages);
            let response = match self.core.attempt(call, &route, request).await? {
                Ok(response) => response,
                Err(setback) => {
                    call.pause(&*self.core.runtime, vec![setback]).await?;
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

fn locked_key(pair: &kvrpcpb::KvPair) -> Option<&Bytes> {
    Some(&pair.error.as_ref()?.locked.as_ref()?.key)
}

/// True if some of `pairs` are errors, and each of these is a lock.
fn names_locks_only(pairs: &[kvrpcpb::KvPair]) -> bool {
    let mut errors = pairs.iter().filter(|pair| pair.error.is_some()).peekable();
    errors.peek().is_some() && errors.all(|pair| locked_key(pair).is_some())
}

/// The rows of an answer, or the locks that block it.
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

/// The plain keys of a range: bounds decoded.
fn plain_span(span: &KeyRange) -> Result<KeyRange, ClientError> {
    Ok(KeyRange { start: plain_bound(&span.start)?, end: plain_bound(&span.end)? })
}

/// The plain key at a bound; empty stays empty.
pub(super) fn plain_bound(bound: &Bytes) -> Result<Bytes, ClientError> {
    match bound.is_empty() {
        true => Ok(Bytes::new()),
        false => key::decode(bound)
            .map(Bytes::from)
            .map_err(|error| ClientError::Protocol { what: "range bound", why: error.to_string() }),
    }
}
