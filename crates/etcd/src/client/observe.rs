//! Measures requests, for the latency histograms, the slow-request log and traces.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use cribwork_auth::Caller;
use cribwork_kv::trace::{RequestTrace, Stage, StageTimes, Stopwatch, Tracer};
use cribwork_namespace::{Answer, Failure, FailureKind, Request};
use cribwork_proto::etcd::etcdserverpb::TxnRequest;
use cribwork_proto::etcd::etcdserverpb::request_op::Request as Step;
use cribwork_types::RangeId;

use super::{Client, Counted};
use crate::traffic::Kind;

impl Client {
    /// As [`Client::call_counted`], for a reply that is small or not sent.
    pub(crate) async fn call(&self, request: Request) -> Result<Answer, Failure> {
        Ok(self.call_counted(request).await?.0)
    }

    /// Checks, admits, runs and measures a request. The reply has all its values.
    pub(crate) async fn call_counted(&self, request: Request) -> Result<Counted, Failure> {
        let observed = Kind::of(&request).map(|kind| Observed::start(self, kind, &request));
        let mut running = pin!(self.run(request));
        let Some(mut observed) = observed else { return running.await };
        let result = poll_fn(|context| observed.stopwatch.poll(running.as_mut(), context)).await;
        observed.result = Some(result.as_ref().map(|_| ()).map_err(|failure| failure.kind));
        result
    }

    /// Reads the namespace's state from this store, which is empty if the store has no replica of the head.
    pub(crate) fn read_local_state(&self) -> Result<cribwork_namespace::State, Failure> {
        cribwork_namespace::stored_state(&self.name, &*self.parts().engine.snapshot())
    }
}

/// A request in flight. It is recorded when it is dropped, because the slowest are those whose clients give up.
struct Observed<'c> {
    client: &'c Client,
    kind: Kind,
    key: Bytes,
    started: Duration,
    stopwatch: Stopwatch<'c>,
    result: Option<Result<(), FailureKind>>,
}

impl<'c> Observed<'c> {
    fn start(client: &'c Client, kind: Kind, request: &Request) -> Self {
        let parts = client.parts();
        if kind.is_proposal() {
            client.hub.traffic.proposals_pending.inc();
        }
        let stopwatch = Stopwatch::new(&*parts.runtime, &parts.multi, RangeId(0))
            .with_default(Stage::Replication);
        let key = first_key(request).cloned().unwrap_or_default();
        Self { client, kind, key, started: parts.runtime.now(), stopwatch, result: None }
    }

    #[cold]
    fn trace(&mut self, tracer: &Tracer, took: Duration) {
        let client = self.client;
        let head = client.parts().multi.replica_for_key(client.name.start());
        let tenant = client.caller.as_ref().and_then(Caller::tenant);
        let mut trace = RequestTrace::default();
        trace.call = self.kind.name();
        let accounts = client.hub.accounts.table();
        let own_user =
            client.user(&accounts).ok().flatten().map(|it| format!("{}/{}", client.name, it.name));
        trace.user = own_user.or_else(|| tenant.map(|it| it.caller().identity().user.clone()));
        trace.namespace = Some(client.name.to_string());
        trace.range = head.map(|it| it.range_id()).unwrap_or_default();
        trace.outcome = outcome(self.result);
        trace.took = took;
        trace.stages = self.stages(took);
        trace.parent = client.parent.as_deref().copied();
        tracer.publish(trace, &self.key);
    }

    /// An admitted write has one wait, for the sequencer. If that runs on this node, its batch's times divide the wait.
    fn stages(&mut self, took: Duration) -> StageTimes {
        let (batch, ended) =
            (self.client.hub.traffic.last_evaluation.lock().clone(), self.started + took);
        let is_written = self.kind.is_proposal() && self.result == Some(Ok(()));
        if !is_written || batch.start < self.started || batch.end > ended {
            return self.stopwatch.waits();
        }
        let mut stages = StageTimes::default();
        let (queued, admission) =
            (batch.start - self.started, self.stopwatch.waits().get(Stage::Admission));
        stages.record(Stage::Admission, admission);
        stages.record(Stage::Latches, queued.saturating_sub(admission));
        stages.record(Stage::Replication, ended - batch.end);
        stages
    }
}

impl Drop for Observed<'_> {
    fn drop(&mut self) {
        use FailureKind::{NoLeader, Storage, Undetermined};
        let client = self.client;
        let (traffic, took) =
            (&client.hub.traffic, client.parts().runtime.now().saturating_sub(self.started));
        traffic.seconds[self.kind as usize].observe(took);
        if self.result != Some(Ok(())) {
            traffic.failures.inc();
        }
        if self.kind.is_proposal() {
            traffic.proposals_pending.dec();
            if matches!(self.result, None | Some(Err(NoLeader | Undetermined | Storage))) {
                traffic.proposals_failed.inc();
            }
        }
        if let Some(tracer) = client.heads.tracer.get()
            && tracer.wants(self.started, took, None, client.parent.as_deref())
        {
            self.trace(tracer, took);
        }
    }
}

fn outcome(result: Option<Result<(), FailureKind>>) -> &'static str {
    match result {
        None => "cancelled",
        Some(Ok(())) => RequestTrace::OK,
        Some(Err(FailureKind::NoLeader)) => "no_leader",
        Some(Err(FailureKind::Undetermined)) => "undetermined",
        Some(Err(FailureKind::Compacted)) => "compacted",
        Some(Err(FailureKind::NoSpace)) => "no_space",
        Some(Err(FailureKind::TooManyRequests)) => "server_is_busy",
        Some(Err(FailureKind::Storage)) => "internal",
        Some(Err(_)) => "refused",
    }
}

fn first_key(request: &Request) -> Option<&Bytes> {
    match request {
        Request::Range(it) => Some(&it.key),
        Request::Put(it) => Some(&it.key),
        Request::Delete(it) => Some(&it.key),
        Request::Txn(it) => first_key_of_txn(it),
        _ => None,
    }
}

fn first_key_of_txn(txn: &TxnRequest) -> Option<&Bytes> {
    if let Some(compare) = txn.compare.first() {
        return Some(&compare.key);
    }
    match txn.success.first()?.request.as_ref()? {
        Step::RequestRange(it) => Some(&it.key),
        Step::RequestPut(it) => Some(&it.key),
        Step::RequestDeleteRange(it) => Some(&it.key),
        Step::RequestTxn(it) => first_key_of_txn(it),
    }
}
