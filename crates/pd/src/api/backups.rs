//! The `Backups` service. Like a cursor, a chain's record belongs to the users who may read its keys.

use cribwork_auth::Tenant;
use cribwork_proto::cribwork::backups::backups_client::BackupsClient;
use cribwork_proto::cribwork::backups::backups_server::Backups;
use cribwork_proto::cribwork::backups::{ListRequest, ListResponse, RecordRequest, RecordResponse};
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::may_see_backup;
use tonic::{Request, Response, Status};

use super::cursors::{CursorService, partial_reader};

#[tonic::async_trait]
impl Backups for CursorService {
    async fn record(
        &self,
        request: Request<RecordRequest>,
    ) -> Result<Response<RecordResponse>, Status> {
        if let Some(tenant) = partial_reader(&request) {
            let (call, spans) = ("/cribwork.backups.Backups/Record", &request.get_ref().spans);
            tenant
                .check(call, |rights| may_see_backup(rights, spans))
                .map_err(ServerError::from)?;
        }
        self.serve_with(
            BackupsClient::new,
            request,
            |driver, query, _| async move {
                driver.record_backup(query).await.map(|()| RecordResponse {})
            },
            |mut client, request| async move { client.record(request).await },
        )
        .await
    }

    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let tenant = partial_reader(&request);
        let listed = self.serve_with(
            BackupsClient::new,
            request,
            |driver, _, _| async move { Ok(ListResponse { chains: driver.list_backups().await? }) },
            |mut client, request| async move { client.list(request).await },
        );
        let mut response = listed.await?;
        if let Some(rights) = tenant.as_ref().and_then(Tenant::restriction) {
            response.get_mut().chains.retain(|chain| may_see_backup(rights, &chain.spans).is_ok());
        }
        Ok(response)
    }
}
