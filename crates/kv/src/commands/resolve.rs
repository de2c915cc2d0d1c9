//! `ResolveLock`: commits or rolls back the locks that transactions left behind.
//!
//! The keys may be known only after a scan of the range. So each round scans first, then latches the keys that it found
//! and evaluates again, which picks up any change in between.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_auth::{Access, Space};
use cribwork_mvcc::{
    Lock, LockKind, MvccError, ResolveParams, release_pessimistic_locks, resolve_locks,
};
use cribwork_proto::keyspace::{Scope, scope_of};
use cribwork_proto::kvrpcpb::{Context, ResolveLockRequest, ResolveLockResponse};
use cribwork_types::{Cf, KeyRange, Mutation, Timestamp, WriteBatch, key, mutant};
use tokio::task::yield_now;

use crate::commands::decided_locks::{
    DECIDED, LOCKS_PER_PROPOSAL, Txns, resolve_decided, resolve_exactly,
};
use crate::commands::foreign_locks::resolve_by_primaries;
use crate::request::checks;
use crate::request::context::{all_inside, txn_span};
use crate::request::failure::Failure;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::disk_reads::StepKind;
use crate::scheduler::latching::txn_keys;

/// Converts a commit timestamp from the wire, where zero means rolled back.
fn commit_ts_of(commit_ts: u64) -> Option<Timestamp> {
    (commit_ts != 0).then_some(Timestamp(commit_ts))
}

fn txns(request: &ResolveLockRequest) -> Txns {
    match request.txn_infos.is_empty() {
        true => {
            Txns::from([(Timestamp(request.start_version), commit_ts_of(request.commit_version))])
        }
        false => request
            .txn_infos
            .iter()
            .map(|info| (Timestamp(info.txn), commit_ts_of(info.status)))
            .collect(),
    }
}

impl Command for ResolveLockRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<ResolveLockResponse, Failure> {
        checks::keys(&self.keys)?;
        checks::count(self.txn_infos.len())?;
        let (txns, context) = (txns(&self), self.context.as_ref());
        if let Some(newest) = txns.values().flatten().max() {
            scheduler.check_commit_ts(*newest).await?;
        }
        for keys in self.keys.chunks(LOCKS_PER_PROPOSAL) {
            resolve_keys(scheduler, context, origin, &txns, keys).await?;
        }
        if self.keys.is_empty() {
            let mut locked = LockedKeys::new(scheduler, context, origin, Access::Read, &txns);
            while let Some(keys) = locked.next().await? {
                resolve_keys(scheduler, context, origin, &txns, &keys).await?;
            }
        }
        Ok(ResolveLockResponse::default())
    }
}

/// Removes all pessimistic locks that `start_ts` took in the range at or before `for_update_ts`. client-go requests
/// this, with a `PessimisticRollback` without keys, when it has found one lock of a dead transaction.
pub(crate) async fn release_in_range(
    scheduler: &Arc<Scheduler>,
    context: Option<&Context>,
    origin: &Origin,
    start_ts: Timestamp,
    for_update_ts: Timestamp,
) -> Result<(), Failure> {
    let txns = Txns::from([(start_ts, None)]);
    let mut locked = LockedKeys::new(scheduler, context, origin, Access::Write, &txns);
    while let Some(keys) = locked.next().await? {
        if origin.may_be_misled() {
            let is_named =
                |lock: &Lock| lock.start_ts == start_ts && lock.kind == LockKind::Pessimistic;
            resolve_by_primaries(scheduler, context, &keys, is_named).await?;
            continue;
        }
        let write = scheduler.write(context, txn_keys(keys.iter()), |snapshot| {
            all_inside(snapshot.range, &keys)?;
            Ok((release_pessimistic_locks(&snapshot.view, &keys, start_ts, for_update_ts)?, ()))
        });
        write.await?;
    }
    Ok(())
}

/// Pages through the keys of a range that the given transactions have locked, and to which the caller has `access`.
struct LockedKeys<'r> {
    scheduler: &'r Scheduler,
    context: Option<&'r Context>,
    origin: &'r Origin,
    access: Access,
    /// All as rolled back: a commit could fail on a key that the caller may not learn.
    txns: Txns,
    resume: Option<Bytes>,
    done: bool,
}

impl<'r> LockedKeys<'r> {
    fn new(
        scheduler: &'r Scheduler,
        context: Option<&'r Context>,
        origin: &'r Origin,
        access: Access,
        txns: &Txns,
    ) -> Self {
        let txns = txns.keys().map(|start_ts| (*start_ts, None)).collect();
        Self { scheduler, context, origin, access, txns, resume: None, done: false }
    }

    /// The next keys (plain): at least one, and at most as many as one proposal may hold.
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Failure> {
        while !self.done {
            let target = self.scheduler.target(self.context)?;
            match self.resume {
                Some(_) => yield_now().await,
                None => self.scheduler.wait_for_parked(target.replica.range_id()).await?,
            }
            let handle = self.scheduler.read(&target).await?;
            let snapshot = self.scheduler.open(&target, &handle)?;
            let span = txn_span(snapshot.range, &KeyRange::all());
            let (txns, locks_max, resume) = (&self.txns, LOCKS_PER_PROPOSAL, self.resume.take());
            let params = ResolveParams { span: &span, txns, keys: None, locks_max, resume };
            let read = || resolve_locks(&snapshot.view, &params);
            let found = self.scheduler.disk.step(StepKind::Scan, read).await?;
            (self.done, self.resume) = (found.resume.is_none(), found.resume);
            let mut keys = keys_of(&found.batch)?;
            if scope_of(self.context) == Scope::Keyspace {
                keys.retain(|key| self.scheduler.keyspaces.owner_of(key).is_some());
            }
            if let Some(rights) = self.origin.restriction() {
                keys.retain(|key| rights.allows(self.access, Space::Txn, key));
            }
            if !keys.is_empty() {
                return Ok(Some(keys));
            }
        }
        Ok(None)
    }
}

/// The plain keys of the locks that `batch` resolves. Resolving a lock always deletes it.
fn keys_of(batch: &WriteBatch) -> Result<Vec<Bytes>, Failure> {
    let locks = batch.mutations.iter().filter_map(|mutation| match mutation {
        Mutation::Delete { cf: Cf::Lock, key } => Some(key),
        _ => None,
    });
    let plain = |encoded: &Bytes| key::decode(encoded).map(Bytes::from).map_err(MvccError::from);
    Ok(locks.map(plain).collect::<Result<_, _>>()?)
}

/// Resolves the locks of `txns` on `keys` (plain), which must fit into one proposal.
async fn resolve_keys(
    scheduler: &Arc<Scheduler>,
    context: Option<&Context>,
    origin: &Origin,
    txns: &Txns,
    keys: &[Bytes],
) -> Result<(), Failure> {
    if origin.may_be_misled() && !mutant!("outcome-believed") {
        let is_named = |lock: &Lock| txns.contains_key(&lock.start_ts);
        return Box::pin(resolve_by_primaries(scheduler, context, keys, is_named)).await;
    }
    let is_decided = context.is_some_and(|it| it.request_source == DECIDED);
    let write = scheduler.write(context, txn_keys(keys.iter()), |snapshot| {
        all_inside(snapshot.range, keys)?;
        let resolve = if is_decided { resolve_decided } else { resolve_exactly };
        Ok((resolve(snapshot, txns, keys)?, ()))
    });
    write.await
}
