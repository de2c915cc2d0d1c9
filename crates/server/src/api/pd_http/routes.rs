//! The routes of PD's HTTP API, as gRPC calls.

use std::collections::BTreeMap;

use cribwork_proto::cribwork::admin::ConfigRequest;
use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::cribwork::keyspaces::keyspaces_client::KeyspacesClient;
use cribwork_proto::cribwork::keyspaces::{CreateRequest, ListRequest};
use cribwork_proto::kvrpcpb::StoreSafeTsRequest;
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_proto::{keyspace, metapb, pdpb};
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use futures::future::join_all;
use http::{Method, Uri};
use serde_json::{Value, json};
use tonic::Status;

use super::{Services, shapes};

/// Regions per lookup. With bounds of the greatest length, they still fit into a message.
const PAGE_REGIONS: i32 = 256;
/// Regions that one response lists. Its `count` includes the others.
const LISTED_REGIONS_MAX: usize = 10_000;
const UNKNOWN_ROUTE: &str = "this is the gRPC port, and it has no such route of PD's HTTP API; health checks and metrics are on the HTTP port";

pub(super) async fn route(
    services: Services,
    method: &Method,
    uri: &Uri,
    body: &[u8],
) -> Result<Value, Status> {
    let path = uri.path().strip_prefix("/pd/api/").unwrap_or_default();
    let path: Vec<&str> = path.trim_end_matches('/').split('/').collect();
    match (method.as_str(), &path[..]) {
        ("GET", ["v1", "ping"]) => members(services).await.map(|_| Value::Null),
        ("GET", ["v1", "version"]) => {
            let leader = members(services).await?.leader.unwrap_or_default();
            Ok(json!({ "version": format!("v{}", leader.binary_version) }))
        }
        ("GET", ["v1", "members"]) => Ok(shapes::members(&members(services).await?)),
        ("GET", ["v1", "leader"]) => {
            Ok(shapes::members(&members(services).await?)["leader"].take())
        }
        ("GET", ["v1", "stores"]) => {
            let stores: Vec<_> = stores(services).await?.iter().map(shapes::store).collect();
            Ok(json!({ "count": stores.len(), "stores": stores }))
        }
        ("GET", ["v1", "regions"]) => regions(services, LISTED_REGIONS_MAX).await,
        ("GET", ["v1", "regions", "count"]) => regions(services, 0).await,
        ("GET", ["v1", "min-resolved-ts"]) => {
            let query = uri.query().unwrap_or_default().replace("%2C", ",");
            let scope = query.split('&').find_map(|it| it.strip_prefix("scope="));
            min_resolved_ts(services, scope.unwrap_or("cluster")).await
        }
        ("GET", ["v1", "checker", name]) => pause(services, name, None).await,
        ("POST", ["v1", "checker", name]) => {
            pause(services, name, Some(field(body, "delay")?.to_string())).await
        }
        ("GET", ["v2", "keyspaces"]) => {
            Ok(json!({ "keyspaces": keyspaces(services).await?, "next_page_token": "" }))
        }
        ("GET", ["v2", "keyspaces", name]) => {
            let found = keyspaces(services).await?.into_iter().find(|it| it["name"] == *name);
            found.ok_or_else(|| Status::not_found("keyspace does not exist"))
        }
        ("POST", ["v2", "keyspaces"]) => create_keyspace(services, field(body, "name")?).await,
        _ => Err(Status::not_found(UNKNOWN_ROUTE)),
    }
}

fn field(body: &[u8], name: &str) -> Result<Value, Status> {
    let document = serde_json::from_slice::<Value>(body).ok();
    let missing =
        || Status::invalid_argument(format!("the body must be a JSON object with {name:?}"));
    document.and_then(|it| it.get(name).cloned()).ok_or_else(missing)
}

fn pd(services: Services) -> PdClient<Services> {
    PdClient::new(services).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn check(header: Option<&pdpb::ResponseHeader>) -> Result<(), Status> {
    header
        .and_then(|it| it.error.as_ref())
        .map_or(Ok(()), |it| Err(Status::unavailable(&it.message)))
}

async fn members(services: Services) -> Result<pdpb::GetMembersResponse, Status> {
    let response = pd(services).get_members(pdpb::GetMembersRequest::default()).await?.into_inner();
    check(response.header.as_ref()).map(|()| response)
}

/// The header of a request, which must name the cluster.
async fn header(services: Services) -> Result<Option<pdpb::RequestHeader>, Status> {
    let header = members(services).await?.header;
    Ok(header.map(|it| pdpb::RequestHeader { cluster_id: it.cluster_id, sender_id: 0 }))
}

async fn stores(services: Services) -> Result<Vec<metapb::Store>, Status> {
    let header = header(services.clone()).await?;
    let request = pdpb::GetAllStoresRequest { header, exclude_tombstone_stores: true };
    let response = pd(services).get_all_stores(request).await?.into_inner();
    check(response.header.as_ref()).map(|()| response.stores)
}

async fn regions(services: Services, listed_max: usize) -> Result<Value, Status> {
    let header = header(services.clone()).await?;
    let mut request =
        pdpb::ScanRegionsRequest { header, limit: PAGE_REGIONS, ..Default::default() };
    let (mut pd, mut count, mut listed) = (pd(services), 0, Vec::new());
    loop {
        let page = pd.scan_regions(request.clone()).await?.into_inner();
        check(page.header.as_ref())?;
        count += page.regions.len();
        listed
            .extend(page.regions.iter().filter_map(shapes::region).take(listed_max - listed.len()));
        match page.region_metas.last() {
            Some(last) if last.end_key > request.start_key => {
                request.start_key = last.end_key.clone()
            }
            _ => return Ok(json!({ "count": count, "regions": listed })),
        }
    }
}

/// `scope` is `cluster`, or a list of stores.
async fn min_resolved_ts(services: Services, scope: &str) -> Result<Value, Status> {
    let mut stores = stores(services.clone()).await?;
    stores.retain(|it| scope == "cluster" || scope.split(',').any(|id| id.parse() == Ok(it.id)));
    let asked: Vec<_> = stores.into_iter().map(|store| safe_ts(services.clone(), store)).collect();
    let by_store: BTreeMap<u64, u64> = join_all(asked).await.into_iter().collect();
    let min = by_store.values().min().copied().unwrap_or(0);
    Ok(json!({ "min_resolved_ts": min, "is_real_time": true, "stores_min_resolved_ts": by_store }))
}

/// The id and the safe timestamp of a store. That is 0 if the store does not respond, and clients then ask it themselves.
#[allow(clippy::disallowed_methods, reason = "this response has no error fields to check")]
async fn safe_ts(services: Services, store: metapb::Store) -> (u64, u64) {
    let Ok(address) = store.address.parse() else { return (store.id, 0) };
    let mut request = tonic::Request::new(StoreSafeTsRequest::default());
    request.metadata_mut().insert("tikv-forwarded-host", address);
    let response = TikvClient::new(services).get_store_safe_ts(request).await;
    (store.id, response.map_or(0, |it| it.into_inner().safe_ts))
}

async fn pause(
    services: Services,
    checker: &str,
    seconds: Option<String>,
) -> Result<Value, Status> {
    let request = ConfigRequest { key: format!("pause.{checker}"), value: seconds };
    let settings = AdminClient::new(services).config(request).await?.into_inner().settings;
    Ok(json!({ "paused": settings.iter().any(|it| it.value != "0") }))
}

async fn keyspaces(services: Services) -> Result<Vec<Value>, Status> {
    let all = KeyspacesClient::new(services).list(ListRequest {}).await?.into_inner().keyspaces;
    Ok(keyspace::existing(all).into_iter().map(keyspace::meta).map(shapes::keyspace).collect())
}

async fn create_keyspace(services: Services, name: Value) -> Result<Value, Status> {
    let Value::String(name) = name else {
        return Err(Status::invalid_argument("the name must be a string"));
    };
    let created =
        KeyspacesClient::new(services).create(CreateRequest { name, id: None }).await?.into_inner();
    let new = created.keyspace.filter(|_| !created.existed).map(keyspace::meta);
    new.map(shapes::keyspace).ok_or_else(|| Status::already_exists("keyspace already exists"))
}
