//! Reads at one timestamp.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use cribwork_proto::kvrpcpb;
use cribwork_types::{KeyRange, Timestamp, key, mutant};

use parking_lot::Mutex;

use super::one_shot::time_of;
use super::paged_scan::PagedScan;
use super::read_locks::{Pass, ReadLocks};
use super::read_set::{ReadSet, point};
use super::resolve::key_failure;
use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::pages::{BatchKey, KvPair, PageSource, Pages, halved};
use crate::routing::request::Effect;
use crate::routing::send::{TxnKey, txn_route_key};
use crate::routing::status_cache::{TxnId, TxnStatus};
use crate::validate::{checked_count, checked_key, checked_limit};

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
    from: ReadFrom,
    locks: ReadLocks,
    /// For the snapshot of a transaction: covers the keys whose values it has read, and that expire.
    pub(super) expiring: Option<Arc<Mutex<ReadSet>>>,
}

/// The keys that a batch get has yet to read with one kind of pass, and the holders of their locks.
#[derive(Default)]
struct Unread {
    keys: Vec<BatchKey<TxnKey>>,
    holders: Vec<u64>,
}

/// What a batch get returns for each key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Values,
    /// Also the commit timestamps. The stores send at most so many bytes for each key on average, unless that is 0.
    Versions {
        bytes_per_key: u32,
    },
}

/// The result of a batch get.
#[derive(Default)]
pub(crate) struct Found {
    /// In key order.
    pub(crate) rows: Vec<kvrpcpb::KvPair>,
    /// The keys that the stores have left out, to keep within the budget.
    pub(crate) skipped: BTreeSet<Bytes>,
}

impl Snapshot {
    pub(crate) fn new(core: Arc<Core>, ts: Timestamp) -> Self {
        Self { core, from: ReadFrom::Leader, locks: ReadLocks::new(ts), expiring: None }
    }

    /// A snapshot that notes which of the values that it reads expire.
    pub(super) fn of_transaction(core: Arc<Core>, ts: Timestamp) -> Self {
        Self { expiring: Some(Arc::default()), ..Self::new(core, ts) }
    }

    pub(super) fn note_expiring(&self, key: &Bytes) {
        if let Some(expiring) = &self.expiring {
            expiring.lock().add(point(key.clone()));
        }
    }

    /// Returns the same snapshot, read from the replicas that `from` selects.
    pub fn read_from(self, from: ReadFrom) -> Self {
        Self { from, ..self }
    }

    /// Returns the snapshot's timestamp.
    pub fn ts(&self) -> Timestamp {
        self.locks.ts
    }

    fn context(&self, pass: Pass, holders: &[u64]) -> Option<kvrpcpb::Context> {
        if self.from != ReadFrom::Leader {
            self.core.refresh_locality();
        }
        let mut context = kvrpcpb::Context {
            replica_read: self.from == ReadFrom::Any,
            stale_read: self.from == ReadFrom::Settled,
            ..Default::default()
        };
        pass.list(holders, &mut context);
        Some(context)
    }

    /// Returns the value of a key; `None` if it is absent.
    ///
    /// # Errors
    /// [`ClientError`]; [`ClientError::Locked`] if the key stays locked until the call times out.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, ClientError> {
        Ok(self.get_with_deadline(key).await?.map(|(value, _)| value))
    }

    /// As [`Self::get`], with the time at which the value expires.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn get_with_deadline(
        &self,
        key: impl Into<Bytes>,
    ) -> Result<Option<(Bytes, Option<SystemTime>)>, ClientError> {
        let key = checked_key(key)?;
        let route_key = txn_route_key(&key);
        let mut call = self.core.call("get", Effect::Read);
        let (mut pass, mut holder) = (Pass::None, 0);
        loop {
            let request = kvrpcpb::GetRequest {
                context: self.context(pass, &[holder]),
                key: key.clone(),
                version: self.ts().get(),
                need_commit_ts: false,
            };
            let response = self.core.send_key(&mut call, &route_key, &request).await?;
            let Some(error) = response.error else {
                let deadline = time_of(response.deadline_ms).inspect(|_| self.note_expiring(&key));
                return Ok((!response.not_found).then_some((response.value, deadline)));
            };
            let locks = [key_failure(*error)?];
            let passes = self.locks.wait(&self.core, &mut call, &locks, pass != Pass::None).await?;
            (pass, holder) = (passes[0], locks[0].lock_version);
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
        let keys = keys
            .into_iter()
            .map(|key| Ok(BatchKey::new(TxnKey(checked_key(key)?))))
            .collect::<Result<Vec<_>, ClientError>>()?;
        checked_count(keys.len())?;
        let mut call = self.core.call("batch get", Effect::Read);
        let rows = self.read_keys(&mut call, keys, Vec::new(), Wanted::Values).await?.rows;
        Ok(rows.into_iter().map(|row| (row.key, row.value)).collect())
    }

    /// As [`Self::batch_get`], with commit timestamps, and within a budget unless `bytes_per_key` is 0. It fails if the
    /// response of one range is too large.
    pub(crate) async fn versions(
        &self,
        call: &mut Call,
        keys: &[Bytes],
        bytes_per_key: u32,
    ) -> Result<Found, ClientError> {
        let keys = keys.iter().map(|key| BatchKey::new(TxnKey(key.clone()))).collect();
        self.read_keys(call, keys, Vec::new(), Wanted::Versions { bytes_per_key }).await
    }

    /// Reads `keys`, and the keys of `locks`.
    async fn read_keys(
        &self,
        call: &mut Call,
        keys: Vec<BatchKey<TxnKey>>,
        mut locks: Vec<kvrpcpb::LockInfo>,
        wanted: Wanted,
    ) -> Result<Found, ClientError> {
        let with_versions = wanted != Wanted::Values;
        let mut unread = BTreeMap::from([(Pass::None, Unread { keys, holders: Vec::new() })]);
        let mut found = Found::default();
        let mut had_passes = false;
        // A store cannot tell the commit timestamp of a value that it takes from a lock.
        let mut versions = BTreeMap::new();
        loop {
            if !locks.is_empty() {
                let passes = self.locks.wait(&self.core, call, &locks, had_passes).await?;
                for (lock, mut pass) in locks.drain(..).zip(passes) {
                    if with_versions && pass == Pass::Read {
                        match self.core.statuses.get(&TxnId::of(&lock)) {
                            Some(TxnStatus::Committed(ts)) => {
                                _ = versions.insert(lock.key.clone(), ts)
                            }
                            _ => pass = Pass::None,
                        }
                    }
                    let Unread { keys, holders } = unread.entry(pass).or_default();
                    keys.push(BatchKey::new(TxnKey(lock.key)));
                    holders.push(lock.lock_version);
                }
            }
            if mutant!("pass-for-all-keys")
                && let Some(plain) = unread.remove(&Pass::None)
            {
                unread.entry(Pass::Ignore).or_default().keys.extend(plain.keys);
            }
            had_passes = false;
            for (pass, unread) in &mut unread {
                let met = self.read_once(call, *pass, wanted, unread, &mut found).await?;
                had_passes |= *pass != Pass::None && !met.is_empty();
                locks.extend(met);
            }
            unread.retain(|_, unread| !unread.keys.is_empty());
            if unread.is_empty() && locks.is_empty() {
                for row in found.rows.iter_mut().filter(|row| with_versions && row.commit_ts == 0) {
                    row.commit_ts = versions.get(&row.key).copied().unwrap_or_default();
                }
                let expiring = found.rows.iter().filter(|row| row.deadline_ms != 0);
                expiring.for_each(|row| self.note_expiring(&row.key));
                found.rows.sort_unstable_by(|one, other| one.key.cmp(&other.key));
                return Ok(found);
            }
        }
    }

    /// Sends one request for each key of `unread`. Removes the keys that were read, and those whose locks it returns.
    async fn read_once(
        &self,
        call: &mut Call,
        pass: Pass,
        wanted: Wanted,
        Unread { keys, holders }: &mut Unread,
        found: &mut Found,
    ) -> Result<Vec<kvrpcpb::LockInfo>, ClientError> {
        let with_versions = wanted != Wanted::Values;
        let bytes_per_key = match wanted {
            Wanted::Values => 0,
            Wanted::Versions { bytes_per_key } => bytes_per_key,
        };
        holders.sort_unstable();
        holders.dedup();
        let responses = self
            .core
            .send_grouped(call, std::mem::take(keys), |group| kvrpcpb::BatchGetRequest {
                context: self.context(pass, holders),
                keys: group.iter().map(|item| item.key.0.clone()).collect(),
                version: self.ts().get(),
                need_commit_ts: with_versions && pass != Pass::Read,
                bytes_per_key,
                ..Default::default()
            })
            .await?;
        let mut locks = Vec::new();
        for (mut group, response) in responses {
            match response.error.map(|error| key_failure(*error)) {
                // The rows that were not locked cannot change at this timestamp.
                None => {
                    found.rows.extend(take_rows(response.pairs, &mut locks)?);
                    let skipped = group.into_iter().rev().take(response.unread as usize);
                    found.skipped.extend(skipped.map(|item| item.key.0));
                }
                Some(Ok(lock)) => {
                    group.retain(|item| item.key.0 != lock.key);
                    keys.extend(group);
                    locks.push(lock);
                }
                Some(Err(error)) if with_versions => return Err(error),
                Some(Err(error)) => keys.extend(halved(group, error)?),
            }
        }
        Ok(locks)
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
    pub(crate) async fn page(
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
            let Some(response) = pages.request(&self.core, call, &route, asked, request).await?
            else {
                continue;
            };
            match response.error.map(|error| key_failure(*error)) {
                None => {}
                Some(Ok(lock)) => {
                    self.locks.wait(&self.core, call, &[lock], true).await?;
                    continue;
                }
                Some(Err(error)) => {
                    pages.halve(asked, error)?;
                    continue;
                }
            }
            let mut locks = Vec::new();
            let found = take_rows(response.pairs, &mut locks)?;
            pages.deadlines.clear();
            self.note_deadlines(pages, &found);
            let mut found: Vec<KvPair> =
                found.into_iter().map(|row| (row.key, row.value)).collect();
            if locks.is_empty() {
                pages.advance(asked, &found, &range);
            } else {
                Box::pin(self.complete_page(call, pages, (asked, &range), &mut found, locks))
                    .await?;
            }
            call.progressed();
            return Ok(found);
        }
        Ok(Vec::new())
    }

    fn note_deadlines(&self, pages: &mut Pages, rows: &[kvrpcpb::KvPair]) {
        for row in rows.iter().filter(|row| row.deadline_ms != 0) {
            self.note_expiring(&row.key);
            pages.deadlines.insert(row.key.clone(), row.deadline_ms);
        }
    }

    /// Adds the values of the locked keys to the rows of a page, and advances past both.
    async fn complete_page(
        &self,
        call: &mut Call,
        pages: &mut Pages,
        (asked, range): (u32, &KeyRange),
        found: &mut Vec<KvPair>,
        locks: Vec<kvrpcpb::LockInfo>,
    ) -> Result<(), ClientError> {
        let mut scanned = found.clone();
        scanned.extend(locks.iter().map(|lock| (lock.key.clone(), Bytes::new())));
        let rows = self.read_keys(call, Vec::new(), locks, Wanted::Values).await?.rows;
        self.note_deadlines(pages, &rows);
        for kvrpcpb::KvPair { key, value, .. } in rows {
            found.push((key, if pages.keys_only { Bytes::new() } else { value }));
        }
        for rows in [&mut scanned, found] {
            rows.sort_unstable();
            if pages.is_reverse() {
                rows.reverse();
            }
        }
        pages.advance(asked, &scanned, range);
        Ok(())
    }

    fn scan_request(&self, span: KeyRange, limit: u32, pages: &Pages) -> kvrpcpb::ScanRequest {
        let reverse = pages.is_reverse();
        let (start_key, end_key) =
            if reverse { (span.end, span.start) } else { (span.start, span.end) };
        kvrpcpb::ScanRequest {
            context: self.context(Pass::None, &[]),
            start_key,
            end_key,
            limit,
            reverse,
            key_only: pages.keys_only,
            version: self.ts().get(),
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

/// Returns the rows of a response, and adds the locks of its other keys to `locks`.
fn take_rows(
    mut pairs: Vec<kvrpcpb::KvPair>,
    locks: &mut Vec<kvrpcpb::LockInfo>,
) -> Result<Vec<kvrpcpb::KvPair>, ClientError> {
    for error in pairs.extract_if(.., |pair| pair.error.is_some()).filter_map(|pair| pair.error) {
        locks.push(key_failure(*error)?);
    }
    Ok(pairs)
}

/// The transactional keys of a range, unencoded.
fn user_span(span: &KeyRange) -> KeyRange {
    KeyRange { start: key::user_bound(&span.start), end: key::user_bound(&span.end) }
}
