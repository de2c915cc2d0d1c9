//! client-go's lock resolver: determines the status of a lock's transaction, and commits or rolls back the lock.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{
    Action, CheckSecondaryLocksRequest, CheckTxnStatusRequest, LockInfo, Op,
    PessimisticRollbackRequest, ResolveLockRequest,
};
use cribwork_types::Timestamp;

use super::call::{Backoff, Call};
use super::{Generation, GoClient, GoError};

/// The locks of a smaller transaction are resolved by key, those of a larger one by range.
const BY_KEY_BELOW: u64 = 16;

/// The transaction status, according to the primary key.
#[derive(Clone, Default)]
pub(super) struct Status {
    /// Zero unless the transaction is alive.
    ttl: u64,
    commit_ts: u64,
    action: Action,
    /// The primary lock, if it belongs to an async commit that the secondaries have to decide.
    async_primary: Option<LockInfo>,
}

impl Status {
    /// Whether the status holds for the whole transaction, and not only for one pessimistic lock.
    fn is_final(&self) -> bool {
        let rolled_back = matches!(
            self.action,
            Action::NoAction | Action::LockNotExistRollback | Action::TtlExpireRollback
        );
        self.ttl == 0 && (self.commit_ts > 0 || rolled_back)
    }
}

/// The request that met the locks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    /// A read of one key at this timestamp.
    Get(u64),
    /// A read of several keys at this timestamp.
    BatchGet(u64),
    /// A scan, or a prewrite, of the transaction with this start timestamp. It waits until the locks are gone.
    Blocked(u64),
    /// A request for a pessimistic lock. It pushes no commit timestamp.
    Locker,
}

impl Caller {
    fn start_ts(self) -> u64 {
        match self {
            Caller::Get(ts) | Caller::BatchGet(ts) | Caller::Blocked(ts) => ts,
            Caller::Locker => 0,
        }
    }

    /// Such a caller reads past the locks, and leaves their removal to a background task.
    fn passes_locks(self) -> bool {
        matches!(self, Caller::Get(_) | Caller::BatchGet(_))
    }
}

/// What the caller does next.
#[derive(Default)]
pub(super) struct Resolution {
    /// Milliseconds until the first live lock expires; zero to retry at once.
    pub(super) wait_ms: u64,
    /// Transactions whose locks a reader ignores.
    pub(super) ignored: Vec<u64>,
    /// Transactions whose locks a reader treats as committed values.
    pub(super) committed: Vec<u64>,
}

/// Remaining TTL at `now` of a lock of the transaction `start_ts`, milliseconds.
fn left_ms(start_ts: u64, ttl: u64, now: u64) -> u64 {
    let end_ms = Timestamp(start_ts).physical_ms().saturating_add(ttl);
    end_ms.saturating_sub(Timestamp(now).physical_ms())
}

fn is_pessimistic(lock: &LockInfo) -> bool {
    lock.lock_type() == Op::PessimisticLock
}

impl GoClient {
    pub(super) async fn resolve_locks(
        self: &Arc<Self>,
        call: &mut Call,
        locks: Vec<LockInfo>,
        caller: Caller,
    ) -> Result<Resolution, GoError> {
        let (mut resolution, mut waits) = (Resolution::default(), Vec::new());
        for lock in locks {
            let status = self.resolve(call, &lock, caller).await?;
            let pushed = status.action == Action::MinCommitTsPushed && caller.passes_locks();
            if status.ttl > 0 && !pushed {
                let now = self.recent_timestamp(call).await?;
                waits.push(left_ms(lock.lock_version, status.ttl, now));
            } else if (1..=caller.start_ts()).contains(&status.commit_ts) {
                resolution.committed.push(lock.lock_version);
            } else {
                resolution.ignored.push(lock.lock_version);
            }
        }
        resolution.wait_ms = waits.into_iter().min().unwrap_or_default();
        Ok(resolution)
    }

    /// Removes `lock` unless its transaction is alive.
    async fn resolve(
        self: &Arc<Self>,
        call: &mut Call,
        lock: &LockInfo,
        caller: Caller,
    ) -> Result<Status, GoError> {
        let mut status = self.status(call, lock, caller, false).await?;
        if let Some(primary) = status.async_primary.clone().filter(|_| status.ttl == 0) {
            if let Some((commit_ts, keys)) = self.recover(call, &primary).await? {
                self.findings.count("async_recoveries");
                status.commit_ts = commit_ts;
                // v2.0.7 keeps the primary in its cache, and asks the secondaries again for the next lock.
                status.async_primary.take_if(|_| self.generation == Generation::Current);
                self.resolved.lock().entry(lock.lock_version).or_insert_with(|| status.clone());
                self.finish(call, lock, commit_ts, Some(keys), caller).await?;
                return Ok(status);
            }
            status = self.status(call, lock, caller, true).await?;
        }
        if status.ttl > 0 {
            return Ok(status);
        }
        // CheckTxnStatus has removed the lock on the primary itself.
        let is_primary = lock.key == lock.primary_lock;
        let by_key = lock.txn_size < BY_KEY_BELOW || matches!(caller, Caller::Get(_));
        if is_pessimistic(lock) {
            if !is_primary {
                self.remove_pessimistic(call, lock).await?;
            }
        } else if !(by_key && is_primary) {
            let keys = by_key.then(|| vec![lock.key.clone()]);
            self.finish(call, lock, status.commit_ts, keys, caller).await?;
        }
        Ok(status)
    }

    /// Checks the primary, unless the status is cached. `force_sync` treats an async commit as a two-phase commit.
    async fn status(
        &self,
        call: &mut Call,
        lock: &LockInfo,
        caller: Caller,
        force_sync: bool,
    ) -> Result<Status, GoError> {
        let start_ts = lock.lock_version;
        let mut request = CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: start_ts,
            caller_start_ts: caller.start_ts(),
            current_ts: match lock.lock_ttl {
                0 => u64::MAX,
                _ => self.recent_timestamp(call).await?,
            },
            force_sync_commit: force_sync,
            resolving_pessimistic_lock: is_pessimistic(lock),
            verify_is_primary: self.generation == Generation::Current,
            ..Default::default()
        };
        let response = loop {
            if let Some(status) = self.resolved.lock().get(&start_ts) {
                return Ok(status.clone());
            }
            let mut response = self.send_to_key(call, &lock.primary_lock, &request).await?;
            let Some(error) = response.error.take() else { break response };
            if error.primary_mismatch.is_some() && is_pessimistic(lock) {
                return Ok(Status::default());
            }
            if error.txn_not_found.is_none() {
                return Err(GoError::Failed(format!("CheckTxnStatus: {error:?}")));
            }
            // The request for the primary may still be in flight.
            if left_ms(start_ts, lock.lock_ttl, self.recent_timestamp(call).await?) == 0 {
                call.check("the primary lock is missing")?;
                request.rollback_if_not_exist = true;
            } else if is_pessimistic(lock) {
                return Ok(Status { ttl: lock.lock_ttl, ..Status::default() });
            } else {
                call.back_off(Backoff::Region, "the primary lock is missing").await?;
            }
        };
        let mut status = Status {
            ttl: response.lock_ttl,
            commit_ts: response.commit_version,
            action: response.action(),
            async_primary: response.lock_info.filter(|it| it.use_async_commit && !force_sync),
        };
        if status.async_primary.is_some() {
            if left_ms(start_ts, status.ttl, self.recent_timestamp(call).await?) == 0 {
                status.ttl = 0;
            }
        } else if status.is_final() {
            self.resolved.lock().entry(start_ts).or_insert_with(|| status.clone());
        }
        Ok(status)
    }

    /// Decides an async commit whose primary lock has expired: its commit timestamp, zero for a rollback, and the keys
    /// to resolve. `None` if the transaction has fallen back to two phases.
    ///
    /// client-go never reads the key error of `CheckSecondaryLocks`. Fewer locks than keys end the transaction at the
    /// response's `commit_ts`, so a response that only has an error rolls it back.
    async fn recover(
        &self,
        call: &mut Call,
        primary: &LockInfo,
    ) -> Result<Option<(u64, Vec<Bytes>)>, GoError> {
        let start_version = primary.lock_version;
        let request = |keys| CheckSecondaryLocksRequest { context: None, keys, start_version };
        let responses = self.send_to_keys(call, primary.secondaries.clone(), request).await?;
        let (mut commit_ts, mut is_decided) = (primary.min_commit_ts, false);
        let mut locked = Vec::new();
        for (keys, response) in responses {
            if response.locks.len() < keys.len() {
                let found = response.commit_ts;
                let contradicts = match is_decided {
                    true => found != commit_ts,
                    false => found != 0 && found < commit_ts,
                };
                if contradicts {
                    let why = format!("async commit recovery finds {found} and {commit_ts}");
                    return Err(GoError::Failed(why));
                }
                (commit_ts, is_decided) = (found, true);
                continue;
            }
            for lock in response.locks {
                if lock.lock_version != start_version {
                    let what = format!("CheckSecondaryLocks of {start_version} names {lock:?}");
                    return Err(self.findings.violation(what));
                }
                if !lock.use_async_commit {
                    return Ok(None);
                }
                if !is_decided {
                    commit_ts = commit_ts.max(lock.min_commit_ts);
                }
                locked.push(lock.key);
            }
        }
        locked.push(primary.primary_lock.clone());
        Ok(Some((commit_ts, locked)))
    }

    /// Commits the locks of a transaction, or rolls them back if `commit_ts` is zero: those on `keys`, or else all in
    /// the range of `lock`.
    async fn finish(
        self: &Arc<Self>,
        call: &mut Call,
        lock: &LockInfo,
        commit_ts: u64,
        keys: Option<Vec<Bytes>>,
        caller: Caller,
    ) -> Result<(), GoError> {
        let (start_version, by_key) = (lock.lock_version, keys.is_some());
        let keys = keys.unwrap_or_else(|| vec![lock.key.clone()]);
        let request = move |keys| ResolveLockRequest {
            start_version,
            commit_version: commit_ts,
            keys: if by_key { keys } else { Vec::new() },
            ..Default::default()
        };
        self.findings.count(if by_key { "resolves_by_key" } else { "resolves_by_range" });
        if caller.passes_locks() {
            let (client, mut call) = (self.clone(), Call::new(call.rpc_error_percent));
            tokio::spawn(async move { client.send_to_keys(&mut call, keys, request).await });
            return Ok(());
        }
        let responses = self.send_to_keys(call, keys, request).await?;
        match responses.into_iter().find_map(|(_, response)| response.error) {
            Some(error) => Err(GoError::Failed(format!("ResolveLock: {error:?}"))),
            None => Ok(()),
        }
    }

    /// The current generation names no key: it wants all of the transaction's pessimistic locks in the range removed.
    async fn remove_pessimistic(&self, call: &mut Call, lock: &LockInfo) -> Result<(), GoError> {
        let keys = match self.generation {
            Generation::Old => vec![lock.key.clone()],
            Generation::Current => {
                self.findings.count("rollbacks_without_keys");
                Vec::new()
            }
        };
        let request = PessimisticRollbackRequest {
            context: None,
            start_version: lock.lock_version,
            for_update_ts: Some(lock.lock_for_update_ts).filter(|ts| *ts > 0).unwrap_or(u64::MAX),
            keys,
        };
        match self.send_to_key(call, &lock.key, &request).await?.errors.first() {
            Some(error) => Err(GoError::Failed(format!("PessimisticRollback: {error:?}"))),
            None => Ok(()),
        }
    }
}
