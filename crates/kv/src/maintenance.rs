//! What a node's background workers need from the service: garbage collection, change feeds, and sampling keys
//! for splits.
//!
//! GC cannot use the public RPCs alone. It has to order its work with the writes in flight, through the same latches
//! and `max_ts` as the commands.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_multiraft::{RaftError, ReadHandle};
use cribwork_mvcc::one_shot::{Change, OneShot, Outcome, Protocol, Step};
use cribwork_mvcc::{KeySpan, MvccError};
use cribwork_proto::keyspace::ALL_KEYSPACES;
use cribwork_proto::kvrpcpb::{Context, ResolveLockRequest};
use cribwork_rpc::ServerError;
use cribwork_rpc::admission::{Lane, Permit, Refusal, Requester};
use cribwork_types::{KeyRange, RangeDescriptor, RangeId, Timestamp, WriteBatch};

use crate::api::service::KvService;
pub use crate::commands::decided_locks::DECIDED;
#[doc(hidden)]
pub use crate::concurrency::deadlines::AppliedDeadlines;
use crate::concurrency::max_ts::ReadSet;
use crate::request::call::list;
use crate::request::context;
use crate::request::failure::{self, Failure};
pub use crate::request::load::key_form;
use crate::request::origin::Origin;
pub use crate::request::view::{UncachedView, View};
use crate::scheduler::Scheduler;
pub use crate::scheduler::flow_control::rate_at as write_rate;
use crate::scheduler::latching::txn_keys;
use crate::scheduler::one_shot::{Answer, Part};

/// All transactional keys of a range.
pub fn txn_span(range: &RangeDescriptor) -> KeySpan {
    context::txn_span(range, &KeyRange::all())
}

/// The maintenance operations of one store's service. Cheap to clone.
#[derive(Clone)]
pub struct Maintenance {
    scheduler: Arc<Scheduler>,
}

impl Maintenance {
    /// A handle to `service`. It spawns no task.
    pub fn new(service: &KvService) -> Self {
        Self { scheduler: service.scheduler.clone() }
    }

    /// The context for an internal write. The write fails unless the range still has the term and epoch of `handle`.
    pub fn context(&self, handle: &ReadHandle) -> Context {
        let range = &handle.descriptor;
        Context {
            region_id: range.id.get(),
            region_epoch: Some(range.epoch.into()),
            peer: range.replica_on(self.scheduler.store).map(Into::into),
            term: handle.token.term(),
            keyspace_id: ALL_KEYSPACES,
            ..Context::default()
        }
    }

    /// Raises `max_ts` to `ts`, then waits for the transactional writes in flight on `range`. A snapshot taken
    /// afterwards has their locks, and every later async commit or 1PC on this store commits above `ts`.
    ///
    /// # Errors
    /// If `ts` is in the future, or the writes take longer than a short timeout.
    pub async fn fence_writes(
        &self,
        range: RangeId,
        ts: Timestamp,
    ) -> Result<(), MaintenanceError> {
        self.scheduler.raise_max_ts(ts).await.map_err(MaintenanceError)?;
        self.scheduler.drain(range).await.map_err(MaintenanceError)
    }

    /// Raises `max_ts` to `ts`, and waits for the in-memory locks in `spans`. A range that this store leads afterwards
    /// has the records or the locks of every commit in `spans` at or below `ts`.
    ///
    /// # Errors
    /// If `ts` is in the future, or a commit in flight has lost its quorum.
    pub async fn prepare_read(
        &self,
        spans: &[KeySpan],
        ts: Timestamp,
    ) -> Result<(), MaintenanceError> {
        let prepared = self.scheduler.prepare_read(RangeId::default(), ReadSet::Spans(spans), ts);
        prepared.await.map_err(MaintenanceError)
    }

    /// Commits the locks of the transaction `start_ts` on `keys` (plain) at `commit_ts`, or rolls them back if that is
    /// `None`. Empty `keys` stand for the whole range. The command completes even if the future is dropped.
    ///
    /// # Errors
    /// If the range no longer matches `context`, or the write fails.
    pub async fn resolve_locks(
        &self,
        context: &Context,
        start_ts: Timestamp,
        commit_ts: Option<Timestamp>,
        keys: Vec<Bytes>,
    ) -> Result<(), MaintenanceError> {
        let request = ResolveLockRequest {
            context: Some(Context { request_source: DECIDED.to_owned(), ..context.clone() }),
            start_version: start_ts.get(),
            commit_version: commit_ts.unwrap_or_default().get(),
            keys,
            ..ResolveLockRequest::default()
        };
        let resolved = self.scheduler.serve_detached(request, Origin::local()).await;
        resolved.map(drop).map_err(MaintenanceError)
    }

    /// Proposes `batch`, which deletes old versions of `keys` (plain), under the latches of these keys. A command that
    /// is already writing a record of one of them is therefore applied before the deletion. It is background work.
    ///
    /// # Errors
    /// If the range no longer matches `context`, the node is overloaded, or the write fails.
    pub async fn delete_versions(
        &self,
        context: &Context,
        keys: &[Bytes],
        batch: WriteBatch,
    ) -> Result<(), MaintenanceError> {
        let _permit = self.admit_background(list(keys, Bytes::len)).await?;
        let write =
            self.scheduler.write(Some(context), txn_keys(keys.iter()), |_| Ok((batch.clone(), ())));
        write.await.map_err(MaintenanceError)
    }

    /// Commits a deletion of each of `keys` (plain, distinct) whose newest version is a value that has expired. Returns
    /// those that are locked, and so have to be tried again. It is background work.
    ///
    /// # Errors
    /// If the range no longer matches `context`, the node is overloaded, or the write fails.
    #[doc(hidden)]
    pub async fn delete_expired(
        &self,
        context: &Context,
        mut keys: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, MaintenanceError> {
        let scheduler = &self.scheduler;
        let bytes = list(&keys, Bytes::len);
        let _permit = self.admit_background(bytes).await?;
        scheduler.sync_max_ts(Some(context)).await.map_err(MaintenanceError)?;
        let start_ts = scheduler.new_timestamp().await.map_err(MaintenanceError)?;
        let mut locked = Vec::new();
        while !keys.is_empty() {
            let step = |key: &Bytes| Step {
                key: key.clone(),
                changes: vec![Change::DeleteExpired],
                ..Step::default()
            };
            let steps = keys.iter().map(step).collect();
            let part = Arc::new(Part {
                txn: OneShot { steps, start_ts, protocol: Protocol::OnePhase, repeatable: None },
                read_ts: None,
                reads: None,
                context: Some(context.clone()),
                origin: Origin::local(),
                lock_rule: |_, _| Ok(()),
                bytes,
            });
            match scheduler.one_shot(&part, None).await.map_err(MaintenanceError)? {
                Answer::Evaluated { outcome: Outcome::Committed { .. }, .. } => break,
                Answer::Evaluated { outcome: Outcome::Locked(locks), .. } => {
                    keys.retain(|key| locks.iter().all(|lock| lock.key != key));
                    locked.extend(locks.into_iter().map(|lock| lock.key));
                }
                _ => locked.append(&mut keys),
            }
        }
        Ok(locked)
    }

    /// The deadlines of the commit records that this store has applied since the last call, as leader or follower.
    #[doc(hidden)]
    pub fn take_deadlines(&self) -> AppliedDeadlines {
        self.scheduler.deadlines.take()
    }

    async fn admit_background(&self, bytes: usize) -> Result<Permit, MaintenanceError> {
        let mut collector = Requester::default();
        collector.is_background = true;
        let admitted = self.scheduler.admission.admit(&collector, Lane::Write, bytes).await;
        admitted.map_err(|refusal: Refusal| MaintenanceError(self.scheduler.busy(refusal.reason())))
    }

    /// Drops the in-memory state of ranges that no longer have a replica on this store. Call it periodically: nothing
    /// else evicts that state.
    pub fn forget_departed_ranges(&self) {
        self.scheduler.forget_departed_ranges();
    }

    /// Number of raw values with a TTL that were written through this store since the process started. A value is
    /// counted before it is applied, and may be counted twice.
    pub fn ttl_values_written(&self) -> u64 {
        self.scheduler.ttl_values_written()
    }

    /// Number of mutations that this store has proposed since the process started.
    pub fn rows_written(&self) -> u64 {
        self.scheduler.rows_written()
    }

    /// The time by which this store hides expired raw values, in Unix milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.scheduler.clock.now_ms()
    }
}

/// Why a maintenance step failed.
#[derive(Clone, Debug)]
pub struct MaintenanceError(Failure);

impl MaintenanceError {
    /// The range was split or merged while a worker was scanning it.
    pub fn range_changed() -> Self {
        Self(failure::busy("the range has changed", 0))
    }

    /// True for key errors and storage failures, which a retry is unlikely to fix. Other errors, such as a leader
    /// change, are routine.
    pub fn is_persistent(&self) -> bool {
        matches!(self.0, Failure::Key(_) | Failure::Internal(_))
    }
}

impl fmt::Display for MaintenanceError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0.clone().into_text())
    }
}

impl std::error::Error for MaintenanceError {}

impl From<RaftError> for MaintenanceError {
    fn from(error: RaftError) -> Self {
        Self(error.into())
    }
}

impl From<MvccError> for MaintenanceError {
    fn from(error: MvccError) -> Self {
        Self(error.into())
    }
}

impl From<ServerError> for MaintenanceError {
    fn from(error: ServerError) -> Self {
        Self(error.into())
    }
}
