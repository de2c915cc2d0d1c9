//! What the leader of a head does: it serves reads under its lease, and passes writes to the namespace's sequencer.
//!
//! * `saves`, `context`: what all snapshots and all heads of a store share.
//! * `leases`, `queue`, `batch`: deadlines, waiting requests, and their evaluation.
//! * `upkeep`: the leases' clock, automatic compaction, the purge, and splitting segments off.
//! * `sequencer`: the task that orders all writes.
//! * `counts`, `read`: reads.
//! * `load`: the head's load and its sampled keys.

mod batch;
mod context;
mod counts;
mod leases;
mod load;
mod queue;
mod read;
mod saves;
mod sequencer;
mod upkeep;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cribwork_kv::trace::Tracer;
use cribwork_multiraft::{ReadHandle, Replica};
use cribwork_namespace::{Answer, Failure, FailureKind, Inputs, Reply, Request, Stop, writes};
use cribwork_types::namespace::Name;
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::{FeatureLevel, StoreId, mutant};

pub(crate) use self::context::Context;
use self::counts::Counts;
use self::queue::Work;
use self::sequencer::Sequencers;
use crate::errors::{no_leader, of_raft, of_stop, undetermined};
use crate::log::segment;
use crate::route::Operation;

/// How often a request fetches values that it turns out to need. They change if their keys are written meanwhile.
const FETCHES_MAX: usize = 1024;

/// The heads that this store leads.
pub(crate) struct Heads {
    pub(crate) context: Arc<Context>,
    /// Takes the slow and the sampled requests of this node's clients.
    pub(crate) tracer: OnceLock<Arc<Tracer>>,
    sequencers: Arc<Sequencers>,
    counts: Counts,
    /// Held while a head is created.
    creating: tokio::sync::Mutex<()>,
}

impl Heads {
    /// Starts a sequencer for every head that this store comes to lead.
    pub(crate) fn start(context: Context) -> Self {
        let context = Arc::new(context);
        let sequencers = Sequencers::start(context.clone());
        Self {
            context,
            tracer: OnceLock::new(),
            sequencers,
            counts: Counts::default(),
            creating: Default::default(),
        }
    }

    /// Answers a call, or fails with `NoLeader` if this store does not lead its range.
    pub(crate) async fn serve(&self, operation: &Operation) -> Result<Answer, Failure> {
        if segment::is_about_log(&operation.request) {
            return Box::pin(segment::serve(&self.context.log.router, operation)).await;
        }
        let replica = match self.context.head(&operation.name) {
            Some(replica) => replica,
            None => return Err(Box::pin(self.create(&operation.name)).await),
        };
        let mut answer = match &operation.request {
            Request::MoveLeader(store) => {
                Box::pin(self.transfer_leadership(&replica, operation, *store)).await?
            }
            Request::KeepAlive(id) => Box::pin(self.keep_alive(&replica, operation, *id)).await?,
            _ => self.evaluate(&replica, operation).await?,
        };
        if matches!(operation.request, Request::Status(false)) {
            replica.flush_followers();
            self.sequencers.of(&operation.name).queue.purge_awaited.notify_one();
        }
        match &mut answer.reply {
            Some(Reply::Status(status)) => {
                (status.range, status.store) =
                    (replica.range_id().get(), self.context.parts.store.get());
                status.applied_index = replica.applied_index();
            }
            Some(Reply::TimeToLive(lease)) if lease.ttl > 0 => {
                let (sequencer, now) = (self.sequencers.of(&operation.name), self.context.now());
                lease.ttl = sequencer.leases.seconds_left(lease.id, now).unwrap_or(lease.ttl);
            }
            _ => {}
        }
        Ok(answer)
    }

    /// Answers a read from what this store's replica has applied, whether or not it leads. A status names no leader.
    pub(crate) async fn serve_locally(&self, operation: &Operation) -> Result<Answer, Failure> {
        let (context, name) = (&self.context, &operation.name);
        let replica =
            context.head(name).ok_or_else(|| no_leader("the head is not on this store"))?;
        // A hash must show that a replica differs.
        let is_for_hash = matches!(operation.request, Request::Export(_));
        if replica.is_inconsistent()
            && !is_for_hash
            && !matches!(operation.request, Request::Status(_))
        {
            return Err(no_leader("this store's replica of the head differs from the others"));
        }
        let view = replica.follower_read(0, Duration::ZERO).await.map_err(no_leader)?;
        let mut answer = self.evaluate_in(&replica, Some(&view), operation).await?;
        if is_for_hash {
            answer =
                context.log.fill_stored(name, view.snapshot, answer, &operation.allowance).await?;
        }
        if let Some(Reply::Status(status)) = &mut answer.reply {
            (status.range, status.applied_index) =
                (replica.range_id().get(), replica.applied_index());
        }
        Ok(answer)
    }

    /// Splits the head off the range that holds its start. Returns why the caller must try again, or give up.
    async fn create(&self, name: &Name) -> Failure {
        let (parts, _creating) = (&self.context.parts, self.creating.lock().await);
        let Some(holder) = parts.multi.replica_for_key(name.start()).filter(|it| it.leads()) else {
            return no_leader("the head is not on this store");
        };
        match parts.multi.features() {
            _ if holder.descriptor().span.start == name.start() => no_leader("the head is new"),
            None => no_leader("the cluster's feature level is not known yet"),
            Some(level) if level < FeatureLevel::ETCD => {
                let why = "the etcd API needs all nodes upgraded, and hold_features off";
                Failure::new(FailureKind::Unavailable, why)
            }
            Some(_) => match parts.splitter.split(holder.range_id(), name.start().clone()).await {
                Ok(()) => {
                    tracing::info!(namespace = %name, "created an etcd namespace");
                    no_leader("the head is new")
                }
                Err(error) => no_leader(error),
            },
        }
    }

    async fn evaluate(
        &self,
        replica: &Arc<Replica>,
        operation: &Operation,
    ) -> Result<Answer, Failure> {
        self.evaluate_in(replica, None, operation).await
    }

    /// Evaluates the request, and again whenever it has had to fetch values. Without `view`, a read is linearizable.
    async fn evaluate_in(
        &self,
        replica: &Arc<Replica>,
        view: Option<&ReadHandle>,
        operation: &Operation,
    ) -> Result<Answer, Failure> {
        let mut inputs = Inputs { lease_keys: operation.lease_keys.clone(), ..Inputs::default() };
        let mut purged = Vec::new();
        for _ in 0..FETCHES_MAX {
            let result = match view {
                _ if writes(&operation.request) => {
                    self.write(replica, operation, inputs.clone()).await
                }
                Some(view) => {
                    Box::pin(read::in_view(&self.context, &self.counts, view, operation, &inputs))
                        .await
                }
                None => read::serve(&self.context, &self.counts, replica, operation, &inputs).await,
            };
            if let Ok(answer) = &result {
                load::count(replica.load(), operation, answer);
            }
            let Err(Stop::Needs(needed)) = result else { return result.map_err(of_stop) };
            if needed.iter().any(|position| purged.contains(position)) {
                return Err(Failure::new(FailureKind::Storage, "a value is missing from the log"));
            }
            let Operation { name, allowance, .. } = operation;
            let fetched = Box::pin(self.context.log.values(name, needed.clone(), allowance)).await;
            // The request has not run, whatever became of the fetch.
            inputs.fetched.extend(fetched.map_err(no_leader)?);
            purged = needed;
            purged.retain(|position| !inputs.fetched.contains_key(&position.sequence));
        }
        Err(no_leader("the values that the request depends on keep changing"))
    }

    async fn write(
        &self,
        replica: &Arc<Replica>,
        operation: &Operation,
        inputs: Inputs,
    ) -> Result<Answer, Stop> {
        replica.token().await.map_err(of_raft)?;
        let work = Work::Request(operation.request.clone(), inputs, operation.accounts);
        let allowance = operation.allowance.clone();
        let mut answer = self.sequencers.of(&operation.name).queue.run(work, allowance).await?;
        if strikes(Quirk::LoseAnswer) {
            return Err(undetermined("the answer was lost").into());
        }
        if !answer.missing.is_empty() {
            let snapshot = self.context.parts.engine.snapshot();
            self.context.log.fill_cached(&operation.name, &*snapshot, &mut answer);
        }
        Ok(answer)
    }

    /// Renews the deadline in memory if that is enough, and otherwise goes through the sequencer.
    async fn keep_alive(
        &self,
        replica: &Arc<Replica>,
        operation: &Operation,
        id: i64,
    ) -> Result<Answer, Failure> {
        // A later leader starts the lease after this proof, and so ends it no earlier than this one would.
        let view = match mutant!("etcd-unconfirmed-keep-alive") {
            true => replica.evaluate().await,
            false => replica.read().await,
        };
        let term = view.map_err(of_raft)?.token.term();
        let sequencer = self.sequencers.of(&operation.name);
        let is_stale = operation.accounts.is_some_and(|it| it < sequencer.hub.accounts.newest());
        if is_stale || operation.lease_keys.is_some() {
            return self.evaluate(replica, operation).await;
        }
        match sequencer.leases.renew(id, term, self.context.now()) {
            Some(ttl) => {
                let (revision, reply) = (sequencer.hub.last(), Some(Reply::Ttl(ttl)));
                Ok(Answer { revision, term, reply, missing: Vec::new() })
            }
            None => self.evaluate(replica, operation).await,
        }
    }

    async fn transfer_leadership(
        &self,
        replica: &Arc<Replica>,
        operation: &Operation,
        store: u64,
    ) -> Result<Answer, Failure> {
        let status =
            self.evaluate(replica, &Operation::new(&operation.name, Request::Status(true))).await?;
        let store = StoreId(store);
        if !replica.descriptor().voters().any(|voter| voter.store == store) {
            let hint = format!("store {store} has no replica of range {}", replica.range_id());
            return Err(Failure::new(FailureKind::BadTransferee, hint));
        }
        if store != self.context.parts.store {
            replica.transfer_leader(store).await.map_err(of_raft)?;
        }
        Ok(status)
    }
}
