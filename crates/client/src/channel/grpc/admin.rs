//! One node's admin service over gRPC.

use async_trait::async_trait;
use cribwork_proto::addressee::Addressed;
use cribwork_proto::cribwork::admin;
use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::cribwork::admin::{
    GetRangeRequest, GetRangeResponse, InitRequest, InitResponse, NodesRequest, NodesResponse,
    RangesRequest, RangesResponse, SplitRequest, SplitResponse, StatusRequest, StatusResponse,
    TransferLeaderRequest,
};
use cribwork_proto::cribwork::security;
use cribwork_proto::cribwork::security::security_client::SecurityClient;
use cribwork_types::{RangeId, StoreId};
use tonic::{Response, Status};

use super::{RESPONSE_BYTES_MAX, channel_error};
use crate::channel::{AdminChannel, ChannelError};

pub(super) struct GrpcAdmin {
    client: AdminClient<Addressed>,
    security: SecurityClient<Addressed>,
}

impl GrpcAdmin {
    pub(super) fn new(channel: Addressed) -> Self {
        Self {
            security: SecurityClient::new(channel.clone()),
            client: AdminClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX),
        }
    }
}

fn into_result<T>(response: Result<Response<T>, Status>) -> Result<T, ChannelError> {
    response.map(Response::into_inner).map_err(channel_error)
}

#[async_trait]
impl AdminChannel for GrpcAdmin {
    async fn init(&self, request: InitRequest) -> Result<InitResponse, ChannelError> {
        into_result(self.client.clone().init(request).await)
    }

    async fn status(&self) -> Result<StatusResponse, ChannelError> {
        into_result(self.client.clone().status(StatusRequest {}).await)
    }

    async fn nodes(&self) -> Result<NodesResponse, ChannelError> {
        into_result(self.client.clone().nodes(NodesRequest {}).await)
    }

    async fn ranges(&self, request: RangesRequest) -> Result<RangesResponse, ChannelError> {
        into_result(self.client.clone().ranges(request).await)
    }

    async fn range(&self, id: RangeId) -> Result<GetRangeResponse, ChannelError> {
        into_result(self.client.clone().get_range(GetRangeRequest { id: id.get() }).await)
    }

    async fn split(&self, request: SplitRequest) -> Result<SplitResponse, ChannelError> {
        into_result(self.client.clone().split(request).await)
    }

    async fn transfer_leader(&self, range: RangeId, to: StoreId) -> Result<(), ChannelError> {
        let request = TransferLeaderRequest { range: range.get(), store: to.get() };
        into_result(self.client.clone().transfer_leader(request).await).map(|_| ())
    }

    async fn move_replica(
        &self,
        request: admin::MoveReplicaRequest,
    ) -> Result<admin::Progress, ChannelError> {
        into_result(self.client.clone().move_replica(request).await)
    }

    async fn merge(&self, request: admin::MergeRequest) -> Result<admin::Progress, ChannelError> {
        into_result(self.client.clone().merge(request).await)
    }

    async fn scatter(
        &self,
        request: admin::ScatterRequest,
    ) -> Result<admin::Progress, ChannelError> {
        into_result(self.client.clone().scatter(request).await)
    }

    async fn verify_range(&self, id: RangeId) -> Result<admin::VerifyRangeResponse, ChannelError> {
        let request = admin::VerifyRangeRequest { range: id.get() };
        into_result(self.client.clone().verify_range(request).await)
    }

    async fn drain(&self, request: admin::DrainRequest) -> Result<admin::Progress, ChannelError> {
        into_result(self.client.clone().drain(request).await)
    }

    async fn decommission(
        &self,
        request: admin::DecommissionRequest,
    ) -> Result<admin::Progress, ChannelError> {
        into_result(self.client.clone().decommission(request).await)
    }

    async fn explain(
        &self,
        request: admin::ExplainRequest,
    ) -> Result<admin::ExplainResponse, ChannelError> {
        into_result(self.client.clone().explain(request).await)
    }

    async fn config(
        &self,
        request: admin::ConfigRequest,
    ) -> Result<admin::ConfigResponse, ChannelError> {
        into_result(self.client.clone().config(request).await)
    }

    async fn who_am_i(&self) -> Result<security::WhoAmIResponse, ChannelError> {
        into_result(self.security.clone().who_am_i(security::WhoAmIRequest {}).await)
    }

    async fn security_policy(
        &self,
        change: Option<security::change_request::Change>,
    ) -> Result<security::Policy, ChannelError> {
        let mut client = self.security.clone();
        into_result(match change {
            None => client.get_policy(security::GetPolicyRequest {}).await,
            change => client.change(security::ChangeRequest { change }).await,
        })
    }

    async fn export_policy(&self) -> Result<security::Policy, ChannelError> {
        into_result(self.security.clone().export_policy(security::GetPolicyRequest {}).await)
    }

    async fn import_policy(
        &self,
        request: security::ImportPolicyRequest,
    ) -> Result<(), ChannelError> {
        into_result(self.security.clone().import_policy(request).await).map(drop)
    }

    async fn set_user_password(
        &self,
        request: security::SetPasswordRequest,
    ) -> Result<(), ChannelError> {
        into_result(self.security.clone().set_password(request).await).map(drop)
    }
}
