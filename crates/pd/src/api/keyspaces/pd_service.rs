//! PD's `Keyspace` service. As in PD, a refusal is an error in the response's header.

use cribwork_proto::cribwork::keyspaces::SetStateRequest;
use cribwork_proto::cribwork::keyspaces::keyspaces_server::Keyspaces;
use cribwork_proto::keyspace::{existing, meta};
use cribwork_proto::keyspacepb::{
    GetAllKeyspacesRequest, GetAllKeyspacesResponse, LoadKeyspaceRequest, LoadKeyspaceResponse,
    UpdateKeyspaceStateRequest, UpdateKeyspaceStateResponse, keyspace_server,
};
use cribwork_proto::pdpb::{Error, ErrorType, RequestHeader, ResponseHeader};
use cribwork_rpc::ServerError;
use cribwork_types::{ClusterId, CodedError};
use tonic::{Request, Response, Status};

use super::service::KeyspaceService;
use crate::api::responses::{error_header, header};

/// It starts with PD's words.
const NOT_FOUND: &str = "keyspace does not exist; `cribwork keyspace create` creates one";

impl KeyspaceService {
    fn check_cluster(&self, asked: Option<RequestHeader>) -> Result<(), ServerError> {
        let (ours, theirs) =
            (self.driver.cluster(), ClusterId(asked.unwrap_or_default().cluster_id));
        match theirs.get() == 0 || theirs == ours {
            true => Ok(()),
            false => Err(ServerError::WrongCluster { ours, theirs }),
        }
    }
}

#[tonic::async_trait]
impl keyspace_server::Keyspace for KeyspaceService {
    async fn load_keyspace(
        &self,
        request: Request<LoadKeyspaceRequest>,
    ) -> Result<Response<LoadKeyspaceResponse>, Status> {
        let LoadKeyspaceRequest { header: asked, name } = request.into_inner();
        self.check_cluster(asked)?;
        let keyspace = existing(self.all().await?).into_iter().find(|it| it.name == name).map(meta);
        let missing =
            || Error { r#type: ErrorType::EntryNotFound.into(), message: NOT_FOUND.to_owned() };
        let (cluster_id, error) = (self.driver.cluster().get(), keyspace.is_none().then(missing));
        let header = Some(ResponseHeader { cluster_id, error });
        Ok(Response::new(LoadKeyspaceResponse { header, keyspace }))
    }

    async fn get_all_keyspaces(
        &self,
        request: Request<GetAllKeyspacesRequest>,
    ) -> Result<Response<GetAllKeyspacesResponse>, Status> {
        let request = request.into_inner();
        self.check_cluster(request.header)?;
        let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
        let later = existing(self.all().await?).into_iter().filter(|it| it.id >= request.start_id);
        let keyspaces = later.take(limit).map(meta).collect();
        Ok(Response::new(GetAllKeyspacesResponse { header: header(&self.driver), keyspaces }))
    }

    async fn update_keyspace_state(
        &self,
        request: Request<UpdateKeyspaceStateRequest>,
    ) -> Result<Response<UpdateKeyspaceStateResponse>, Status> {
        let UpdateKeyspaceStateRequest { header: asked, id, state } = request.into_inner();
        self.check_cluster(asked)?;
        let changed = self.set_state(Request::new(SetStateRequest { id, state })).await;
        let (header, keyspace) = match changed.map_err(ServerError::from) {
            Ok(changed) => (header(&self.driver), Some(meta(changed.into_inner()))),
            Err(error) if error.is_retryable() => return Err(error.into()),
            Err(error) => (error_header(&self.driver, error.to_string()), None),
        };
        Ok(Response::new(UpdateKeyspaceStateResponse { header, keyspace }))
    }
}
