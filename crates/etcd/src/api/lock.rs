//! The `Lock` and `Election` services.
//!
//! Both queue their callers by creation revision: each puts the key `NAME/LEASE`, and waits until no older key remains
//! below `NAME/`. Clients that run this recipe themselves therefore share the queue.

use bytes::Bytes;
use cribwork_namespace::{Failure, FailureKind};
use cribwork_proto::etcd::etcdserverpb::compare::{CompareTarget, TargetUnion};
use cribwork_proto::etcd::etcdserverpb::range_request::{SortOrder, SortTarget};
use cribwork_proto::etcd::etcdserverpb::request_op::Request as Op;
use cribwork_proto::etcd::etcdserverpb::response_op::Response as OpResponse;
use cribwork_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use cribwork_proto::etcd::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
};
use cribwork_proto::etcd::mvccpb::event::EventType;
use cribwork_proto::etcd::mvccpb::{Event, KeyValue};
use cribwork_proto::etcd::v3electionpb::election_server::Election;
use cribwork_proto::etcd::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use cribwork_proto::etcd::v3lockpb::lock_server::Lock;
use cribwork_proto::etcd::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt, future};
use tonic::{Request, Response, Status};

use super::EtcdApi;
use crate::client::{Client, end_of_folder};
use crate::errors::status;
use crate::watch;

/// The time to live of the lease that a caller without one gets, in seconds: etcd's default.
const DEFAULT_TTL: i64 = 60;

type Events = BoxStream<'static, Result<Event, Status>>;

/// Like etcd, these services report the errors of their steps with the code `UNKNOWN`, except those worth a retry.
fn failed(failure: Failure) -> Status {
    match failure.kind {
        FailureKind::NoLeader | FailureKind::Undetermined | FailureKind::Unavailable => {
            status(failure)
        }
        FailureKind::PermissionDenied | FailureKind::TooManyRequests => status(failure),
        FailureKind::UserEmpty | FailureKind::InvalidToken => status(failure),
        _ => Status::unknown(failure.text()),
    }
}

/// The first or the last key of a queue.
fn end_of_queue(name: &[u8], order: SortOrder) -> RangeRequest {
    let key = Bytes::from([name, b"/"].concat());
    let (sort_order, sort_target) = (order.into(), SortTarget::Create.into());
    RangeRequest {
        range_end: end_of_folder(&key),
        key,
        limit: 1,
        sort_order,
        sort_target,
        ..Default::default()
    }
}

/// A transaction that depends on whether `key` has this creation revision.
fn if_created(key: &Bytes, revision: i64, then: Op, otherwise: Option<Op>) -> TxnRequest {
    let compare = Compare {
        key: key.clone(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    };
    let op = |op| RequestOp { request: Some(op) };
    TxnRequest {
        compare: vec![compare],
        success: vec![op(then)],
        failure: Vec::from_iter(otherwise.map(op)),
    }
}

fn first_pair(response: &TxnResponse) -> Option<&KeyValue> {
    match response.responses.first()?.response.as_ref()? {
        OpResponse::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn required(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

/// A place in a queue. Unless it has reached the front, it is given up when the call ends.
struct Waiting(Option<(Client, LeaderKey)>);

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some((mut client, place)) = self.0.take() {
            // The call may have failed for its user's rate or rights, which must not keep the key in the queue.
            (client.caller, client.credentials) = (None, None);
            let client = client.without_deadline();
            // If this fails, the key goes with its lease.
            client.parts().clone().spawn_request(async move { drop(client.leave(&place).await) });
        }
    }
}

impl Client {
    /// The events of some keys after a revision. They end if the watcher is cancelled, as by a compaction. A refused
    /// watcher is an error, because the caller would otherwise ask again without a pause.
    fn events(&self, key: Bytes, range_end: Bytes, after: i64) -> Events {
        let create =
            WatchCreateRequest { key, range_end, start_revision: after + 1, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        watch::open(self.clone(), stream::iter([Ok(request)]).boxed())
            .try_take_while(|response| match response.created && response.canceled {
                true => future::err(Status::unknown(response.cancel_reason.clone())),
                false => future::ok(!response.canceled),
            })
            .map_ok(|response| stream::iter(response.events).map(Ok))
            .try_flatten()
            .boxed()
    }

    /// Joins a queue, unless the lease has a place in it already, and waits until that place is the first. Returns
    /// the place, and the headers of the joining and of the end of the wait.
    async fn wait_in_queue(
        &self,
        CampaignRequest { name, mut lease, value }: CampaignRequest,
    ) -> Result<(LeaderKey, [Option<ResponseHeader>; 2]), Status> {
        if lease == 0 {
            lease =
                self.grant(LeaseGrantRequest { ttl: DEFAULT_TTL, id: 0 }).await.map_err(failed)?.id;
        }
        let id = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        let key = Bytes::from([&name[..], id.as_bytes()].concat());
        let put =
            PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() };
        let get = Op::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
        let joined = self
            .txn(if_created(&key, 0, Op::RequestPut(put), Some(get)))
            .await
            .map_err(failed)?
            .into_inner();
        let rev = first_pair(&joined).map_or(revision(joined.header), |own| own.create_revision);
        let place = LeaderKey { name, key, rev, lease };
        // A place from an earlier call may hold the lock, so it is not given up before it is seen to wait.
        let mut waiting = Waiting(joined.succeeded.then(|| (self.clone(), place.clone())));
        if first_pair(&joined).is_some_and(|own| own.value != value) {
            self.proclaim(&place, value).await?;
        }
        let last = end_of_queue(&place.name, SortOrder::Descend);
        let ahead = RangeRequest { max_create_revision: rev - 1, keys_only: true, ..last };
        let look = if_created(&place.key, rev, Op::RequestRange(ahead), None);
        // A refusal would cost the caller its place.
        let ending = self.clone().ending();
        loop {
            let seen = ending.txn(look.clone()).await.map_err(failed)?.into_inner();
            if !seen.succeeded {
                return Err(Status::unknown("mutex: session is expired"));
            }
            let Some(ahead) = first_pair(&seen) else {
                waiting.0 = None;
                return Ok((place, [joined.header, seen.header]));
            };
            waiting.0 = Some((self.clone(), place.clone()));
            let events = self.events(ahead.key.clone(), Bytes::new(), revision(seen.header));
            events.try_any(|event| future::ready(event.r#type() == EventType::Delete)).await?;
        }
    }

    async fn leave(&self, place: &LeaderKey) -> Result<TxnResponse, Failure> {
        let delete = DeleteRangeRequest { key: place.key.clone(), ..Default::default() };
        let txn = if_created(&place.key, place.rev, Op::RequestDeleteRange(delete), None);
        self.clone().ending().txn(txn).await.map(Response::into_inner)
    }

    async fn proclaim(&self, place: &LeaderKey, value: Bytes) -> Result<TxnResponse, Status> {
        let put =
            PutRequest { key: place.key.clone(), value, lease: place.lease, ..Default::default() };
        match self.txn(if_created(&place.key, place.rev, Op::RequestPut(put), None)).await {
            Ok(response) if response.get_ref().succeeded => Ok(response.into_inner()),
            Ok(_) => Err(Status::unknown("election: not leader")),
            Err(failure) => Err(failed(failure)),
        }
    }

    async fn leader(&self, name: &[u8]) -> Result<LeaderResponse, Status> {
        let first = self.range(end_of_queue(name, SortOrder::Ascend)).await;
        let mut first = first.map_err(failed)?.into_inner();
        Ok(LeaderResponse { header: first.header, kv: first.kvs.pop() })
    }
}

/// The state of an `Observe` call.
struct Observer {
    client: Client,
    name: Bytes,
    /// The events of the leader's key, while there is a leader.
    events: Option<Events>,
}

impl Observer {
    /// The next leader, or the next value that the leader proclaims.
    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        if let Some(events) = &mut self.events
            && let Some(event) = events.try_next().await?.filter(|it| it.r#type() == EventType::Put)
        {
            let header = self.client.header(event.kv.as_ref().map_or(0, |kv| kv.mod_revision));
            return Ok(LeaderResponse { header, kv: event.kv });
        }
        loop {
            let found = self.client.leader(&self.name).await?;
            let after = revision(found.header);
            if let Some(leader) = &found.kv {
                self.events = Some(self.client.events(leader.key.clone(), Bytes::new(), after));
                return Ok(found);
            }
            let queue = end_of_queue(&self.name, SortOrder::Ascend);
            self.client.events(queue.key, queue.range_end, after).try_next().await?;
        }
    }
}

#[tonic::async_trait]
impl Lock for EtcdApi {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let (client, LockRequest { name, lease }) =
            (self.client.on_behalf(&request), request.into_inner());
        let (place, [_, header]) =
            client.wait_in_queue(CampaignRequest { name, lease, value: Bytes::new() }).await?;
        Ok(Response::new(LockResponse { header, key: place.key }))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let client = self.client.on_behalf(&request).ending();
        let delete = DeleteRangeRequest { key: request.into_inner().key, ..Default::default() };
        Ok(Response::new(UnlockResponse {
            header: client.delete(delete).await.map_err(failed)?.into_inner().header,
        }))
    }
}

#[tonic::async_trait]
impl Election for EtcdApi {
    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let client = self.client.on_behalf(&request);
        let (place, [header, _]) = client.wait_in_queue(request.into_inner()).await?;
        Ok(Response::new(CampaignResponse { header, leader: Some(place) }))
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let (client, request) = (self.client.on_behalf(&request), request.into_inner());
        let header = client.proclaim(&required(request.leader)?, request.value).await?.header;
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        match self.client.on_behalf(&request).leader(&request.get_ref().name).await? {
            LeaderResponse { kv: None, .. } => Err(Status::unknown("election: no leader")),
            found => Ok(Response::new(found)),
        }
    }

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let client = self.client.on_behalf(&request).without_deadline();
        let name = request.into_inner().name;
        let next =
            |mut observer: Observer| async move { Ok(Some((observer.next().await?, observer))) };
        let observer = Observer { client: client.clone(), name, events: None };
        Ok(Response::new(client.while_led(stream::try_unfold(observer, next).boxed())))
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let (client, request) = (self.client.on_behalf(&request), request.into_inner());
        let header = client.leave(&required(request.leader)?).await.map_err(failed)?.header;
        Ok(Response::new(ResignResponse { header }))
    }
}
