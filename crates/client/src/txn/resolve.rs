//! Lock resolution: on encountering another transaction's lock, check that transaction's status at its primary, then
//! resolve the lock or wait.
//!
//! A transaction is committed if its primary is committed, rolled back if its primary has a rollback record (which
//! rejects late prewrites), and alive until its primary lock expires. An *async commit* transaction is committed as
//! soon as all its keys are locked, so the status of an expired one is determined by checking every secondary.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::deadlock::WaitForEntry;
use cribwork_proto::kvrpcpb::{self, LockInfo};
use cribwork_proto::response::{CheckErrors, ResponseError};
use cribwork_proto::txn_status::{AsyncCommitStatus, PrimaryStatus, SecondaryLocks, is_own};
use cribwork_types::Timestamp;
use cribwork_types::mutant;
use futures_util::StreamExt;

use crate::error::{ClientError, Conflict, Wait, denied, refused, undetermined};
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::routing::send::{TxnKey, txn_route_key};
use crate::routing::status_cache::{TxnId, TxnStatus};

/// Most transactions that one call resolves concurrently.
const RESOLVED_AT_ONCE: usize = 16;
/// How TiKV begins the `abort` of an error that has no field of its own, such as `ApiVersionNotMatched`. It uses
/// `retryable` for those that are worth another attempt.
const TIKV_REFUSAL: &str = "Error(";

/// The caller that encountered the locks, and its wait policy.
pub(super) enum Waiter {
    /// A snapshot read. With `pushes`, it pushes the holder's commit timestamp above `ts`. It does not push at first:
    /// that costs the holder a write and often another timestamp, and most holders finish sooner.
    Reader { ts: Timestamp, pushes: bool },
    /// A prewrite or lock request. From `gives_way_at` (runtime clock) it no longer waits for older transactions;
    /// `None` if it holds no locks itself.
    Writer {
        start_ts: Timestamp,
        gives_way_at: Option<Duration>,
        /// If set, it waits for no transaction after this time.
        until: Option<Duration>,
    },
    /// A read refresh at `to` by a transaction that holds locks. It pushes younger transactions, and
    /// waits for older ones until `gives_way_at` (runtime clock). If it could push older ones too, two transactions
    /// could push each other forever.
    Refresher { start_ts: Timestamp, to: Timestamp, gives_way_at: Duration },
}

impl Waiter {
    /// Returns the timestamp that `holder` is pushed above; zero for no push.
    fn push_ts(&self, holder: u64) -> u64 {
        match self {
            Waiter::Reader { ts, pushes: true, .. } => ts.get(),
            Waiter::Refresher { start_ts, to, .. } if holder > start_ts.get() => to.get(),
            Waiter::Reader { .. } | Waiter::Writer { .. } | Waiter::Refresher { .. } => 0,
        }
    }

    /// True if the caller must stop waiting for `holder`. Writers that hold locks and wait for each other would
    /// deadlock until one times out. If only the older one waits, no cycle can form (wait-die: Rosenkrantz, Stearns,
    /// Lewis, System Level Concurrency Control, 1978).
    fn stops_waiting(&self, holder: u64, now: Duration) -> bool {
        match self {
            Waiter::Reader { .. } => false,
            Waiter::Writer { start_ts, gives_way_at, until } => {
                let is_past = |at: &Option<Duration>| at.is_some_and(|at| now >= at);
                is_past(until) || (holder < start_ts.get() && is_past(gives_way_at))
            }
            Waiter::Refresher { gives_way_at, .. } => now >= *gives_way_at,
        }
    }
}

/// Returns the lock that a key error reports, or converts the error to a [`ClientError`].
pub(super) fn key_failure(error: kvrpcpb::KeyError) -> Result<LockInfo, ClientError> {
    if let Some(lock) = error.locked {
        return Ok(lock);
    }
    if let Some(conflict) = error.conflict {
        let reason = conflict.reason();
        if reason == kvrpcpb::write_conflict::Reason::SelfRolledBack {
            // Another client found its locks expired.
            let why = "another transaction has rolled it back".to_owned();
            return Err(ClientError::Aborted { why });
        }
        return Err(ClientError::Conflict(Box::new(Conflict {
            key: conflict.key,
            start_ts: Timestamp(conflict.start_ts),
            winner_start_ts: Timestamp(conflict.conflict_ts),
            winner_commit_ts: Timestamp(conflict.conflict_commit_ts),
            read_only: false,
            reason,
        })));
    }
    if let Some(exists) = error.already_exist {
        return Err(ClientError::AlreadyExists { key: exists.key });
    }
    if let Some(deadlock) = error.deadlock {
        let wait = |wait: WaitForEntry| Wait {
            waiter: Timestamp(wait.txn),
            holder: Timestamp(wait.wait_for_txn),
            key: wait.key,
        };
        let mut waits: Vec<_> = deadlock.wait_chain.into_iter().map(wait).collect();
        // The rejected wait is the last in the chain, or the first if the node is of an older release.
        let rejected = waits.iter().position(|wait| wait.holder.get() == deadlock.lock_ts);
        waits.rotate_left(rejected.unwrap_or(0));
        return Err(ClientError::Deadlock { waits });
    }
    if let Some(unknown) = undetermined("transaction", &error.abort) {
        return Err(unknown);
    }
    // Not retryable: another attempt would be rejected too.
    if let Some(refusal) = refused(&error.abort) {
        return Err(refusal);
    }
    if error.abort.starts_with(TIKV_REFUSAL) {
        return Err(ClientError::server(error.abort));
    }
    let why = if !error.abort.is_empty() {
        error.abort
    } else if !error.retryable.is_empty() {
        error.retryable
    } else {
        format!("{error:?}")
    };
    Err(ClientError::Aborted { why })
}

impl Core {
    /// Resolves the `locks` of finished transactions, and backs off if a live transaction still blocks the waiter.
    /// Returns the locks whose transactions the waiter has pushed, which it may ignore.
    pub(super) async fn wait_for_locks(
        &self,
        call: &mut Call,
        locks: Vec<LockInfo>,
        waiter: Waiter,
    ) -> Result<Vec<LockInfo>, ClientError> {
        // Group by primary and lock type too: a pessimistic lock may name a primary that its transaction has since
        // abandoned, whose status says nothing about the other locks.
        let mut by_txn: BTreeMap<(u64, Bytes, bool), Vec<LockInfo>> = BTreeMap::new();
        for lock in locks {
            let alike = (lock.lock_version, lock.primary_lock.clone(), is_pessimistic(&lock));
            by_txn.entry(alike).or_default().push(lock);
        }
        let (left, mut asked) = (call.remaining(&*self.runtime), Vec::new());
        for ((start_ts, ..), locks) in by_txn {
            let caller = waiter.push_ts(start_ts);
            // Use separate calls: a response lost here does not make the caller's outcome unknown.
            let mut call = Call::new(&*self.runtime, "resolve", Effect::Idempotent, left);
            asked.push(async move { (self.resolve_txn(&mut call, &locks, caller).await, locks) });
        }
        let mut outcomes = futures_util::stream::iter(asked).buffer_unordered(RESOLVED_AT_ONCE);
        let (mut blocking, mut pushed) = (None, Vec::new());
        while let Some((status, locks)) = outcomes.next().await {
            let Some(first) = locks.first() else { continue };
            match status
                .map_err(|error| self.timeout_as_locked(error.known_not_committed(), first))?
            {
                TxnStatus::Committed(_) | TxnStatus::RolledBack => {}
                TxnStatus::Alive { pushed: true } if waiter.push_ts(first.lock_version) > 0 => {
                    pushed.extend(locks);
                }
                TxnStatus::Alive { .. } => {
                    if waiter.stops_waiting(first.lock_version, self.runtime.now()) {
                        return Err(self.locked(first));
                    }
                    blocking = Some(first.clone());
                }
            }
        }
        drop(outcomes);
        let Some(lock) = blocking else {
            // Bounds a call that keeps encountering new locks.
            return match call.remaining(&*self.runtime).is_zero() {
                true => Err(call.timeout_error("too many locks".to_owned())),
                false => Ok(pushed),
            };
        };
        let why = format!("locked by transaction {}", lock.lock_version);
        let paused =
            call.pause(&*self.runtime, vec![RetryReason::new(RetryDelay::Lock, why)]).await;
        // The call has recorded any lost response. Report the lock, which caused the timeout.
        paused.map_err(|error| self.timeout_as_locked(error.known_not_committed(), &lock))?;
        Ok(pushed)
    }

    /// Checks the status of the transaction that holds `locks`, and resolves them if it has finished. The locks have
    /// one type and one primary. `caller` is the timestamp to push the transaction above, or zero.
    async fn resolve_txn(
        &self,
        call: &mut Call,
        locks: &[LockInfo],
        caller: u64,
    ) -> Result<TxnStatus, ClientError> {
        let Some(first) = locks.first() else { return Ok(TxnStatus::RolledBack) };
        let status = self.txn_status(call, first, caller).await?;
        match status {
            TxnStatus::Committed(commit_ts) => {
                self.finish(call, first.lock_version, commit_ts, locks).await?;
            }
            TxnStatus::RolledBack if is_pessimistic(first) => {
                self.pessimistic_rollback(call, first.lock_version, locks).await?;
            }
            TxnStatus::RolledBack => self.finish(call, first.lock_version, 0, locks).await?,
            TxnStatus::Alive { .. } => {}
        }
        Ok(status)
    }

    fn locked(&self, lock: &LockInfo) -> ClientError {
        let holder = Timestamp(lock.lock_version);
        let age_ms = self.runtime.wall_ms().saturating_sub(holder.physical_ms());
        ClientError::Locked {
            key: lock.key.clone(),
            holder,
            primary: lock.primary_lock.clone(),
            age: Duration::from_millis(age_ms),
        }
    }

    /// Turns a timeout during lock resolution into [`ClientError::Locked`].
    fn timeout_as_locked(&self, error: ClientError, lock: &LockInfo) -> ClientError {
        match error {
            ClientError::Timeout { .. } => self.locked(lock),
            error => error,
        }
    }

    async fn txn_status(
        &self,
        call: &mut Call,
        lock: &LockInfo,
        caller: u64,
    ) -> Result<TxnStatus, ClientError> {
        if mutant!("roll-back-committed") {
            return Ok(TxnStatus::RolledBack);
        }
        if let Some(status) = self.statuses.get(&TxnId::of(lock)) {
            return Ok(status);
        }
        let now = self.timestamp(call).await?;
        let started_ms = Timestamp(lock.lock_version).physical_ms();
        // Saturating: a TTL of `u64::MAX` means that the lock never expires.
        let is_over = |ttl_ms: u64| started_ms.saturating_add(ttl_ms) < now.physical_ms();
        let expired = lock.lock_ttl == 0 || is_over(lock.lock_ttl);
        let request = kvrpcpb::CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            caller_start_ts: caller,
            current_ts: if lock.lock_ttl == 0 { u64::MAX } else { now.get() },
            // Until the lock expires, a missing primary may just not be prewritten yet.
            rollback_if_not_exist: expired,
            verify_is_primary: true,
            ..Default::default()
        };
        let primary = txn_route_key(&lock.primary_lock);
        let response = self.send_key(call, &primary, &request).await?;
        Ok(match PrimaryStatus::of(response).map_err(unresolved)? {
            // The transaction abandoned this primary and later locked it as a secondary. Its earlier locks are stale
            // however long it stays alive, and nothing else would remove them.
            PrimaryStatus::NotPrimary(_) if is_pessimistic(lock) => TxnStatus::RolledBack,
            PrimaryStatus::NotPrimary(_) | PrimaryStatus::Missing => {
                TxnStatus::Alive { pushed: false }
            }
            PrimaryStatus::Committed(commit_ts) => {
                self.statuses.insert(TxnId::of(lock), commit_ts.get());
                TxnStatus::Committed(commit_ts.get())
            }
            PrimaryStatus::RolledBack => {
                // Do not cache this for a pessimistic lock: its transaction may choose another primary and commit.
                if !is_pessimistic(lock) {
                    self.statuses.insert(TxnId::of(lock), 0);
                }
                TxnStatus::RolledBack
            }
            PrimaryStatus::Locked { lock, ttl_ms, .. }
                if lock.use_async_commit && is_over(ttl_ms) =>
            {
                self.async_commit_status(call, request, lock, None).await?
            }
            PrimaryStatus::Locked { is_pushed, .. } => TxnStatus::Alive { pushed: is_pushed },
        })
    }

    /// Forces the outcome of a 1PC or async commit transaction. Returns its commit timestamp, or `None` if it can never
    /// commit. `keys` are all keys that it locks, and `status_check` rolls back its primary.
    pub(super) async fn force_outcome(
        &self,
        call: &mut Call,
        status_check: kvrpcpb::CheckTxnStatusRequest,
        keys: Vec<Bytes>,
    ) -> Result<Option<Timestamp>, ClientError> {
        let primary = LockInfo {
            primary_lock: status_check.primary_key.clone(),
            lock_version: status_check.lock_ts,
            secondaries: keys,
            ..Default::default()
        };
        let locks: Vec<_> =
            primary.secondaries.iter().map(|key| lock_of(&primary, key.clone())).collect();
        // The start timestamp is this client's own, so all of these locks are the transaction's.
        match self.async_commit_status(call, status_check, primary, Some(locks)).await? {
            TxnStatus::Committed(commit_ts) => Ok(Some(Timestamp(commit_ts))),
            TxnStatus::RolledBack => Ok(None),
            TxnStatus::Alive { .. } => {
                Err(ClientError::Aborted { why: "its outcome is still undecided".to_owned() })
            }
        }
    }

    /// Determines the status of an expired async commit transaction from its secondaries. Checking an unlocked
    /// secondary writes a rollback record, which prevents a late prewrite. Resolves the primary, and `locks` or else
    /// the transaction's locks that the check has found.
    async fn async_commit_status(
        &self,
        call: &mut Call,
        mut status_check: kvrpcpb::CheckTxnStatusRequest,
        primary: LockInfo,
        locks: Option<Vec<LockInfo>>,
    ) -> Result<TxnStatus, ClientError> {
        let start_ts = primary.lock_version;
        let keys: Vec<TxnKey> = primary.secondaries.iter().cloned().map(TxnKey).collect();
        let responses = self
            .send_grouped(call, keys, |group| kvrpcpb::CheckSecondaryLocksRequest {
                keys: group.iter().map(|key| key.0.clone()).collect(),
                start_version: start_ts,
                context: None,
            })
            .await?;
        let responses = responses.into_iter().map(|(group, response)| (group.len(), response));
        let found = SecondaryLocks::of(responses).map_err(unresolved)?;
        let committed = match found.status(&primary) {
            AsyncCommitStatus::Committed(ts) | AsyncCommitStatus::Prewritten(ts) => ts.get(),
            AsyncCommitStatus::Incomplete => 0,
            AsyncCommitStatus::TwoPhase => {
                status_check.force_sync_commit = true;
                let key = txn_route_key(&status_check.primary_key);
                let response = self.send_key(call, &key, &status_check).await?;
                match PrimaryStatus::of(response).map_err(unresolved) {
                    Ok(PrimaryStatus::Committed(ts)) => ts.get(),
                    Ok(PrimaryStatus::RolledBack) => 0,
                    Ok(_) | Err(ClientError::Aborted { .. }) => {
                        return Ok(TxnStatus::Alive { pushed: false });
                    }
                    Err(denial) => return Err(denial),
                }
            }
        };
        // Later readers check the primary lock, so resolve it with the secondaries.
        let mut locks = locks.unwrap_or_else(|| found.into_locks());
        locks.retain(|lock| is_own(&primary, lock));
        locks.push(lock_of(&primary, primary.primary_lock.clone()));
        self.finish(call, start_ts, committed, &locks).await?;
        self.statuses.insert(TxnId::of(&primary), committed);
        match committed {
            0 => Ok(TxnStatus::RolledBack),
            commit_ts => Ok(TxnStatus::Committed(commit_ts)),
        }
    }

    /// Removes pessimistic locks, but not prewrite locks that have replaced them: the transaction may be alive and have
    /// prewritten the keys under another primary.
    async fn pessimistic_rollback(
        &self,
        call: &mut Call,
        start_ts: u64,
        locks: &[LockInfo],
    ) -> Result<(), ClientError> {
        let for_update_ts = locks.iter().map(|lock| lock.lock_for_update_ts).max().unwrap_or(0);
        let keys = locks.iter().map(|lock| TxnKey(lock.key.clone())).collect();
        let responses = self
            .send_grouped(call, keys, |group| kvrpcpb::PessimisticRollbackRequest {
                start_version: start_ts,
                for_update_ts,
                keys: group.iter().map(|key| key.0.clone()).collect(),
                context: None,
            })
            .await?;
        all_resolved(responses)
    }

    /// Commits the locks of a finished transaction at `commit_ts`, or rolls them back if that is 0.
    async fn finish(
        &self,
        call: &mut Call,
        start_ts: u64,
        commit_ts: u64,
        locks: &[LockInfo],
    ) -> Result<(), ClientError> {
        let keys = locks.iter().map(|lock| TxnKey(lock.key.clone())).collect();
        let responses = self
            .send_grouped(call, keys, |group| kvrpcpb::ResolveLockRequest {
                start_version: start_ts,
                commit_version: commit_ts,
                keys: group.iter().map(|key| key.0.clone()).collect(),
                ..Default::default()
            })
            .await?;
        all_resolved(responses)
    }
}

fn all_resolved<G>(responses: Vec<(G, impl CheckErrors)>) -> Result<(), ClientError> {
    responses.into_iter().try_for_each(|(_, it)| it.check_errors().map(drop).map_err(unresolved))
}

/// Converts the error of a request that resolves a lock. A new transaction may succeed, unless a right is missing.
fn unresolved(error: ResponseError) -> ClientError {
    match error {
        ResponseError::Key(error) => denied(&error.abort)
            .unwrap_or_else(|| ClientError::Aborted { why: format!("{error:?}") }),
        ResponseError::Routing(error) => ClientError::Aborted { why: error.message },
    }
}

fn is_pessimistic(lock: &LockInfo) -> bool {
    lock.lock_type() == kvrpcpb::Op::PessimisticLock
}

fn lock_of(primary: &LockInfo, key: Bytes) -> LockInfo {
    LockInfo { key, secondaries: Vec::new(), ..primary.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_errors_become_what_they_mean() {
        let exists = kvrpcpb::AlreadyExist { key: Bytes::from_static(b"k") };
        let error = kvrpcpb::KeyError { already_exist: Some(exists), ..Default::default() };
        assert!(matches!(key_failure(error), Err(ClientError::AlreadyExists { .. })));
        let error = kvrpcpb::KeyError { abort: "why".into(), ..Default::default() };
        assert_eq!(key_failure(error), Err(ClientError::Aborted { why: "why".into() }));
        let error = kvrpcpb::KeyError { abort: "refused: why".into(), ..Default::default() };
        let refusal = key_failure(error).unwrap_err();
        assert_eq!(refusal, ClientError::server("why".into()));
        assert!(!refusal.is_transaction_retryable());
        let abort = "Error(ApiVersionNotMatched { cmd: scan })".to_owned();
        let refusal = key_failure(kvrpcpb::KeyError { abort, ..Default::default() }).unwrap_err();
        assert!(!refusal.is_transient(), "{refusal}");
    }
}
