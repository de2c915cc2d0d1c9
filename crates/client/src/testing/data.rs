//! The data of the in-memory cluster: raw keys, and a minimal Percolator.

mod one_shot;

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use cribwork_proto::cribwork::txn;
use cribwork_proto::kvrpcpb::{self as kv, Op};
use cribwork_types::limits::{ANSWER_TOO_LARGE, RECORD_GONE, REFUSED};
use cribwork_types::{KeyRange, Timestamp, key};

#[derive(Clone, Debug)]
pub(crate) struct Record {
    start: u64,
    /// 0: rolled back.
    commit: u64,
    op: Op,
    value: Bytes,
}

#[derive(Default)]
pub(crate) struct Data {
    pub(crate) raw: BTreeMap<Bytes, Bytes>,
    pub(crate) locks: BTreeMap<Bytes, (kv::LockInfo, Bytes)>,
    /// Prewrites of these keys decline 1PC and async commit.
    pub(crate) declines: Option<KeyRange>,
    /// The next prewrite that carries its reads commits in one round, without a check. Others only lock, as at an older
    /// store.
    pub(crate) has_one_round: bool,
    /// If set, every get below this timestamp finds that its key was destroyed.
    pub(crate) destroyed_at: Option<u64>,
    /// The error for the next pessimistic lock request.
    pub(crate) deadlock: Option<kv::KeyError>,
    /// The wait timeout of the last pessimistic lock request.
    pub(crate) wait_timeout: i64,
    /// The keys of each pessimistic lock request, and whether it was marked as its transaction's first.
    pub(crate) lock_requests: Vec<(Vec<Bytes>, bool)>,
    /// Responses with more bytes of rows are rejected.
    pub(crate) response_bytes_max: Option<usize>,
    /// This many commits find that a reader has pushed them.
    pub(crate) pushes: u32,
    /// The next request with this name gets an "undetermined" response.
    pub(crate) undetermined: Option<&'static str>,
    /// Simulates transactions so old that the store cannot tell whether an earlier prewrite committed them.
    pub(crate) forgets: bool,
    /// Prewrites are refused with this text.
    pub(crate) refusal: Option<&'static str>,
    writes: BTreeMap<Bytes, Vec<Record>>,
    /// The newest snapshot that was read.
    max_ts: u64,
}

fn span(start: &Bytes, end: &Bytes) -> (Bound<Bytes>, Bound<Bytes>) {
    let upper = match end.is_empty() {
        true => Bound::Unbounded,
        false => Bound::Excluded(end.clone()),
    };
    (Bound::Included(start.clone()), upper)
}

fn pair(key: &Bytes, value: &Bytes) -> kv::KvPair {
    kv::KvPair { key: key.clone(), value: value.clone(), ..Default::default() }
}

fn locked(lock: &kv::LockInfo) -> kv::KeyError {
    kv::KeyError { locked: Some(lock.clone()), ..Default::default() }
}

fn conflict(start: u64, key: &Bytes, winner: &Record) -> kv::WriteConflict {
    kv::WriteConflict {
        start_ts: start,
        conflict_ts: winner.start,
        conflict_commit_ts: winner.commit,
        key: key.clone(),
        reason: kv::write_conflict::Reason::Optimistic.into(),
        ..Default::default()
    }
}

impl Data {
    fn take_undetermined(&mut self, name: &'static str) -> Option<kv::KeyError> {
        self.undetermined.take_if(|undetermined| *undetermined == name)?;
        let abort = "undetermined: the node is shutting down".to_owned();
        Some(kv::KeyError { abort, ..Default::default() })
    }

    /// Returns the error if these rows are too large to send.
    fn too_large(&self, pairs: &[kv::KvPair]) -> Option<kv::KeyError> {
        let bytes: usize = pairs.iter().map(|pair| pair.key.len() + pair.value.len()).sum();
        let max = self.response_bytes_max.filter(|max| bytes > *max)?;
        let abort = format!("{REFUSED}{ANSWER_TOO_LARGE}{max} bytes");
        Some(kv::KeyError { abort, ..Default::default() })
    }

    /// The same for responses that can report an error only in a row.
    fn or_refusal(&self, pairs: Vec<kv::KvPair>) -> Vec<kv::KvPair> {
        match self.too_large(&pairs) {
            None => pairs,
            Some(error) => {
                vec![kv::KvPair { error: Some(Box::new(error)), ..Default::default() }]
            }
        }
    }

    pub(super) fn raw_get(&mut self, request: &kv::RawGetRequest) -> kv::RawGetResponse {
        let value = self.raw.get(&request.key);
        kv::RawGetResponse {
            not_found: value.is_none(),
            value: value.cloned().unwrap_or_default(),
            ..Default::default()
        }
    }

    pub(super) fn raw_put(&mut self, request: &kv::RawPutRequest) -> kv::RawPutResponse {
        self.raw.insert(request.key.clone(), request.value.clone());
        Default::default()
    }

    pub(super) fn raw_delete(&mut self, request: &kv::RawDeleteRequest) -> kv::RawDeleteResponse {
        self.raw.remove(&request.key);
        Default::default()
    }

    pub(super) fn raw_batch_get(
        &mut self,
        request: &kv::RawBatchGetRequest,
    ) -> kv::RawBatchGetResponse {
        let found = request.keys.iter().filter_map(|key| self.raw.get_key_value(key));
        let pairs = found.map(|(key, value)| pair(key, value)).collect();
        kv::RawBatchGetResponse { pairs: self.or_refusal(pairs), ..Default::default() }
    }

    pub(super) fn raw_batch_put(
        &mut self,
        request: &kv::RawBatchPutRequest,
    ) -> kv::RawBatchPutResponse {
        let pairs = request.pairs.iter().map(|pair| (pair.key.clone(), pair.value.clone()));
        self.raw.extend(pairs);
        Default::default()
    }

    pub(super) fn raw_batch_delete(
        &mut self,
        request: &kv::RawBatchDeleteRequest,
    ) -> kv::RawBatchDeleteResponse {
        self.raw.retain(|key, _| !request.keys.contains(key));
        Default::default()
    }

    pub(super) fn raw_delete_range(
        &mut self,
        request: &kv::RawDeleteRangeRequest,
    ) -> kv::RawDeleteRangeResponse {
        let gone: Vec<_> = self
            .raw
            .range(span(&request.start_key, &request.end_key))
            .map(|(key, _)| key.clone())
            .collect();
        self.raw.retain(|key, _| !gone.contains(key));
        Default::default()
    }

    pub(super) fn raw_scan(&mut self, request: &kv::RawScanRequest) -> kv::RawScanResponse {
        let limit = request.limit as usize;
        let kvs = match request.reverse {
            false => self
                .raw
                .range(span(&request.start_key, &request.end_key))
                .take(limit)
                .map(|(key, value)| pair(key, value))
                .collect(),
            true => self
                .raw
                .range(span(&request.end_key, &request.start_key))
                .rev()
                .take(limit)
                .map(|(key, value)| pair(key, value))
                .collect(),
        };
        kv::RawScanResponse { kvs: self.or_refusal(kvs), ..Default::default() }
    }

    /// No key expires.
    pub(super) fn raw_ttl(
        &mut self,
        request: &kv::RawGetKeyTtlRequest,
    ) -> kv::RawGetKeyTtlResponse {
        let not_found = !self.raw.contains_key(&request.key);
        kv::RawGetKeyTtlResponse { not_found, ..Default::default() }
    }

    pub(super) fn compare_and_swap(&mut self, request: &kv::RawCasRequest) -> kv::RawCasResponse {
        let previous = self.raw.get(&request.key).cloned();
        let expected = (!request.previous_not_exist).then(|| request.previous_value.clone());
        let succeed = previous == expected;
        if succeed {
            self.raw.insert(request.key.clone(), request.value.clone());
        }
        kv::RawCasResponse {
            succeed,
            previous_not_exist: previous.is_none(),
            previous_value: previous.unwrap_or_default(),
            ..Default::default()
        }
    }

    pub(super) fn checksum(&mut self, request: &kv::RawChecksumRequest) -> kv::RawChecksumResponse {
        let range = &request.ranges[0];
        let mut response = kv::RawChecksumResponse::default();
        for (key, value) in self.raw.range(span(&range.start_key, &range.end_key)) {
            response.checksum ^= u64::from(key[0]);
            response.total_kvs += 1;
            response.total_bytes += (key.len() + value.len()) as u64;
        }
        response
    }

    fn blocking(&self, key: &Bytes, version: u64, context: &kv::Context) -> Option<kv::KeyError> {
        let (lock, _) = self.locks.get(key)?;
        let blocks = matches!(lock.lock_type(), Op::Put | Op::Del)
            && lock.lock_version <= version
            && lock.min_commit_ts <= version
            && !context.resolved_locks.contains(&lock.lock_version)
            && !context.committed_locks.contains(&lock.lock_version);
        blocks.then(|| locked(lock))
    }

    /// Returns the value that a reader sees if no lock blocks it.
    fn read_past(&self, key: &Bytes, version: u64, context: &kv::Context) -> Option<Bytes> {
        let lock = self
            .locks
            .get(key)
            .filter(|(it, _)| context.committed_locks.contains(&it.lock_version));
        match lock.map(|(lock, value)| (lock.lock_type(), value)) {
            Some((Op::Put, value)) => Some(value.clone()),
            Some((Op::Del, _)) => None,
            _ => self.read(key, version),
        }
    }

    fn read(&self, key: &Bytes, version: u64) -> Option<Bytes> {
        let visible = |record: &&Record| {
            record.commit > 0 && record.commit <= version && matches!(record.op, Op::Put | Op::Del)
        };
        let newest =
            self.writes.get(key)?.iter().filter(visible).max_by_key(|record| record.commit)?;
        (newest.op == Op::Put).then(|| newest.value.clone())
    }

    pub(super) fn get(&mut self, request: &kv::GetRequest) -> kv::GetResponse {
        self.max_ts = self.max_ts.max(request.version);
        let context = request.context.as_ref().unwrap();
        let destroyed = self.destroyed_at.filter(|ts| request.version < *ts).map(|ts| {
            let abort = format!("{}{ts}", cribwork_types::limits::KEYS_DESTROYED);
            kv::KeyError { abort, ..Default::default() }
        });
        if let Some(error) =
            destroyed.or_else(|| self.blocking(&request.key, request.version, context))
        {
            return kv::GetResponse { error: Some(Box::new(error)), ..Default::default() };
        }
        let value = self.read_past(&request.key, request.version, context);
        kv::GetResponse {
            not_found: value.is_none(),
            value: value.unwrap_or_default(),
            ..Default::default()
        }
    }

    fn pairs<'a>(
        &self,
        keys: impl Iterator<Item = &'a Bytes>,
        version: u64,
        context: &kv::Context,
    ) -> Vec<kv::KvPair> {
        keys.filter_map(|key| match self.blocking(key, version, context) {
            Some(error) => Some(kv::KvPair {
                error: Some(Box::new(error)),
                key: key.clone(),
                ..Default::default()
            }),
            None => self.read_past(key, version, context).map(|value| pair(key, &value)),
        })
        .collect()
    }

    pub(super) fn batch_get(&mut self, request: &kv::BatchGetRequest) -> kv::BatchGetResponse {
        self.max_ts = self.max_ts.max(request.version);
        let context = request.context.as_ref().unwrap();
        let pairs = self.pairs(request.keys.iter(), request.version, context);
        match self.too_large(&pairs) {
            None => kv::BatchGetResponse { pairs, ..Default::default() },
            error => kv::BatchGetResponse { error: error.map(Box::new), ..Default::default() },
        }
    }

    pub(super) fn scan(&mut self, request: &kv::ScanRequest) -> kv::ScanResponse {
        self.max_ts = self.max_ts.max(request.version);
        let context = request.context.as_ref().unwrap();
        let mut keys: std::collections::BTreeSet<&Bytes> = self.locks.keys().collect();
        keys.extend(self.writes.keys());
        let (lower, upper) = match request.reverse {
            false => (&request.start_key, &request.end_key),
            true => (&request.end_key, &request.start_key),
        };
        let inside =
            keys.into_iter().filter(|key| *key >= lower && (upper.is_empty() || *key < upper));
        let mut pairs = self.pairs(inside, request.version, context);
        if request.reverse {
            pairs.reverse();
        }
        pairs.truncate(request.limit as usize);
        if request.key_only {
            pairs.iter_mut().for_each(|pair| pair.value.clear());
        }
        match self.too_large(&pairs) {
            None => kv::ScanResponse { pairs, ..Default::default() },
            error => kv::ScanResponse { error: error.map(Box::new), ..Default::default() },
        }
    }

    fn prewrite_error(
        &self,
        request: &kv::PrewriteRequest,
        key: &Bytes,
        op: Op,
    ) -> Option<kv::KeyError> {
        let start = request.start_version;
        if let Some((lock, _)) = self.locks.get(key) {
            let is_other = |it: &kv::prewrite_request::ForUpdateTsConstraint| {
                request.mutations[it.index as usize].key == *key
                    && it.expected_for_update_ts != lock.lock_for_update_ts
            };
            let held = lock.lock_type() == Op::PessimisticLock;
            return if lock.lock_version != start {
                Some(locked(lock))
            } else if held && request.for_update_ts_constraints.iter().any(is_other) {
                let abort = "PessimisticLockNotFound".to_owned();
                Some(kv::KeyError { abort, ..Default::default() })
            } else {
                None
            };
        }
        let records = self.writes.get(key)?;
        if let Some(own) = records.iter().find(|record| record.start == start) {
            let abort = "rolled back".to_owned();
            return (own.commit == 0).then(|| kv::KeyError { abort, ..Default::default() });
        }
        let newest =
            records.iter().filter(|record| record.commit >= start).max_by_key(|r| r.commit);
        if let Some(newest) = newest {
            let conflict = Some(conflict(start, key, newest));
            return Some(kv::KeyError { conflict, ..Default::default() });
        }
        let must_be_absent = matches!(op, Op::Insert | Op::CheckNotExists);
        let exists = kv::AlreadyExist { key: key.clone() };
        (must_be_absent && self.read(key, u64::MAX).is_some())
            .then(|| kv::KeyError { already_exist: Some(exists), ..Default::default() })
    }

    fn scripted_prewrite_error(&mut self) -> Option<kv::KeyError> {
        let forgotten = self.forgets.then(|| format!("undetermined: {RECORD_GONE}"));
        let abort = forgotten.or_else(|| self.refusal.map(|why| format!("{REFUSED}{why}")));
        let error = abort.map(|abort| kv::KeyError { abort, ..Default::default() });
        self.take_undetermined("Prewrite").or(error)
    }

    pub(crate) fn prewrite(&mut self, request: &kv::PrewriteRequest) -> kv::PrewriteResponse {
        if let Some(error) = self.scripted_prewrite_error() {
            return kv::PrewriteResponse { errors: vec![error], ..Default::default() };
        }
        if let Some(part) = &request.one_shot {
            return self.one_shot(request, part);
        }
        let start = request.start_version;
        let mut keys = request.mutations.iter().map(|mutation| &mutation.key);
        let declines = |span: &KeyRange| keys.any(|key| span.contains(key));
        let commits = request.try_one_pc
            || (request.reads.is_some() && std::mem::take(&mut self.has_one_round));
        let (one_phase, decides) = match self.declines.as_ref().is_some_and(declines) {
            true => (false, false),
            false => (commits, commits || request.use_async_commit),
        };
        let done = |ts: u64| kv::PrewriteResponse {
            min_commit_ts: if decides && !one_phase { ts } else { 0 },
            one_pc_commit_ts: if one_phase { ts } else { 0 },
            ..Default::default()
        };
        let recorded = request.mutations.iter().find_map(|it| self.record(&it.key, start));
        if let Some(commit_ts @ 1..) = recorded {
            return done(commit_ts);
        }
        let errors: Vec<_> = request
            .mutations
            .iter()
            .filter_map(|mutation| self.prewrite_error(request, &mutation.key, mutation.op()))
            .collect();
        if !errors.is_empty() {
            return kv::PrewriteResponse { errors, ..Default::default() };
        }
        let mut least = request.min_commit_ts;
        if decides {
            least = least.max(self.max_ts + 1);
        }
        let writes = |it: &&kv::Mutation| it.op() != Op::CheckNotExists;
        for mutation in request.mutations.iter().filter(writes) {
            let op = match mutation.op() {
                Op::Insert => Op::Put,
                op => op,
            };
            let lock = kv::LockInfo {
                primary_lock: request.primary_lock.clone(),
                lock_version: start,
                key: mutation.key.clone(),
                lock_ttl: request.lock_ttl,
                lock_type: op.into(),
                min_commit_ts: least,
                use_async_commit: decides && !one_phase,
                secondaries: request.secondaries.clone(),
                ..Default::default()
            };
            let held = self.locks.get(&mutation.key).map(|(lock, _)| lock.lock_type());
            if held == Some(Op::PessimisticLock) {
                self.locks.remove(&mutation.key);
            }
            // The transaction's own lock is unchanged.
            let entry = self.locks.entry(mutation.key.clone());
            let (lock, _) = entry.or_insert_with(|| (lock, mutation.value.clone()));
            least = least.max(lock.min_commit_ts);
        }
        if one_phase {
            request.mutations.iter().for_each(|it| self.settle(&it.key, start, least));
        }
        done(least)
    }

    /// Does not wait for locks or detect deadlocks.
    pub(crate) fn pessimistic_lock(
        &mut self,
        request: &kv::PessimisticLockRequest,
    ) -> kv::PessimisticLockResponse {
        if let Some(error) = self.take_undetermined("PessimisticLock") {
            return kv::PessimisticLockResponse { errors: vec![error], ..Default::default() };
        }
        self.wait_timeout = request.wait_timeout;
        let keys: Vec<_> = request.mutations.iter().map(|it| it.key.clone()).collect();
        let rows = keys.iter().filter_map(|key| Some(pair(key, &self.read(key, u64::MAX)?)));
        let too_large = self.too_large(&rows.collect::<Vec<_>>()).filter(|_| request.return_values);
        self.lock_requests.push((keys, request.is_first_lock));
        let start = request.start_version;
        let forced = request.wake_up_mode() == kv::PessimisticLockWakeUpMode::WakeUpModeForceLock;
        let refusal = |key: &Bytes| {
            let own = match self.locks.get(key) {
                Some((lock, _)) if lock.lock_version != start => return Some(locked(lock)),
                own => own.is_some(),
            };
            if self.record(key, start).is_some() {
                return Some(kv::KeyError { abort: "over".to_owned(), ..Default::default() });
            }
            let newer = |it: &&Record| !own && !forced && it.commit > request.for_update_ts;
            let newer = self.writes.get(key)?.iter().find(newer)?;
            let reason = kv::write_conflict::Reason::PessimisticRetry.into();
            let conflict = Some(kv::WriteConflict { reason, ..conflict(start, key, newer) });
            Some(kv::KeyError { conflict, ..Default::default() })
        };
        let refused = request.mutations.iter().find_map(|mutation| refusal(&mutation.key));
        if let Some(error) = self.deadlock.take().or(refused).or(too_large) {
            return kv::PessimisticLockResponse { errors: vec![error], ..Default::default() };
        }
        let mut response = kv::PessimisticLockResponse::default();
        for kv::Mutation { key, .. } in &request.mutations {
            let own = self.locks.get(key).map(|(lock, _)| lock.lock_for_update_ts);
            let newest = || self.writes.get(key)?.iter().map(|record| record.commit).max();
            let as_of = own.or_else(newest).unwrap_or(0).max(request.for_update_ts);
            let lock = kv::LockInfo {
                lock_for_update_ts: as_of,
                primary_lock: request.primary_lock.clone(),
                lock_version: start,
                key: key.clone(),
                lock_ttl: request.lock_ttl,
                lock_type: Op::PessimisticLock.into(),
                ..Default::default()
            };
            self.locks.insert(key.clone(), (lock, Bytes::new()));
            let value = self.read(key, u64::MAX);
            if forced {
                response.results.push(kv::PessimisticLockKeyResult {
                    existence: value.is_some(),
                    value: value.unwrap_or_default(),
                    locked_with_conflict_ts: if as_of > request.for_update_ts { as_of } else { 0 },
                    ..Default::default()
                });
            } else if request.return_values {
                response.not_founds.push(value.is_none());
                response.values.push(value.unwrap_or_default());
            }
        }
        response
    }

    pub(super) fn pessimistic_rollback(
        &mut self,
        request: &kv::PessimisticRollbackRequest,
    ) -> kv::PessimisticRollbackResponse {
        self.locks.retain(|key, (lock, _)| {
            !request.keys.contains(key)
                || lock.lock_version != request.start_version
                || lock.lock_type() != Op::PessimisticLock
                || lock.lock_for_update_ts > request.for_update_ts
        });
        Default::default()
    }

    pub(super) fn refresh(&mut self, request: &txn::RefreshRequest) -> txn::RefreshResponse {
        let (start, to) = (request.start_ts, request.to);
        self.max_ts = self.max_ts.max(to);
        let read_at = |key: &Bytes| {
            let inside = |span: &&txn::ReadSpan| {
                KeyRange::new(span.start.clone(), span.end.clone()).contains(key)
            };
            request.spans.iter().find(inside).map(|span| span.from)
        };
        let resolved = &request.context.as_ref().unwrap().resolved_locks;
        let blocks = |lock: &kv::LockInfo| {
            matches!(lock.lock_type(), Op::Put | Op::Del)
                && lock.lock_version != start
                && lock.lock_version <= to
                && lock.min_commit_ts <= to
                && !resolved.contains(&lock.lock_version)
        };
        let met = self.locks.values().filter(|(it, _)| read_at(&it.key).is_some() && blocks(it));
        let mut errors: Vec<_> = met.map(|(lock, _)| locked(lock)).collect();
        for (key, records) in &self.writes {
            let Some(from) = read_at(key) else { continue };
            let changes = |it: &&Record| {
                it.start != start
                    && (from + 1..=to).contains(&it.commit)
                    && matches!(it.op, Op::Put | Op::Del)
            };
            errors.extend(records.iter().filter(changes).map(|record| {
                let conflict = conflict(start, key, record);
                kv::KeyError { conflict: Some(conflict), ..Default::default() }
            }));
        }
        txn::RefreshResponse { errors, ..Default::default() }
    }

    /// One row at a time, within `range` (encoded).
    pub(super) fn traces(
        &mut self,
        request: &txn::TracesRequest,
        range: &KeyRange,
    ) -> txn::TracesResponse {
        let start = request.start_ts;
        let asked = KeyRange::new(request.start.clone(), request.end.clone()).intersection(range);
        let mut rows = BTreeMap::new();
        for (key, (lock, _)) in self.locks.iter().filter(|(_, it)| it.0.lock_version == start) {
            let locks = vec![lock.clone()];
            rows.insert(key::encode(key), txn::TracesResponse { locks, ..Default::default() });
        }
        for (key, records) in &self.writes {
            for record in records.iter().filter(|record| record.start == start) {
                let commit_ts = if record.commit == 0 { start } else { record.commit };
                let op = if record.commit == 0 { Op::Rollback } else { record.op };
                let records = vec![txn::Trace { key: key.clone(), op: op.into(), commit_ts }];
                rows.insert(
                    key::encode_versioned(key, Timestamp(commit_ts)),
                    txn::TracesResponse { records, ..Default::default() },
                );
            }
        }
        rows.retain(|stored, _| asked.contains(stored));
        let first = rows.pop_first().map(|(_, row)| row).unwrap_or_default();
        let next = rows.into_keys().next().map(Bytes::from).unwrap_or_default();
        txn::TracesResponse { next, ..first }
    }

    fn own_lock(&self, key: &Bytes, start: u64) -> bool {
        self.locks.get(key).is_some_and(|(lock, _)| lock.lock_version == start)
    }

    fn settle(&mut self, key: &Bytes, start: u64, commit: u64) {
        if !self.own_lock(key, start) {
            return;
        }
        if let Some((lock, value)) = self.locks.remove(key) {
            let record = Record { start, commit, op: lock.lock_type(), value };
            self.writes.entry(key.clone()).or_default().push(record);
        }
    }

    fn record(&self, key: &Bytes, start: u64) -> Option<u64> {
        let records = self.writes.get(key)?;
        records.iter().find(|record| record.start == start).map(|record| record.commit)
    }

    pub(crate) fn commit(&mut self, request: &kv::CommitRequest) -> kv::CommitResponse {
        if let error @ Some(_) = self.take_undetermined("Commit") {
            return kv::CommitResponse { error: error.map(Box::new), ..Default::default() };
        }
        let start = request.start_version;
        if self.pushes > 0
            && let Some((lock, _)) = self.locks.get_mut(&request.keys[0])
        {
            self.pushes -= 1;
            lock.min_commit_ts = request.commit_version + 1;
        }
        let error = request.keys.iter().find_map(|key| match self.locks.get(key) {
            Some((lock, _)) if lock.lock_version == start => {
                let expired = kv::CommitTsExpired {
                    start_ts: start,
                    attempted_commit_ts: request.commit_version,
                    key: key.clone(),
                    min_commit_ts: lock.min_commit_ts,
                };
                (lock.min_commit_ts > request.commit_version).then(|| kv::KeyError {
                    commit_ts_expired: Some(expired),
                    ..Default::default()
                })
            }
            _ => {
                let retryable = "TxnLockNotFound".to_owned();
                (self.record(key, start).unwrap_or(0) == 0)
                    .then(|| kv::KeyError { retryable, ..Default::default() })
            }
        });
        if error.is_none() {
            request.keys.iter().for_each(|key| self.settle(key, start, request.commit_version));
        }
        kv::CommitResponse { error: error.map(Box::new), ..Default::default() }
    }

    fn roll_back(&mut self, key: &Bytes, start: u64) {
        self.settle(key, start, 0);
        if self.record(key, start).is_none() {
            let record = Record { start, commit: 0, op: Op::Rollback, value: Bytes::new() };
            self.writes.entry(key.clone()).or_default().push(record);
        }
    }

    pub(super) fn batch_rollback(
        &mut self,
        request: &kv::BatchRollbackRequest,
    ) -> kv::BatchRollbackResponse {
        request.keys.iter().for_each(|key| self.roll_back(key, request.start_version));
        Default::default()
    }

    pub(super) fn check_status(
        &mut self,
        request: &kv::CheckTxnStatusRequest,
    ) -> kv::CheckTxnStatusResponse {
        if let error @ Some(_) = self.take_undetermined("CheckTxnStatus") {
            return kv::CheckTxnStatusResponse { error: error.map(Box::new), ..Default::default() };
        }
        let (key, start) = (&request.primary_key, request.lock_ts);
        let mut response = kv::CheckTxnStatusResponse::default();
        if self.own_lock(key, start) {
            let (lock, _) = self.locks.get_mut(key).unwrap();
            if request.verify_is_primary && lock.primary_lock != key {
                let primary_mismatch = Some(kv::PrimaryMismatch { lock_info: Some(lock.clone()) });
                response.error =
                    Some(Box::new(kv::KeyError { primary_mismatch, ..Default::default() }));
                return response;
            }
            let ends = Timestamp(start).physical_ms().saturating_add(lock.lock_ttl);
            let keep = lock.use_async_commit && !request.force_sync_commit;
            if !keep && ends < Timestamp(request.current_ts).physical_ms() {
                self.roll_back(key, start);
                response.set_action(kv::Action::TtlExpireRollback);
                return response;
            }
            if !keep && request.caller_start_ts >= lock.min_commit_ts && lock.min_commit_ts > 0 {
                lock.min_commit_ts = request.caller_start_ts + 1;
                response.set_action(kv::Action::MinCommitTsPushed);
            }
            response.lock_ttl = lock.lock_ttl;
            response.lock_info = Some(lock.clone());
            return response;
        }
        match self.record(key, start) {
            Some(commit) => response.commit_version = commit,
            None if request.rollback_if_not_exist => self.roll_back(key, start),
            None => {
                let missing = kv::TxnNotFound { start_ts: start, primary_key: key.clone() };
                let error = kv::KeyError { txn_not_found: Some(missing), ..Default::default() };
                response.error = Some(Box::new(error));
            }
        }
        response
    }

    pub(super) fn check_secondaries(
        &mut self,
        request: &kv::CheckSecondaryLocksRequest,
    ) -> kv::CheckSecondaryLocksResponse {
        if let error @ Some(_) = self.take_undetermined("CheckSecondaryLocks") {
            return kv::CheckSecondaryLocksResponse {
                error: error.map(Box::new),
                ..Default::default()
            };
        }
        let mut response = kv::CheckSecondaryLocksResponse::default();
        for key in &request.keys {
            if self.own_lock(key, request.start_version) {
                response.locks.push(self.locks[key].0.clone());
                continue;
            }
            response.locks.clear();
            match self.record(key, request.start_version) {
                Some(commit) => response.commit_ts = commit,
                None => self.roll_back(key, request.start_version),
            }
            break;
        }
        response
    }

    pub(super) fn resolve(&mut self, request: &kv::ResolveLockRequest) -> kv::ResolveLockResponse {
        if let error @ Some(_) = self.take_undetermined("ResolveLock") {
            return kv::ResolveLockResponse { error: error.map(Box::new), ..Default::default() };
        }
        for key in &request.keys {
            self.settle(key, request.start_version, request.commit_version);
        }
        Default::default()
    }

    pub(super) fn heartbeat(
        &mut self,
        request: &kv::TxnHeartBeatRequest,
    ) -> kv::TxnHeartBeatResponse {
        let mut response = kv::TxnHeartBeatResponse::default();
        if self.own_lock(&request.primary_lock, request.start_version) {
            let (lock, _) = self.locks.get_mut(&request.primary_lock).unwrap();
            lock.lock_ttl = lock.lock_ttl.max(request.advise_lock_ttl);
            response.lock_ttl = lock.lock_ttl;
        }
        response
    }
}
