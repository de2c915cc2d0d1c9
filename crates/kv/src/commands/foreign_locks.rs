//! The lock rule: a caller decides about a lock only if it may write every key that the lock names.
//!
//! Any other lock is foreign to it, and changes only as its primary says. The node asks the primary itself, by its own
//! time, and ignores the outcome and the time that the caller claims. Locks are classified under their latches, so one
//! cannot become foreign between the check and the write.
//!
//! With `auth` on, a command that passes on an outcome by start timestamp treats every lock so, because its caller
//! [may be misled](Origin::may_be_misled).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_auth::{Access, Need, Rights, Space};
use cribwork_mvcc::{Lock, LockInfo, LockKind, MvccError, ReadView, release_pessimistic_locks};
use cribwork_proto::kvrpcpb::{CheckTxnStatusRequest, Context};
use cribwork_proto::txn_status::PrimaryStatus;
use cribwork_types::{Cf, Timestamp, WriteBatch, key};

use crate::commands::decided_locks::{LOCKS_PER_PROPOSAL, resolve_decided};
use crate::request::context::all_inside;
use crate::request::failure::Failure;
use crate::request::kind::Kind;
use crate::request::masking::is_foreign;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::latching::txn_keys;
use crate::scheduler::relay::RELAYED;
use crate::scheduler::snapshot::RangeSnapshot;

/// Attempts to reach the leader of a primary, and the pause between them. The directory lags briefly behind a split.
const STATUS_ATTEMPTS: usize = 3;
const STATUS_PAUSE: Duration = Duration::from_millis(20);

/// What the primary says about a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Committed(Timestamp),
    RolledBack,
    /// With `is_pushed`, it commits above the reader that asked.
    Alive {
        ttl_ms: u64,
        is_pushed: bool,
    },
}

fn load(snapshot: &RangeSnapshot<'_>, plain: &[u8]) -> Result<Option<Lock>, MvccError> {
    let stored = snapshot.view.get(Cf::Lock, &key::encode(plain))?;
    Ok(stored.map(Lock::decode).transpose()?)
}

/// True if `origin` may write `key`, and so may leave a rollback record there.
pub(super) fn may_write(origin: &Origin, key: &[u8]) -> bool {
    origin.restriction().is_none_or(|rights| rights.allows(Access::Write, Space::Txn, key))
}

/// The lock on `key`, if it is foreign and its start timestamp `is_wanted`.
pub(super) fn foreign_lock(
    snapshot: &RangeSnapshot<'_>,
    rights: Option<&Rights>,
    key: &Bytes,
    is_wanted: impl Fn(Timestamp) -> bool,
) -> Result<Option<LockInfo>, Failure> {
    let Some(rights) = rights else { return Ok(None) };
    let lock = load(snapshot, key)?.filter(|lock| {
        is_wanted(lock.start_ts) && is_foreign(rights, key, &lock.primary, &lock.secondaries)
    });
    Ok(lock.map(|lock| lock.info(key.clone())))
}

/// Divides `keys` into those that the caller may act on, and the foreign locks of the wanted transactions.
pub(super) fn partition<'k>(
    snapshot: &RangeSnapshot<'_>,
    rights: Option<&Rights>,
    keys: &'k [Bytes],
    is_wanted: impl Fn(Timestamp) -> bool,
) -> Result<(Cow<'k, [Bytes]>, Vec<LockInfo>), Failure> {
    if rights.is_none() {
        return Ok((Cow::Borrowed(keys), Vec::new()));
    }
    let (mut own, mut foreign) = (Vec::new(), Vec::new());
    for key in keys {
        match foreign_lock(snapshot, rights, key, &is_wanted)? {
            Some(lock) => foreign.push(lock),
            None => own.push(key.clone()),
        }
    }
    Ok((Cow::Owned(own), foreign))
}

/// Refuses a command of transaction `start_ts` if that transaction has a foreign lock on one of `keys`.
pub(super) fn refuse_foreign<'k>(
    snapshot: &RangeSnapshot<'_>,
    origin: &Origin,
    kind: Kind,
    keys: impl IntoIterator<Item = &'k Bytes>,
    start_ts: Timestamp,
) -> Result<(), Failure> {
    let Some(rights) = origin.restriction() else { return Ok(()) };
    for key in keys {
        if foreign_lock(snapshot, Some(rights), key, |ts| ts == start_ts)?.is_some() {
            return refuse(origin, kind, Need::Lock);
        }
    }
    Ok(())
}

/// Refuses and audits a command that turns out to lack `need`.
pub(super) fn refuse(origin: &Origin, kind: Kind, need: Need) -> Result<(), Failure> {
    origin.tenant.iter().try_for_each(|tenant| Ok(tenant.check(kind.name(), |_| Err(need))?))
}

/// Resolves those locks of the wanted transactions on `keys` whose own primaries say that they are over.
pub(super) async fn resolve_by_primaries(
    scheduler: &Arc<Scheduler>,
    context: Option<&Context>,
    keys: &[Bytes],
    is_wanted: impl Fn(&Lock) -> bool + Sync,
) -> Result<(), Failure> {
    let found = scheduler.write(context, txn_keys(keys.iter()), |snapshot| {
        all_inside(snapshot.range, keys)?;
        let mut locks = Vec::new();
        for key in keys {
            locks
                .extend(load(snapshot, key)?.filter(&is_wanted).map(|lock| lock.info(key.clone())));
        }
        Ok((WriteBatch::new(), locks))
    });
    resolve_finished(scheduler, context, found.await?).await
}

/// Resolves those of `locks` whose transactions have finished or expired.
pub(super) async fn resolve_finished(
    scheduler: &Arc<Scheduler>,
    context: Option<&Context>,
    locks: Vec<LockInfo>,
) -> Result<(), Failure> {
    let mut groups: BTreeMap<_, (LockInfo, Vec<Bytes>)> = BTreeMap::new();
    for lock in locks {
        let alike = (lock.lock_version, lock.primary.clone(), lock.kind == LockKind::Pessimistic);
        let key = lock.key.clone();
        groups.entry(alike).or_insert((lock, Vec::new())).1.push(key);
    }
    for (lock, keys) in groups.into_values() {
        // The caller has usually seen the transaction end. Only its expiry takes a new timestamp.
        let status = match ask_at(scheduler, &lock, Timestamp::ZERO, lock.lock_version).await? {
            Status::Alive { .. } => ask_primary(scheduler, &lock, Timestamp::ZERO).await?,
            ended => ended,
        };
        for keys in keys.chunks(LOCKS_PER_PROPOSAL) {
            apply(scheduler, context, &lock, keys, status).await?;
        }
    }
    Ok(())
}

/// Asks the primary of a foreign lock, and resolves the lock if its transaction is over. A live transaction is pushed
/// above `reader`, unless that is zero.
pub(super) async fn follow_primary(
    scheduler: &Arc<Scheduler>,
    context: Option<&Context>,
    lock: &LockInfo,
    reader: Timestamp,
) -> Result<Status, Failure> {
    let status = ask_primary(scheduler, lock, reader).await?;
    apply(scheduler, context, lock, std::slice::from_ref(&lock.key), status).await?;
    Ok(status)
}

async fn ask_primary(
    scheduler: &Scheduler,
    lock: &LockInfo,
    reader: Timestamp,
) -> Result<Status, Failure> {
    let now = scheduler.ranges.tso(1).await.map_err(|_| unreachable(scheduler))?;
    ask_at(scheduler, lock, reader, now).await
}

/// The cause is left out, because it may name the primary.
fn unreachable(scheduler: &Scheduler) -> Failure {
    scheduler.busy("the primary of a lock cannot be reached")
}

/// Asks the primary of `lock`, which rolls its transaction back if that has expired at `now`.
async fn ask_at(
    scheduler: &Scheduler,
    lock: &LockInfo,
    reader: Timestamp,
    now: Timestamp,
) -> Result<Status, Failure> {
    let is_pessimistic = lock.kind == LockKind::Pessimistic;
    // A pessimistic lock may name an abandoned primary, where a push would promise nothing. Pushes into the future
    // could keep a transaction from ever committing.
    let may_push = !is_pessimistic && (reader <= now || reader == Timestamp::MAX);
    let expiry_ms = lock.lock_version.physical_ms().saturating_add(lock.ttl_ms);
    let request = CheckTxnStatusRequest {
        primary_key: lock.primary.clone(),
        lock_ts: lock.lock_version.get(),
        caller_start_ts: if may_push { reader.get() } else { 0 },
        current_ts: now.get(),
        // The primary may be prewritten last, so a missing one means a rollback only once this lock has expired.
        rollback_if_not_exist: expiry_ms < now.physical_ms(),
        resolving_pessimistic_lock: is_pessimistic,
        ..CheckTxnStatusRequest::default()
    };
    Ok(status_of(check_primary(scheduler, request).await?, lock))
}

/// Sends `request` to the leader of its primary, as this node.
pub(super) async fn check_primary(
    scheduler: &Scheduler,
    request: CheckTxnStatusRequest,
) -> Result<PrimaryStatus, Failure> {
    let request = CheckTxnStatusRequest {
        // By TiKV's rules, which tell a final primary from one that a pessimistic lock names.
        context: Some(Context { request_source: RELAYED.to_owned(), ..Context::default() }),
        verify_is_primary: true,
        ..request
    };
    for _ in 0..STATUS_ATTEMPTS {
        #[expect(clippy::disallowed_methods, reason = "`PrimaryStatus` checks the response")]
        let response = scheduler.ranges.check_status(request.clone()).await;
        if let Ok(Ok(primary)) = response.map(PrimaryStatus::of) {
            return Ok(primary);
        }
        scheduler.runtime.sleep(STATUS_PAUSE).await;
    }
    Err(unreachable(scheduler))
}

/// What the status of its primary means for `lock`.
fn status_of(primary: PrimaryStatus, lock: &LockInfo) -> Status {
    // Clients take a TTL of zero for a finished transaction.
    let alive = |ttl_ms: u64, is_pushed| Status::Alive { ttl_ms: ttl_ms.max(1), is_pushed };
    match primary {
        // The transaction has abandoned this primary, so the lock is stale.
        PrimaryStatus::NotPrimary(_) if lock.kind == LockKind::Pessimistic => Status::RolledBack,
        PrimaryStatus::NotPrimary(_) | PrimaryStatus::Missing => alive(lock.ttl_ms, false),
        PrimaryStatus::Locked { ttl_ms, is_pushed, .. } => alive(ttl_ms, is_pushed),
        PrimaryStatus::Committed(commit_ts) => Status::Committed(commit_ts),
        PrimaryStatus::RolledBack => Status::RolledBack,
    }
}

/// Applies `status` to the locks on `keys` that still have the transaction and the primary of `asked`.
async fn apply(
    scheduler: &Arc<Scheduler>,
    context: Option<&Context>,
    asked: &LockInfo,
    keys: &[Bytes],
    status: Status,
) -> Result<(), Failure> {
    let commit_ts = match status {
        Status::Committed(commit_ts) => Some(commit_ts),
        Status::RolledBack => None,
        Status::Alive { .. } => return Ok(()),
    };
    let start_ts = asked.lock_version;
    let write = scheduler.write(context, txn_keys(keys.iter()), |snapshot| {
        all_inside(snapshot.range, keys)?;
        let mut unchanged = Vec::with_capacity(keys.len());
        for key in keys {
            if load(snapshot, key)?.is_some_and(|lock| lock.primary == asked.primary) {
                unchanged.push(key.clone());
            }
        }
        // The status of a pessimistic lock says nothing about a prewrite that has replaced it.
        if asked.kind == LockKind::Pessimistic {
            let batch =
                release_pessimistic_locks(&snapshot.view, &unchanged, start_ts, Timestamp::MAX)?;
            return Ok((batch, ()));
        }
        Ok((resolve_decided(snapshot, &[(start_ts, commit_ts)].into(), &unchanged)?, ()))
    });
    write.await
}
