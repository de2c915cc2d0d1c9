//! The placement driver's calls for keyspaces over gRPC.

use async_trait::async_trait;
use cribwork_proto::addressee::Addressed;
use cribwork_proto::cribwork::keyspaces as wire;
use cribwork_proto::cribwork::keyspaces::keyspaces_client::KeyspacesClient;
use cribwork_proto::keyspacepb::keyspace_client::KeyspaceClient;
use cribwork_proto::keyspacepb::{GetAllKeyspacesRequest, KeyspaceMeta, LoadKeyspaceRequest};
use cribwork_proto::pdpb::ErrorType;
use tonic::{Code, Response, Status};

use super::{GrpcPd, checked};
use crate::channel::grpc::repeatable_error;
use crate::channel::keyspace::unsupported;
use crate::channel::{ChannelError, KeyspaceChannel};

impl GrpcPd {
    async fn call_keyspaces<T, F>(
        &self,
        call: impl FnOnce(Addressed) -> F + Send,
    ) -> Result<T, ChannelError>
    where
        T: Send,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let failure = |status: Status| match status.code() {
            Code::Unimplemented => unsupported(),
            _ => repeatable_error(status),
        };
        self.on_link(|link| {
            let response = call(link.channel.clone());
            async move { response.await.map(Response::into_inner).map_err(failure) }
        })
        .await
    }
}

#[async_trait]
impl KeyspaceChannel for GrpcPd {
    async fn load(&self, name: String) -> Result<Option<KeyspaceMeta>, ChannelError> {
        let request = LoadKeyspaceRequest { header: self.header(), name };
        let call =
            |it: Addressed| async move { KeyspaceClient::new(it).load_keyspace(request).await };
        let response = self.call_keyspaces(call).await?;
        let error = response.header.as_ref().and_then(|header| header.error.as_ref());
        if error.is_some_and(|error| error.r#type() == ErrorType::EntryNotFound) {
            return Ok(None);
        }
        checked(response.header).map(|_| response.keyspace)
    }

    async fn existing(&self) -> Result<Vec<KeyspaceMeta>, ChannelError> {
        let request = GetAllKeyspacesRequest { header: self.header(), start_id: 0, limit: 0 };
        let call =
            |it: Addressed| async move { KeyspaceClient::new(it).get_all_keyspaces(request).await };
        let response = self.call_keyspaces(call).await?;
        checked(response.header).map(|_| response.keyspaces)
    }

    async fn list(&self) -> Result<Vec<wire::Keyspace>, ChannelError> {
        let call = |it: Addressed| async move {
            KeyspacesClient::new(it).list(wire::ListRequest {}).await
        };
        Ok(self.call_keyspaces(call).await?.keyspaces)
    }

    async fn create(
        &self,
        request: wire::CreateRequest,
    ) -> Result<wire::CreateResponse, ChannelError> {
        self.call_keyspaces(|it| async move { KeyspacesClient::new(it).create(request).await })
            .await
    }

    async fn set_state(
        &self,
        request: wire::SetStateRequest,
    ) -> Result<wire::Keyspace, ChannelError> {
        self.call_keyspaces(|it| async move { KeyspacesClient::new(it).set_state(request).await })
            .await
    }
}
