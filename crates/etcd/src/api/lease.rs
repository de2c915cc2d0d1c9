//! The `Lease` service.

use cribwork_namespace::{Answer, Failure, Reply, Request as Call, next_page};
use cribwork_proto::etcd::cribwork::relay::Revoke;
use cribwork_proto::etcd::etcdserverpb::lease_server::Lease;
use cribwork_proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use futures::StreamExt;
use futures::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::EtcdApi;
use super::kv::respond;
use crate::admission::in_task;
use crate::client::{Client, Source};
use crate::errors::{status, unexpected};

/// Maximum number of keep-alives of one stream that are in flight.
const KEEP_ALIVES_MAX: usize = 256;

fn ttl(answer: &Answer) -> Result<i64, Failure> {
    match answer.reply {
        Some(Reply::Ttl(ttl)) => Ok(ttl),
        _ => Err(unexpected()),
    }
}

impl Client {
    pub(super) async fn grant(
        &self,
        mut request: LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, Failure> {
        while request.id == 0 {
            request.id = (self.parts().runtime.random_u64() >> 1) as i64;
        }
        let answer = self.call(Call::Grant(request)).await?;
        let header = self.header(answer.revision);
        Ok(LeaseGrantResponse { header, id: request.id, ttl: ttl(&answer)?, error: String::new() })
    }

    async fn keep_alive(self, id: i64) -> Result<LeaseKeepAliveResponse, Failure> {
        let answer = self.call(Call::KeepAlive(id)).await?;
        Ok(LeaseKeepAliveResponse { header: self.header(answer.revision), id, ttl: ttl(&answer)? })
    }

    async fn all_leases(&self) -> Result<LeaseLeasesResponse, Failure> {
        let (mut leases, mut first) = (Vec::new(), 0);
        loop {
            let answer = self.call(Call::Leases(first)).await?;
            let Some(Reply::Leases(page)) = answer.reply else { return Err(unexpected()) };
            leases.extend(page.leases.iter().map(|lease| LeaseStatus { id: lease.id }));
            if page.next.is_empty() {
                return Ok(LeaseLeasesResponse { header: self.header(answer.revision), leases });
            }
            first = next_page(&page.next)?;
        }
    }
}

#[tonic::async_trait]
impl Lease for EtcdApi {
    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        respond(self.client.on_behalf(&request).grant(request.into_inner()).await)
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let client = self.client.on_behalf(&request);
        let answer = client.call(Call::Revoke(Revoke { id: request.get_ref().id })).await;
        respond(answer.map(|answer| LeaseRevokeResponse { header: client.header(answer.revision) }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let client = self.client.on_behalf(&request).without_deadline();
        let caller = client.clone();
        let answer = move |request: Result<LeaseKeepAliveRequest, Status>| {
            let (runtime, client) = (caller.parts().runtime.clone(), caller.clone());
            async move { in_task(runtime, client.keep_alive(request?.id)).await.map_err(status) }
        };
        let answers = request.into_inner().map(answer).buffered(KEEP_ALIVES_MAX);
        Ok(Response::new(client.while_led(answers.boxed())))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let client = self.client.on_behalf(&request);
        let call = client.call_counted(Call::TimeToLive(request.into_inner()));
        let (answer, memory) = call.await.map_err(status)?;
        let Some(Reply::TimeToLive(lease)) = answer.reply else { return Err(status(unexpected())) };
        Ok(memory
            .respond(LeaseTimeToLiveResponse { header: client.header(answer.revision), ..lease }))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        respond(
            self.client
                .on_behalf(&request)
                .reading_from(Source::LeaderOrReplica)
                .all_leases()
                .await,
        )
    }
}
