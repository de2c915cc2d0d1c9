//! The `Relay` service, through which other nodes reach the ranges that this store leads.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cribwork_namespace::{Answer, Change, Failure, RequestLimits, from_wire};
use cribwork_proto::etcd::cribwork::relay::relay_server::Relay;
use cribwork_proto::etcd::cribwork::relay::{
    AnswerResponse, AnswersResponse, Call, CallBatch, DescribeRequest, DescribeResponse,
    TailRequest, TailResponse, answer_response,
};
use cribwork_rpc::admission::{Admission, Requester};
use cribwork_types::RuntimeExt;
use cribwork_types::namespace::Name;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, future};
use tonic::{Request, Response, Status, Streaming};

use crate::admission::{Allowance, relayed_lane_of};
use crate::errors::{invalid, no_leader, refused, status};
use crate::head::Heads;
use crate::hub::Hub;
use crate::reply_memory::{ReplyMemory, answer_bytes};
use crate::route::Operation;

/// Maximum number of calls of one stream that are in flight.
const CALLS_MAX: usize = 8192;
/// Maximum number of answers in one message.
const ANSWERS_MAX: usize = 256;
/// An idle tail gets a message this often.
const HEARTBEAT_PERIOD: Duration = Duration::from_millis(400);

/// Serves `cribwork.relay.Relay`.
#[derive(Clone)]
pub struct RelayApi(pub(crate) Arc<Heads>);

impl RelayApi {
    fn namespace(&self, cluster_id: u64, name: &str) -> Result<Name, Failure> {
        if cluster_id != self.0.context.parts.cluster.get() {
            return Err(no_leader("the node at the leader's address belongs to another cluster"));
        }
        name.parse().map_err(invalid)
    }

    fn admission(&self) -> &Arc<Admission> {
        &self.0.context.log.router.admission
    }

    async fn serve(
        &self,
        requester: &Requester,
        call: Call,
        memory: Arc<ReplyMemory>,
    ) -> Result<Answer, Failure> {
        let name = self.namespace(call.cluster_id, &call.namespace)?;
        let request =
            call.request.ok_or_else(|| invalid("the leader does not know this request"))?;
        // The node that received the request has checked it against its own settings.
        RequestLimits::HIGHEST.validate(&request)?;
        let lease_keys = call.lease_keys.map(|it| it.intervals.iter().map(from_wire).collect());
        let lane = relayed_lane_of(&request);
        let permit = self.admission().admit(requester, lane, request.encoded_len()).await;
        let _permit = permit.map_err(refused)?;
        let runtime = &self.0.context.parts.runtime;
        let deadline =
            call.timeout_ms.map(|ms| runtime.now().saturating_add(Duration::from_millis(ms)));
        let (accounts, allowance) =
            (call.accounts_version, Allowance { deadline, memory: Some(memory) });
        self.0.serve(&Operation { name, request, lease_keys, accounts, allowance }).await
    }

    async fn answer(self, requester: Requester, call: Call) -> (AnswerResponse, Arc<ReplyMemory>) {
        let (id, memory) = (call.id, ReplyMemory::relayed(self.admission(), call.reply_bytes_max));
        let result = self.serve(&requester, call, memory.clone()).await;
        memory.settle(result.as_ref().map_or(0, answer_bytes));
        let answer = match result {
            Ok(answer) => answer_response::Answer::Done(answer),
            Err(failure) => answer_response::Answer::Failed(failure.into()),
        };
        (AnswerResponse { id, answer: Some(answer) }, memory)
    }
}

/// The state of a `Tail` call.
struct Tail {
    heads: Arc<Heads>,
    name: Name,
    hub: Arc<Hub>,
    /// The last revision that the caller has.
    after: i64,
    /// When the leadership must be confirmed again.
    confirm_at: Duration,
}

impl Tail {
    async fn next(&mut self) -> Result<TailResponse, Failure> {
        let (context, runtime) = (&self.heads.context, &self.heads.context.parts.runtime);
        let wait = self.confirm_at.saturating_sub(runtime.now());
        _ = runtime.timeout(wait, self.hub.reached(self.after.saturating_add(1))).await;
        if runtime.now() >= self.confirm_at {
            self.hub.observe(0, context.confirm(&self.name).await?);
            self.confirm_at = runtime.now() + HEARTBEAT_PERIOD;
        }
        // A caller that starts now needs no old changes.
        let page = self.hub.page(if self.after == 0 { i64::MAX } else { self.after });
        self.after = self.after.max(page.until);
        let changes = page.changes.iter().map(|change| Change::clone(change)).collect();
        Ok(TailResponse {
            after: page.after,
            until: page.until,
            term: self.hub.term(),
            changes,
            accounts_version: self.hub.accounts.newest(),
        })
    }
}

#[tonic::async_trait]
impl Relay for RelayApi {
    type ExchangeStream = BoxStream<'static, Result<AnswersResponse, Status>>;
    type TailStream = BoxStream<'static, Result<TailResponse, Status>>;

    async fn exchange(
        &self,
        request: Request<Streaming<CallBatch>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let (relay, requester) = (self.clone(), self.admission().requester(request.extensions()));
        let failure = Arc::new(OnceLock::new());
        let first_failure = failure.clone();
        let answers = (request.into_inner())
            .map(move |batch| batch.map_err(|status| drop(first_failure.set(status))))
            .take_while(|batch| future::ready(batch.is_ok()))
            .flat_map(|batch| stream::iter(batch.unwrap_or_default().calls))
            .map(move |call| relay.clone().answer(requester.clone(), call))
            .buffer_unordered(CALLS_MAX)
            .ready_chunks(ANSWERS_MAX)
            // The port charges the message in place of the answers.
            .map(|counted| counted.into_iter().map(|(answer, _)| answer).collect::<Vec<_>>())
            .map(|answers| Ok(AnswersResponse { answers }));
        // It follows the last answer, so the caller knows that its other calls were never read.
        let failure = stream::once(async move { stream::iter(failure.get().cloned().map(Err)) });
        Ok(Response::new(answers.chain(failure.flatten()).boxed()))
    }

    async fn ask(&self, request: Request<Call>) -> Result<Response<AnswerResponse>, Status> {
        let requester = self.admission().requester(request.extensions());
        let (answer, memory) = self.clone().answer(requester, request.into_inner()).await;
        Ok(memory.respond(answer))
    }

    async fn tail(
        &self,
        request: Request<TailRequest>,
    ) -> Result<Response<Self::TailStream>, Status> {
        let TailRequest { cluster_id, namespace, after } = request.into_inner();
        let name = self.namespace(cluster_id, &namespace).map_err(status)?;
        self.0.context.confirm(&name).await.map_err(status)?;
        let hub = self.0.context.hubs.of(&name);
        let tail = Tail { heads: self.0.clone(), name, hub, after, confirm_at: Duration::ZERO };
        let next =
            |mut tail: Tail| async move { Ok(Some((tail.next().await.map_err(status)?, tail))) };
        Ok(Response::new(stream::try_unfold(tail, next).boxed()))
    }

    async fn describe(
        &self,
        request: Request<DescribeRequest>,
    ) -> Result<Response<DescribeResponse>, Status> {
        let name: Name = request.get_ref().namespace.parse().map_err(|it| status(invalid(it)))?;
        Ok(Response::new(self.0.context.members.describe_self(&name)))
    }
}
