//! The locks of a pessimistic transaction: taken before it writes, kept alive while it is open, let go when nobody
//! has a handle of it any more.
//!
//! Waiting for others is the server's business, which also notices when transactions wait for each other in a
//! circle. The first key that is locked becomes the primary.
//!
//! Whoever knows from an earlier run what it is going to write locks that ahead of its first read
//! ([`Locks::take_ahead`]), and reads as of then.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{
    Assertion, Mutation, Op, PessimisticLockKeyResult, PessimisticLockRequest,
    PessimisticLockResponse, PessimisticLockWakeUpMode,
};
use cribwork_types::{RuntimeExt, Timestamp};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::finish;
use super::limits::Limits;
use super::options::TransactionOptions;
use super::prewrite::{PATIENCE, primary_first};
use super::progress::Counts;
use super::resolve::{Waiter, key_failure};
use crate::ClientError;
use crate::core::Core;
use crate::send::{REQUEST_BYTES_MAX, REQUEST_KEYS_MAX, TxnKey, txn_route_key};

/// How long an open transaction is kept alive unless it asks for more, as long as old versions are kept by default: it
/// could not go on reading, and its locks would hold back garbage collection.
const OPEN_MAX: Duration = Duration::from_secs(600);

/// The locks of one transaction.
pub(super) struct Locks {
    core: Arc<Core>,
    start_ts: Timestamp,
    /// What its transaction reads as of, if that is not its start.
    ahead: OnceLock<Timestamp>,
    /// On the clock of the runtime.
    begun: Duration,
    options: TransactionOptions,
    /// One request at a time, so that the first one settles which key is the primary.
    turn: tokio::sync::Mutex<()>,
    taken: Mutex<Taken>,
}

/// Locks on all keys of a transaction that is about to commit.
pub(super) struct Held {
    /// Decides about it.
    pub(super) primary: Bytes,
    /// Nobody has written any of the keys between the last time that it was looked at and this.
    pub(super) as_of: Timestamp,
    /// As of when each key is locked that was so before the commit. Those requests lock a key whoever has written it
    /// since: if a lock is lost, a late duplicate of its request takes it anew, but as of another time.
    pub(super) before: BTreeMap<Bytes, Timestamp>,
}

/// What the transaction holds, or may hold.
#[derive(Default)]
struct Taken {
    primary: Option<Bytes>,
    /// As of when each key is locked; none while that is not known.
    keys: BTreeMap<Bytes, Option<Timestamp>>,
    /// Fetched after each of those that lie above what the transaction reads as of.
    latest: Timestamp,
    /// Nothing is locked any more.
    ended: bool,
}

/// Lets all locks go, unless the transaction gets as far as its commit: nobody else would.
struct LetGo<'l>(Option<&'l Locks>);

impl Drop for LetGo<'_> {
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

    /// The timestamp of the transaction's snapshot.
    fn reads_at(&self) -> Timestamp {
        self.ahead.get().copied().unwrap_or(self.start_ts)
    }

    /// Locks `keys`, which are in order, whoever has written them since the transaction began. To be called before
    /// anything else. What it returns is a timestamp from when all are locked: the transaction is to read there, and
    /// will find these keys as they stay.
    ///
    /// All who do so go the same way through the keys, so that no two of them close a circle.
    pub(super) async fn take_ahead(
        self: &Arc<Self>,
        keys: &[Bytes],
    ) -> Result<Timestamp, ClientError> {
        let outcome = self.try_take_ahead(keys).await.map_err(ClientError::without_doubt);
        if let Err(error) = &outcome {
            self.give_up(error).await;
        }
        outcome
    }

    async fn try_take_ahead(self: &Arc<Self>, keys: &[Bytes]) -> Result<Timestamp, ClientError> {
        let primary = self.ask_for(keys)?;
        let (mut left, mut most) = (keys, 1);
        while !left.is_empty() {
            let taken = self.take_some(&primary, left, most).await?;
            left = &left[taken..];
            // One by one where others are, and few requests for many keys where nobody is.
            most = if taken == 0 { 1 } else { REQUEST_KEYS_MAX.min(2 * most) };
        }
        let call = Limits::of_lock(&self.options).call(&self.core, "lock");
        let reads_at = self.core.timestamp(&call).await?;
        Ok(*self.ahead.get_or_init(|| reads_at))
    }

    /// Locks up to `most` of `keys`, as far as they lie in the range of the first: how many. Only a single one is
    /// waited for. Of several it takes none if one is locked: whoever waited for all of them to be free at the same
    /// time could be overtaken for ever.
    async fn take_some(
        &self,
        primary: &Bytes,
        keys: &[Bytes],
        most: usize,
    ) -> Result<usize, ClientError> {
        let Some(first) = keys.first() else { return Ok(0) };
        let (core, limits) = (&self.core, Limits::of_lock(&self.options));
        let mut call = limits.call(core, "lock");
        let met_at = core.runtime.now();
        let mut met: Option<((u64, Op), Duration)> = None;
        loop {
            let route = core.route(&mut call, &txn_route_key(first)).await?;
            let mut bytes = 0;
            let fits = |key: &&Bytes| {
                bytes += key.len() + primary.len();
                bytes <= REQUEST_BYTES_MAX && route.descriptor.span.contains(&txn_route_key(key))
            };
            let count = keys.iter().take(most).take_while(fits).count().max(1);
            let wait_timeout = match count {
                1 => limits.wait_timeout(met_at, core.runtime.now(), core.attempt_limit(&call)),
                _ => -1,
            };
            let locks = keys[..count].iter().map(|key| lock_on(key, Assertion::None)).collect();
            let request = PessimisticLockRequest {
                wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock.into(),
                wait_timeout,
                ..self.request(primary, locks)
            };
            let answer = match core.attempt(&call, &route, request).await? {
                Ok(answer) => answer,
                Err(setback) => {
                    call.pause(&*core.runtime, vec![setback]).await?;
                    continue;
                }
            };
            let Some(error) = answer.errors.into_iter().next() else {
                let mut taken = self.taken.lock();
                for (key, row) in keys.iter().zip(&answer.results) {
                    taken.keys.insert(key.clone(), Some(self.locked_as_of(row)));
                }
                return Ok(count);
            };
            let lock = key_failure(error)?;
            if count > 1 {
                return Ok(0);
            }
            // Many may have had the key since this began to wait. Only one that stays in its way can be in a circle.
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

    /// Whether a key is certainly locked.
    pub(super) fn holds(&self, key: &[u8]) -> bool {
        self.taken.lock().keys.get(key).is_some_and(Option::is_some)
    }

    /// Locks a key, and says what it holds now.
    pub(super) async fn take(self: &Arc<Self>, key: &Bytes) -> Result<Option<Bytes>, ClientError> {
        let _turn = self.turn.lock().await;
        self.try_take(key).await.map_err(ClientError::without_doubt)
    }

    async fn try_take(self: &Arc<Self>, key: &Bytes) -> Result<Option<Bytes>, ClientError> {
        let limits = Limits::of_lock(&self.options);
        let mut call = limits.call(&self.core, "lock");
        let met_at = self.core.runtime.now();
        let primary = self.ask_for([key])?;
        let request = PessimisticLockRequest {
            return_values: true,
            // If somebody has written the key since, it is locked as of then. Sent away instead, whoever has waited
            // longest would have to wait anew among those who came later.
            wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock.into(),
            ..self.request(&primary, vec![lock_on(key, Assertion::None)])
        };
        loop {
            let request = PessimisticLockRequest {
                lock_ttl: self.core.lock_ttl_ms(self.begun),
                wait_timeout: limits.wait_timeout(
                    met_at,
                    self.core.runtime.now(),
                    self.core.attempt_limit(&call),
                ),
                ..request.clone()
            };
            let response = self.core.send_key(&mut call, &txn_route_key(key), &request).await?;
            if let Some(error) = response.errors.into_iter().next() {
                let lock = key_failure(error)?;
                let until = limits.waits_until(met_at);
                let waiter = self.waiter(lock.lock_type(), met_at, until);
                self.core.wait_for_locks(&mut call, vec![lock], waiter).await?;
                continue;
            }
            let Some(row) = response.results.into_iter().next() else {
                let why = "neither a lock nor an error".to_owned();
                return Err(ClientError::Protocol { what: "lock", why });
            };
            let as_of = self.locked_as_of(&row);
            let latest = match as_of > self.reads_at() {
                // The transaction has to commit above that, but where whoever begins after its commit can see it.
                true => self.core.timestamp(&call).await?,
                false => Timestamp::ZERO,
            };
            let mut taken = self.taken.lock();
            taken.latest = taken.latest.max(latest);
            // Another handle may have read the key meanwhile, under a lock that was lost since.
            if *taken.keys.entry(key.clone()).or_default().get_or_insert(as_of) != as_of {
                return Err(ClientError::Aborted { why: "one of its locks was lost".to_owned() });
            }
            return Ok(row.existence.then_some(row.value));
        }
    }

    /// Locks the keys of `mutations` that are not locked yet, unless somebody has written them since the transaction's
    /// snapshot: it may have read them there. What becomes of the locks is up to the caller after that. If it fails,
    /// all are let go.
    pub(super) async fn take_rest(
        self: &Arc<Self>,
        mutations: &[Mutation],
        limits: Limits,
        progress: &Counts,
    ) -> Result<Held, ClientError> {
        let mut let_go = LetGo(Some(self));
        let call = limits.call(&self.core, "lock");
        let left = call.remaining(&*self.core.runtime);
        let Ok(_turn) = self.core.runtime.timeout(left, self.turn.lock()).await else {
            return Err(call.out_of_time("another of its handles is locking a key".to_owned()));
        };
        let outcome = self.try_take_rest(mutations, limits, progress).await;
        let outcome = outcome.map_err(ClientError::without_doubt);
        let_go.0 = None;
        match &outcome {
            Ok(_) => *self.taken.lock() = Taken { ended: true, ..Taken::default() },
            Err(error) => self.give_up(error).await,
        }
        outcome
    }

    async fn try_take_rest(
        self: &Arc<Self>,
        mutations: &[Mutation],
        limits: Limits,
        progress: &Counts,
    ) -> Result<Held, ClientError> {
        let mut call = limits.call(&self.core, "lock");
        let known = self.taken.lock().keys.clone();
        if known.values().any(Option::is_none) {
            // It is locked or not, as of whenever.
            let why = "one of its requests for a lock was given up".to_owned();
            return Err(ClientError::Aborted { why });
        }
        let unlocked = mutations.iter().filter(|mutation| !known.contains_key(&mutation.key));
        let unlocked: Vec<Mutation> = unlocked.map(lock_for).collect();
        let primary = self.ask_for(unlocked.iter().map(|mutation| &mutation.key))?;
        let (mut pending, mut later) = primary_first(unlocked, &primary);
        progress.locked_before(known.len());
        let count = |group: &[Mutation], answer: &PessimisticLockResponse| {
            progress.locked(group, &answer.errors);
        };
        let (met_at, mut met_locks_at) = (self.core.runtime.now(), None);
        while !pending.is_empty() {
            let sent = std::mem::take(&mut pending);
            let attempt = self.core.attempt_limit(&call);
            let request = |group: &[Mutation]| {
                let now = self.core.runtime.now();
                let since = met_locks_at.unwrap_or(now);
                PessimisticLockRequest {
                    wait_timeout: limits.wait_timeout(since, now, attempt),
                    ..self.request(&primary, group.to_vec())
                }
            };
            let answers = self.core.send_locking(&mut call, sent, &primary, request, count).await?;
            let (mut locks, mut in_commit) = (Vec::new(), false);
            for (group, response) in answers {
                if response.errors.is_empty() {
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
                // Locking many keys takes a while, too, which is no wait.
                let since = *met_locks_at.get_or_insert(self.core.runtime.now());
                let waiter = self.waiter(kind, met_at, limits.waits_until(since));
                self.core.wait_for_locks(&mut call, locks, waiter).await?;
            }
            if pending.is_empty() {
                pending = std::mem::take(&mut later);
            }
        }
        let as_of = self.taken.lock().latest.max(self.reads_at());
        let before = known.into_iter().filter_map(|(key, as_of)| Some((key, as_of?))).collect();
        Ok(Held { primary, as_of, before })
    }

    /// As of when the server has locked a key, in answer to [`Self::request`].
    fn locked_as_of(&self, row: &PessimisticLockKeyResult) -> Timestamp {
        self.reads_at().max(Timestamp(row.locked_with_conflict_ts))
    }

    /// The server finds circles of transactions that wait for pessimistic locks. One that is being committed
    /// may wait for others unnoticed; it takes no longer than a round trip unless it is in such a circle.
    fn waiter(&self, lock_type: Op, met_at: Duration, until: Option<Duration>) -> Waiter<'static> {
        let may_be_circle = lock_type != Op::PessimisticLock && self.taken.lock().keys.len() > 1;
        let gives_way_at = may_be_circle.then_some(met_at + PATIENCE);
        Waiter::Writer { start_ts: self.start_ts, gives_way_at, until }
    }

    /// For locks as of the transaction's snapshot.
    fn request(&self, primary: &Bytes, mutations: Vec<Mutation>) -> PessimisticLockRequest {
        PessimisticLockRequest {
            mutations,
            primary_lock: primary.clone(),
            start_version: self.start_ts.get(),
            lock_ttl: self.core.lock_ttl_ms(self.begun),
            for_update_ts: self.reads_at().get(),
            min_commit_ts: self.reads_at().next().get(),
            ..Default::default()
        }
    }

    /// Notes keys that may be locked from now on; the primary.
    fn ask_for<'k>(
        self: &Arc<Self>,
        keys: impl IntoIterator<Item = &'k Bytes>,
    ) -> Result<Bytes, ClientError> {
        let mut taken = self.taken.lock();
        if taken.ended {
            // While this waited for its turn. Nobody would let the locks go.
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

    /// The key that decides about the transaction, if any was locked.
    fn primary(&self) -> Option<Bytes> {
        self.taken.lock().primary.clone()
    }

    /// When somebody else has committed a key after the transaction's snapshot and before it locked the key.
    pub(super) fn passed_at(&self, key: &[u8]) -> Option<Timestamp> {
        let as_of = self.taken.lock().keys.get(key).copied().flatten();
        as_of.filter(|as_of| *as_of > self.reads_at())
    }

    /// Lets all locks go because of `error`. Who would have closed a circle waits until they are gone: beginning again
    /// any earlier, it would close the next one.
    pub(super) async fn give_up(&self, error: &ClientError) {
        let released = self.release();
        if matches!(error, ClientError::Deadlock { .. }) {
            drop(self.core.runtime.timeout(PATIENCE, released).await);
        }
    }

    /// Lets all locks go, in the background. What it returns is closed when that is done.
    pub(super) fn release(&self) -> oneshot::Receiver<()> {
        let (done, released) = oneshot::channel();
        let ended = Taken { ended: true, ..Taken::default() };
        let keys = std::mem::replace(&mut *self.taken.lock(), ended).keys;
        if !keys.is_empty() {
            let (core, start_ts) = (self.core.clone(), self.start_ts);
            let keys = keys.into_keys().map(TxnKey).collect();
            self.core.leave(async move {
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

/// Heartbeats for as long as the transaction has locks.
async fn keep_alive(locks: Weak<Locks>, core: Arc<Core>) {
    loop {
        core.runtime.sleep(core.heartbeat_period()).await;
        let Some(locks) = locks.upgrade() else { return };
        let (start_ts, begun, primary) = (locks.start_ts, locks.begun, locks.primary());
        let lives_for = locks.options.lives_for.unwrap_or(OPEN_MAX);
        // It must not be this task that keeps them.
        drop(locks);
        match primary {
            Some(primary) if core.runtime.now().saturating_sub(begun) < lives_for => {
                core.heartbeat(start_ts, begun, &primary).await;
            }
            _ => return,
        }
    }
}

/// The lock that a write needs.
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
