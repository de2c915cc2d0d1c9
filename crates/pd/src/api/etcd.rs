//! The calls that client-go makes to the etcd embedded in PD.
//!
//! Every version lists the members, and newer ones do so before their first transaction. Versions from before
//! `GetGCState` also read the GC safe point from etcd.

use std::sync::Arc;

use cribwork_proto::etcdserverpb::cluster_server::Cluster;
use cribwork_proto::etcdserverpb::kv_server::Kv;
use cribwork_proto::etcdserverpb::{
    Member, MemberListRequest, MemberListResponse, RangeRequest, RangeResponse, ResponseHeader,
};
use cribwork_proto::mvccpb::KeyValue;
use cribwork_proto::pdpb::{self, pd_server::Pd};
use tonic::{Request, Response, Status};

use super::responses;
use super::service::PdService;

/// The only key. Its value is the GC safe point, in decimal.
const SAFE_POINT: &[u8] = b"/tidb/store/gcworker/saved_safe_point";

/// What TiKV's clients and tools look for in PD. A client may put a prefix of its own before `/tidb/`.
const FOLDERS: [&str; 6] = ["/pd/", "/ms/", "/keyspaces/", "/topology/", "/tiflash/", "/client/"];
const TIDB_FOLDER: &[u8] = b"/tidb/";

/// What a client is told that takes the gRPC port for an etcd port. The node attaches it to requests.
#[doc(hidden)]
#[derive(Clone)]
pub struct WrongPort(Arc<str>);

impl WrongPort {
    /// A message that ends with `remedy`.
    pub fn new(remedy: &str) -> Self {
        Self(format!("cribwork: this port serves TiKV's API, not etcd's: {remedy}").into())
    }

    /// The message.
    pub fn text(&self) -> &str {
        &self.0
    }
}

fn is_key_of_pd(key: &[u8]) -> bool {
    FOLDERS.iter().any(|folder| key.starts_with(folder.as_bytes()))
        || key.windows(TIDB_FOLDER.len()).any(|it| it == TIDB_FOLDER)
}

/// True if the key or key range of `request` includes `key`.
fn asks_for(request: &RangeRequest, key: &[u8]) -> bool {
    match &request.range_end[..] {
        b"" => request.key == key,
        b"\0" => &request.key[..] <= key,
        end => &request.key[..] <= key && key < end,
    }
}

impl PdService {
    fn etcd_header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { cluster_id: self.driver.cluster().get() })
    }
}

#[tonic::async_trait]
impl Kv for PdService {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        // An empty answer would look like lost data.
        if let Some(message) = request.extensions().get::<WrongPort>()
            && !is_key_of_pd(&request.get_ref().key)
        {
            return Err(Status::failed_precondition(message.text()));
        }
        let mut kvs = Vec::new();
        if asks_for(request.get_ref(), SAFE_POINT) {
            // Go through `GetGCState`, so that the placement leader learns that client-go is connected.
            let request =
                pdpb::GetGcStateRequest { exclude_gc_barriers: true, ..Default::default() };
            let state = self.get_gc_state(Request::new(request)).await?.into_inner().gc_state;
            let safe_point = state.map_or(0, |state| state.txn_safe_point);
            kvs.push(KeyValue { key: SAFE_POINT.into(), value: safe_point.to_string().into() });
        }
        let count = kvs.len() as i64;
        Ok(Response::new(RangeResponse { header: self.etcd_header(), kvs, count }))
    }
}

#[tonic::async_trait]
impl Cluster for PdService {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let member = |member: pdpb::Member| Member {
            id: member.member_id,
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
        };
        let members =
            responses::members(&self.driver, &request).members.into_iter().map(member).collect();
        Ok(Response::new(MemberListResponse { header: self.etcd_header(), members }))
    }
}
