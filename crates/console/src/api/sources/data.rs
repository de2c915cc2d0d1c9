//! Reads of stored keys. The SDK routes them and resolves locks. It connects as the node, so the stores check nothing:
//! a handler must read only within [`granted`].

use std::sync::Arc;
use std::time::Duration;

use cribwork_auth::{Access, Need, Space, Tenant, Work};
use cribwork_client::{Client, ClientError, ClientOptions, GrpcConnector};
use cribwork_rpc::ServerError;
use cribwork_types::{CodedError, KeyRange, RuntimeExt};
use http::StatusCode;
use tokio::sync::OwnedSemaphorePermit;

use super::cluster::Cluster;
use crate::error::ApiError;
use crate::viewer::Viewer;

/// The limit of one call with its retries, and of the wait for other viewers' reads.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Added to that timeout, for the TCP and TLS handshakes.
const CONNECT_ROUND_TRIPS: u32 = 2;
/// This many bytes count as one more request against a quota, as in the key-value service.
const REQUEST_BYTES: f64 = 4096.0;

/// The parts of `wanted` that the viewer may read, in key order. If there are none, the refusal of `call` is audited.
pub(crate) fn granted(
    viewer: &Viewer,
    call: &str,
    space: Space,
    wanted: KeyRange,
) -> Result<Vec<KeyRange>, ApiError> {
    let Some(tenant) = viewer.caller().tenant() else { return Ok(vec![wanted]) };
    tenant.check(call, |rights| {
        let overlaps = rights.intervals(Access::Read, space).iter().any(|it| it.overlaps(&wanted));
        overlaps.then_some(()).ok_or(Need::Keys(Access::Read, space))
    })?;
    let Some(rights) = tenant.restriction() else { return Ok(vec![wanted]) };
    let parts = rights.intervals(Access::Read, space).iter().map(|it| it.intersection(&wanted));
    Ok(parts.filter(|part| !part.is_empty()).collect())
}

/// Keeps an error's code and hint. Its message is dropped, because it may name a key of another user's transaction.
pub(crate) fn read_failure(error: ClientError) -> ApiError {
    let status = match error {
        ClientError::Invalid { .. } => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    ApiError::new(status, error.code(), "the keys could not be read", error.hint())
}

/// A client for one request. Its connections close with it.
pub(crate) struct DataReader {
    pub(crate) client: Client,
    tenant: Option<Tenant>,
    _permit: OwnedSemaphorePermit,
}

impl DataReader {
    pub(crate) async fn open(cluster: &Cluster, viewer: &Viewer) -> Result<Self, ApiError> {
        let (node, tenant) = (viewer.node(), viewer.caller().tenant());
        let runtime = node.runtime();
        node.identity()?;
        if let Some(tenant) = &tenant {
            tenant.check_rate(Work::Ordinary, runtime.now()).map_err(ServerError::from)?;
        }
        let Ok(Ok(permit)) =
            runtime.timeout(CALL_TIMEOUT, cluster.data_reads().acquire_owned()).await
        else {
            return Err(ServerError::Busy { what: "the console's queue of reads" }.into());
        };
        let options =
            ClientOptions { timeout: CALL_TIMEOUT, ..ClientOptions::new([node.address()]) };
        let connect_timeout = CONNECT_TIMEOUT + CONNECT_ROUND_TRIPS * node.round_trip();
        let connector = GrpcConnector::new(runtime.clone(), connect_timeout, CALL_TIMEOUT / 2)
            .with_dial(node.dial()?);
        let client = Client::connect_with(options, Arc::new(connector), runtime.clone()).await;
        Ok(Self { client: client.map_err(read_failure)?, tenant, _permit: permit })
    }

    /// Charges a read of `bytes` against the user's quota.
    pub(crate) fn charge(&self, bytes: usize) {
        if let Some(tenant) = &self.tenant {
            tenant.charge(Work::Ordinary, self.client.now(), 1.0 + bytes as f64 / REQUEST_BYTES);
        }
    }
}
