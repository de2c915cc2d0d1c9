//! Pessimistic locks: acquired before a transaction writes, kept alive while it is open, and released when its last
//! handle is dropped.
//!
//! The server queues lock waiters and detects deadlocks. The first key that is locked becomes the primary. The keys
//! of one call are locked in ascending order, so such calls cannot deadlock with each other.
//!
//! A retry that knows its write set from an earlier attempt locks those keys before its first read
//! ([`Locks::acquire_up_front`]), and reads at a timestamp fetched after that.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::write_conflict::Reason;
use cribwork_proto::kvrpcpb::{
    Assertion, Mutation, Op, PessimisticLockKeyResult, PessimisticLockRequest,
    PessimisticLockResponse, PessimisticLockWakeUpMode,
};
use cribwork_types::{RuntimeExt, Timestamp, mutant};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::finish;
use super::limits::Limits;
use super::options::TransactionOptions;
use super::prewrite::{DEADLOCK_WAIT, primary_first};
use super::progress::Counts;
use super::resolve::{Waiter, key_failure};
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::send::{REQUEST_BYTES_MAX, REQUEST_KEYS_MAX, TxnKey, txn_route_key};
use crate::{ClientError, Conflict};

/// How long an open transaction sends heartbeats unless it sets `lives_for`. Equals the default `gc_life_time`: after
/// it the transaction could no longer read, and its locks would block garbage collection.
const OPEN_MAX: Duration = Duration::from_secs(600);

/// Most keys that a commit locks in force-lock mode. Its prewrite has to name each of those locks.
const FORCED_AT_COMMIT_MAX: usize = 16;

/// The locks of one transaction.
pub(super) struct Locks {
    core: Arc<Core>,
    start_ts: Timestamp,
    /// The read timestamp, if it is not the start timestamp.
    ahead: OnceLock<Timestamp>,
    /// On the clock of the runtime.
    begun: Duration,
    options: TransactionOptions,
    /// Allows one request at a time, so that the first one determines the primary.
    turn: tokio::sync::Mutex<()>,
    taken: Mutex<Taken>,
}

/// The locks on all keys of a transaction that is about to commit.
pub(super) struct Held {
    /// The primary key.
    pub(super) primary: Bytes,
    /// The `for_update_ts` of the prewrite. No other transaction wrote any of the keys between its last conflict check
    /// and this timestamp.
    pub(super) as_of: Timestamp,
    /// The `for_update_ts` of each key that was locked in force-lock mode. Those requests lock a key even if it has a
    /// newer version. If such a lock is lost, a late duplicate request acquires it again, but at a different
    /// `for_update_ts`, which the prewrite must detect.
    pub(super) before: BTreeMap<Bytes, Timestamp>,
}

/// The locks that the transaction holds or may hold.
#[derive(Default)]
struct Taken {
    primary: Option<Bytes>,
    /// The `for_update_ts` of each key; `None` while the result of its request is unknown.
    keys: BTreeMap<Bytes, Option<Timestamp>>,
    /// Those whose values were read, and expire.
    expiring: std::collections::BTreeSet<Bytes>,
    /// True once no further locks may be acquired.
    ended: bool,
}

/// Releases all locks if the commit is dropped while it acquires them. Nothing else would release them.
struct ReleaseGuard<'l>(Option<&'l Locks>);

impl Drop for ReleaseGuard<'_> {
    fn drop(&mut self) {
        if let Some(locks) = self.0 {
            drop(locks.release());
        }
    }
}

impl Locks {
    pub(super) fn new(
        core: Arc<Core>,
        start_ts: Timestamp,
        begun: Duration,
        options: TransactionOptions,
    ) -> Arc<Self> {
        let (ahead, turn, taken) = Default::default();
        Arc::new(Self { core, start_ts, ahead, begun, options, turn, taken })
    }

    /// Returns the transaction's read timestamp.
    fn reads_at(&self) -> Timestamp {
        self.ahead.get().copied().unwrap_or(self.start_ts)
    }

    /// Locks the sorted `keys`, even if they were written after the transaction started. Must be the first operation.
    /// Returns a timestamp fetched after all locks are held: the transaction reads at it, and so sees the latest values
    /// of these keys.
    pub(super) async fn acquire_up_front(
        self: &Arc<Self>,
        keys: &[Bytes],
    ) -> Result<Timestamp, ClientError> {
        let outcome =
            self.try_acquire_up_front(keys).await.map_err(ClientError::known_not_committed);
        if let Err(error) = &outcome {
            self.abort(error).await;
        }
        outcome
    }

    async fn try_acquire_up_front(
        self: &Arc<Self>,
        keys: &[Bytes],
    ) -> Result<Timestamp, ClientError> {
        self.acquire_in_order(keys, false).await?;
        let call = Limits::of_lock(&self.options).call(&self.core, "lock");
        let reads_at = self.core.timestamp(&call).await?;
        Ok(*self.ahead.get_or_init(|| reads_at))
    }

    /// Locks the sorted `keys`, even those with a newer version: a conflict error would send the longest waiter to the
    /// back of the queue. Returns a result for each key.
    async fn acquire_in_order(
        self: &Arc<Self>,
        keys: &[Bytes],
        return_values: bool,
    ) -> Result<Vec<PessimisticLockKeyResult>, ClientError> {
        let holds_none = self.taken.lock().keys.is_empty();
        let primary = self.record_requested(keys)?;
        let (mut rows, mut most) = (Vec::with_capacity(keys.len()), 1);
        while rows.len() < keys.len() {
            let template = PessimisticLockRequest {
                return_values,
                // The deadlock detector need not learn of such a wait.
                is_first_lock: holds_none && rows.is_empty(),
                wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock.into(),
                ..self.request(&primary)
            };
            let locked = self.acquire_batch(template, &keys[rows.len()..], most).await?;
            // Lock contended keys one at a time, and uncontended keys in batches of doubling size.
            most = if locked.is_empty() { 1 } else { REQUEST_KEYS_MAX.min(2 * most) };
            rows.extend(locked);
        }
        // Not earlier: a cancelled call returns no values, so none of its keys may count as locked and read.
        let mut taken = self.taken.lock();
        for (key, row) in keys.iter().zip(&rows) {
            let as_of = self.locked_as_of(row);
            if row.expires {
                taken.expiring.insert(key.clone());
            }
            // Another handle may have read the key under an earlier lock that has since been lost.
            if *taken.keys.entry(key.clone()).or_default().get_or_insert(as_of) != as_of {
                return Err(ClientError::Aborted { why: "one of its locks was lost".to_owned() });
            }
        }
        Ok(rows)
    }

    /// Locks up to `most` of `keys` within the range of the first key, and returns their results. Only a request for a
    /// single key waits. A request for several locks none if any is locked: waiting for all of them to be free at once
    /// could starve. Nor does it if their values exceed one response.
    async fn acquire_batch(
        &self,
        template: PessimisticLockRequest,
        keys: &[Bytes],
        most: usize,
    ) -> Result<Vec<PessimisticLockKeyResult>, ClientError> {
        let Some(first) = keys.first() else { return Ok(Vec::new()) };
        let (core, limits) = (&self.core, Limits::of_lock(&self.options));
        let mut call = limits.call(core, "lock");
        let met_at = core.runtime.now();
        let mut met: Option<((u64, Op), Duration)> = None;
        loop {
            let route = core.route(&mut call, &txn_route_key(first)).await?;
            let mut bytes = 0;
            let fits = |key: &&Bytes| {
                bytes += key.len() + template.primary_lock.len();
                bytes <= REQUEST_BYTES_MAX && route.descriptor.span.contains(&txn_route_key(key))
            };
            let count = keys.iter().take(most).take_while(fits).count().max(1);
            let wait_timeout = match count {
                1 => limits.wait_timeout(met_at, core.runtime.now(), core.attempt_limit(&call)),
                _ => -1,
            };
            let request = PessimisticLockRequest {
                mutations: keys[..count].iter().map(|key| lock_on(key, Assertion::None)).collect(),
                lock_ttl: core.lock_ttl_ms(self.begun),
                wait_timeout,
                ..template.clone()
            };
            let response = match core.attempt(&call, &route, request).await? {
                Ok(response) => response,
                Err(reason) => {
                    call.pause(&*core.runtime, vec![reason]).await?;
                    continue;
                }
            };
            let Some(error) = response.errors.into_iter().next() else {
                return one_for_each_key(response.results, count);
            };
            let lock = match key_failure(error) {
                Ok(_) if count > 1 => return Ok(Vec::new()),
                Err(error) if count > 1 && error.is_response_too_large() => return Ok(Vec::new()),
                lock => lock?,
            };
            // The lock may have changed hands many times during this wait. Only a holder that persists can be part of a
            // deadlock.
            let holder = (lock.lock_version, lock.lock_type());
            let since = match met {
                Some((known, since)) if known == holder => since,
                _ => core.runtime.now(),
            };
            met = Some((holder, since));
            let waiter = self.waiter(holder.1, since, limits.waits_until(met_at));
            core.wait_for_locks(&mut call, vec![lock], waiter).await?;
        }
    }

    /// True if the value that was read under the lock on `key` has a deadline.
    pub(super) fn expires(&self, key: &[u8]) -> bool {
        self.taken.lock().expiring.contains(key)
    }

    /// True if the key is known to be locked.
    pub(super) fn holds(&self, key: &[u8]) -> bool {
        self.taken.lock().keys.get(key).is_some_and(Option::is_some)
    }

    /// Locks the sorted `keys` and returns their latest values.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Bytes>>, ClientError> {
        let _turn = self.turn.lock().await;
        let rows =
            self.acquire_in_order(keys, true).await.map_err(ClientError::known_not_committed)?;
        Ok(rows.into_iter().map(|row| row.existence.then_some(row.value)).collect())
    }

    /// Locks the keys of `mutations` that are not locked yet. Fails if one was written after the transaction's
    /// snapshot, because the transaction may have read it there. On success the caller owns the locks; on failure all
    /// are released.
    pub(super) async fn acquire_remaining(
        self: &Arc<Self>,
        mutations: &[Mutation],
        limits: Limits,
        progress: &Counts,
    ) -> Result<Held, ClientError> {
        let mut guard = ReleaseGuard(Some(self));
        let call = limits.call(&self.core, "lock");
        let left = call.remaining(&*self.core.runtime);
        let Ok(_turn) = self.core.runtime.timeout(left, self.turn.lock()).await else {
            return Err(call.timeout_error("another of its handles is locking a key".to_owned()));
        };
        let outcome = self.try_acquire_remaining(mutations, limits, progress).await;
        let outcome = outcome.map_err(ClientError::known_not_committed);
        guard.0 = None;
        match &outcome {
            Ok(_) => *self.taken.lock() = Taken { ended: true, ..Taken::default() },
            Err(error) => self.abort(error).await,
        }
        outcome
    }

    async fn try_acquire_remaining(
        self: &Arc<Self>,
        mutations: &[Mutation],
        limits: Limits,
        progress: &Counts,
    ) -> Result<Held, ClientError> {
        let mut call = limits.call(&self.core, "lock");
        let known = self.taken.lock().keys.clone();
        let before = known.into_iter().map(|(key, as_of)| Some((key, as_of?)));
        let Some(mut before) = before.collect::<Option<BTreeMap<_, _>>>() else {
            // The key may or may not be locked, at an unknown `for_update_ts`.
            let why = "one of its lock requests was cancelled".to_owned();
            return Err(ClientError::Aborted { why });
        };
        let unlocked = mutations.iter().filter(|mutation| !before.contains_key(&mutation.key));
        let unlocked: Vec<Mutation> = unlocked.map(lock_for).collect();
        let primary = self.record_requested(unlocked.iter().map(|mutation| &mutation.key))?;
        progress.locked_before(before.len());
        // Forced locks need no round of replication, during which others would wait for the locks that are held. But an
        // insert must report a newer version as a conflict, not as an existing key.
        let is_forced = !before.is_empty()
            && unlocked.len() <= FORCED_AT_COMMIT_MAX
            && unlocked.iter().all(|lock| lock.assertion() == Assertion::None);
        let mut template = self.request(&primary);
        if is_forced {
            template.set_wake_up_mode(PessimisticLockWakeUpMode::WakeUpModeForceLock);
            before.extend(unlocked.iter().map(|lock| (lock.key.clone(), self.reads_at())));
        }
        self.acquire_unchanged(&mut call, template, unlocked, limits, progress).await?;
        let as_of = match before.values().max().filter(|newest| **newest > self.reads_at()) {
            // The transaction must commit above `newest`, at a timestamp that transactions starting after the commit
            // can see. A store may have chosen `newest` before the placement driver reached it.
            Some(newest) => self.core.timestamp_from(&call, *newest).await?,
            None => self.reads_at(),
        };
        Ok(Held { primary, as_of, before })
    }

    /// Acquires the `wanted` locks in all ranges at once. Fails if a key was written after the transaction's snapshot.
    async fn acquire_unchanged(
        &self,
        call: &mut Call,
        template: PessimisticLockRequest,
        wanted: Vec<Mutation>,
        limits: Limits,
        progress: &Counts,
    ) -> Result<(), ClientError> {
        let primary = &template.primary_lock;
        let (mut pending, mut later) = primary_first(wanted, primary);
        let count = |group: &[Mutation], response: &PessimisticLockResponse| {
            progress.locked(group, &response.errors);
        };
        let (met_at, mut met_locks_at) = (self.core.runtime.now(), None);
        while !pending.is_empty() {
            let sent = std::mem::take(&mut pending);
            let attempt = self.core.attempt_limit(call);
            let request = |group: &[Mutation]| {
                let now = self.core.runtime.now();
                let since = met_locks_at.unwrap_or(now);
                PessimisticLockRequest {
                    wait_timeout: limits.wait_timeout(since, now, attempt),
                    mutations: group.to_vec(),
                    lock_ttl: self.core.lock_ttl_ms(self.begun),
                    ..template.clone()
                }
            };
            let responses = self.core.send_locking(call, sent, primary, request, count).await?;
            let (mut locks, mut in_commit) = (Vec::new(), false);
            for (group, response) in responses {
                if response.errors.is_empty() {
                    let mut rows = group.iter().zip(&response.results);
                    if let Some((lock, row)) = rows.find(|(_, it)| it.locked_with_conflict_ts > 0)
                        && !mutant!("forced-conflict-ignored")
                    {
                        return Err(self.conflict(&lock.key, self.locked_as_of(row)));
                    }
                    continue;
                }
                pending.extend(group);
                for error in response.errors {
                    let lock = key_failure(error)?;
                    in_commit |= lock.lock_type() != Op::PessimisticLock;
                    locks.push(lock);
                }
            }
            if !locks.is_empty() {
                let kind = if in_commit { Op::Put } else { Op::PessimisticLock };
                // Time spent locking many keys does not count as a lock wait.
                let since = *met_locks_at.get_or_insert(self.core.runtime.now());
                let waiter = self.waiter(kind, met_at, limits.waits_until(since));
                self.core.wait_for_locks(call, locks, waiter).await?;
            }
            if pending.is_empty() {
                pending = std::mem::take(&mut later);
            }
        }
        Ok(())
    }

    /// The error for a key that was written at `winner_commit_ts`, after the transaction may have read it.
    pub(super) fn conflict(&self, key: &Bytes, winner_commit_ts: Timestamp) -> ClientError {
        ClientError::Conflict(Box::new(Conflict {
            key: key.clone(),
            start_ts: self.start_ts,
            winner_start_ts: Timestamp::ZERO,
            winner_commit_ts,
            read_only: false,
            reason: Reason::PessimisticRetry,
        }))
    }

    /// Returns the `for_update_ts` at which the server locked a key in response to [`Self::request`].
    fn locked_as_of(&self, row: &PessimisticLockKeyResult) -> Timestamp {
        self.reads_at().max(Timestamp(row.locked_with_conflict_ts))
    }

    /// The server detects deadlocks among pessimistic locks, but does not see what a committing transaction waits for.
    /// A commit takes about one round trip unless it is deadlocked, so a holder of other locks waits for it only
    /// briefly.
    fn waiter(&self, lock_type: Op, met_at: Duration, until: Option<Duration>) -> Waiter {
        let may_deadlock = lock_type != Op::PessimisticLock && self.taken.lock().keys.len() > 1;
        let gives_way_at = may_deadlock.then_some(met_at + DEADLOCK_WAIT);
        Waiter::Writer { start_ts: self.start_ts, gives_way_at, until }
    }

    /// Builds a lock request whose `for_update_ts` is the read timestamp. Each attempt adds its keys and time limits.
    fn request(&self, primary: &Bytes) -> PessimisticLockRequest {
        PessimisticLockRequest {
            primary_lock: primary.clone(),
            start_version: self.start_ts.get(),
            for_update_ts: self.reads_at().get(),
            min_commit_ts: self.reads_at().next().get(),
            ..Default::default()
        }
    }

    /// Records keys that may be locked from now on. Returns the primary.
    fn record_requested<'k>(
        self: &Arc<Self>,
        keys: impl IntoIterator<Item = &'k Bytes>,
    ) -> Result<Bytes, ClientError> {
        let mut taken = self.taken.lock();
        if taken.ended {
            // The transaction ended while this request waited its turn. Nothing would release new locks.
            return Err(ClientError::Finished);
        }
        for key in keys {
            taken.keys.entry(key.clone()).or_default();
            if taken.primary.is_none() {
                taken.primary = Some(key.clone());
                let (locks, core) = (Arc::downgrade(self), self.core.clone());
                core.runtime.spawn(Box::pin(keep_alive(locks, core.clone())));
            }
        }
        Ok(taken.primary.clone().unwrap_or_default())
    }

    /// Returns the primary, if any lock was requested.
    fn primary(&self) -> Option<Bytes> {
        self.taken.lock().primary.clone()
    }

    /// Returns the commit timestamp of a write to `key` that came after the transaction's snapshot and before its lock.
    pub(super) fn newer_commit_ts(&self, key: &[u8]) -> Option<Timestamp> {
        let as_of = self.taken.lock().keys.get(key).copied().flatten();
        as_of.filter(|as_of| *as_of > self.reads_at())
    }

    /// Releases all locks because of `error`. A deadlock victim waits for the release: retrying earlier would cause
    /// another deadlock.
    pub(super) async fn abort(&self, error: &ClientError) {
        let released = self.release();
        if matches!(error, ClientError::Deadlock { .. }) {
            drop(self.core.runtime.timeout(DEADLOCK_WAIT, released).await);
        }
    }

    /// Releases all locks in the background. The returned channel closes when that is done.
    pub(super) fn release(&self) -> oneshot::Receiver<()> {
        let (done, released) = oneshot::channel();
        let ended = Taken { ended: true, ..Taken::default() };
        let keys = std::mem::replace(&mut *self.taken.lock(), ended).keys;
        if !keys.is_empty() {
            let (core, start_ts) = (self.core.clone(), self.start_ts);
            let keys = keys.into_keys().map(TxnKey).collect();
            self.core.spawn_background(async move {
                finish::unlock(&core, start_ts, keys).await;
                drop(done);
            });
        }
        released
    }
}

impl Drop for Locks {
    fn drop(&mut self) {
        drop(self.release());
    }
}

/// Sends TTL heartbeats while the transaction holds locks.
async fn keep_alive(locks: Weak<Locks>, core: Arc<Core>) {
    loop {
        core.runtime.sleep(core.heartbeat_period()).await;
        let Some(locks) = locks.upgrade() else { return };
        let (start_ts, begun, primary) = (locks.start_ts, locks.begun, locks.primary());
        let lives_for = locks.options.lives_for.unwrap_or(OPEN_MAX);
        // This task must not keep the locks alive by holding a reference.
        drop(locks);
        match primary {
            Some(primary) if core.runtime.now().saturating_sub(begun) < lives_for => {
                core.heartbeat(start_ts, begun, &primary).await;
            }
            _ => return,
        }
    }
}

/// Checks that a response without an error has a result for each of its `count` keys.
fn one_for_each_key(
    results: Vec<PessimisticLockKeyResult>,
    count: usize,
) -> Result<Vec<PessimisticLockKeyResult>, ClientError> {
    if results.len() != count {
        let why = "it has neither a lock for each key nor an error".to_owned();
        return Err(ClientError::Protocol { what: "lock", why });
    }
    Ok(results)
}

/// Returns the pessimistic lock mutation for a write.
fn lock_for(mutation: &Mutation) -> Mutation {
    match mutation.op() {
        Op::Insert | Op::CheckNotExists => lock_on(&mutation.key, Assertion::NotExist),
        _ => lock_on(&mutation.key, Assertion::None),
    }
}

fn lock_on(key: &Bytes, assertion: Assertion) -> Mutation {
    Mutation {
        op: Op::PessimisticLock.into(),
        key: key.clone(),
        assertion: assertion.into(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests;
