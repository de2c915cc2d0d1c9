//! The `Cluster` and `Maintenance` services. The members are the cluster's stores, and the leader is that of the head.

use std::time::Duration;

use bytes::Bytes;
use cribwork_namespace::{Failure, Reply, Request as Call};
use cribwork_proto::cribwork::namespaces::ExportRequest;
use cribwork_proto::etcd::cribwork::relay::DescribeRequest;
use cribwork_proto::etcd::etcdserverpb::alarm_request::AlarmAction;
use cribwork_proto::etcd::etcdserverpb::cluster_server::Cluster;
use cribwork_proto::etcd::etcdserverpb::maintenance_server::Maintenance;
use cribwork_proto::etcd::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    HashKvRequest, HashKvResponse, HashRequest, HashResponse, Member, MemberListRequest,
    MemberListResponse, MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse,
    UnsupportedRequest, UnsupportedResponse,
};
use cribwork_rpc::OverTls;
use cribwork_types::{RuntimeExt, StoreId};
use futures::future::join_all;
use prost::Message;
use tonic::{Request, Response, Status};

use super::kv::respond;
use super::{EtcdApi, VERSION};
use crate::client::Client;
use crate::errors::{status, unexpected};

/// How long a list of members waits for another node. It then uses what that node said last.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(300);

type Refusal = Result<Response<UnsupportedResponse>, Status>;

fn no_member_changes() -> Refusal {
    let how = "start a node with --join to add it, and remove one with `cribwork decommission`";
    Err(Status::unimplemented(format!(
        "cribwork: members cannot be changed through this API: {how}"
    )))
}

impl EtcdApi {
    /// The address at which `store` serves the namespace; empty if it does not, or has never answered.
    async fn port_of(&self, store: StoreId) -> String {
        let (parts, name) = (self.client.parts(), &self.client.name);
        if store == parts.store {
            return parts.ports.get(name).cloned().unwrap_or_default();
        }
        let ask = async {
            let mut relay = self.client.log().router.client(store).await.ok()?;
            relay.describe(DescribeRequest { namespace: name.to_string() }).await.ok()
        };
        let limit = parts.multi.timeout_for(MEMBER_TIMEOUT, 2);
        if let Ok(Some(described)) = parts.runtime.timeout(limit, ask).await {
            self.ports.lock().insert(store, described.into_inner().address);
        }
        self.ports.lock().get(&store).cloned().unwrap_or_default()
    }
}

#[tonic::async_trait]
impl Cluster for EtcdApi {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let scheme = if request.extensions().get::<OverTls>().is_some() { "https" } else { "http" };
        let urls = |address: String| {
            Vec::from_iter((!address.is_empty()).then(|| format!("{scheme}://{address}")))
        };
        let parts = self.client.parts();
        let stores = parts.addresses.all().into_iter().filter(|it| !it.is_decommissioned());
        let members = join_all(stores.map(|store| async move {
            Member {
                id: store.id.get(),
                name: format!("store-{}", store.id),
                client_ur_ls: urls(self.port_of(store.id).await),
                peer_ur_ls: urls(store.address),
                is_learner: false,
            }
        }));
        // Patroni leaves a node whose header has an older term than another node's, so the term is refreshed.
        let limit = parts.multi.timeout_for(MEMBER_TIMEOUT, 2);
        let term = parts.runtime.timeout(limit, self.client.status());
        let (members, _) = futures::join!(members, term);
        Ok(Response::new(MemberListResponse { header: self.client.header(0), members }))
    }

    async fn member_add(&self, _: Request<UnsupportedRequest>) -> Refusal {
        no_member_changes()
    }

    async fn member_remove(&self, _: Request<UnsupportedRequest>) -> Refusal {
        no_member_changes()
    }

    async fn member_update(&self, _: Request<UnsupportedRequest>) -> Refusal {
        no_member_changes()
    }

    async fn member_promote(&self, _: Request<UnsupportedRequest>) -> Refusal {
        no_member_changes()
    }
}

impl Client {
    /// A CRC-32C of all pairs at `revision`, or at the current one for 0.
    async fn hash(&self, revision: i64) -> Result<HashKvResponse, Failure> {
        let state = self.state().await?;
        let hash_revision = if revision > 0 { revision } else { state.revision };
        let (mut hash, mut start) = (0, Bytes::new());
        loop {
            let request = ExportRequest { revision: hash_revision, start, ..Default::default() };
            let Some(Reply::Export(page)) = self.call(Call::Export(request)).await?.reply else {
                return Err(unexpected());
            };
            for pair in page.pairs {
                hash = crc32c::crc32c_append(hash, &pair.encode_length_delimited_to_vec());
            }
            if page.next.is_empty() {
                let (header, compact_revision) = (self.header(state.revision), state.compacted);
                return Ok(HashKvResponse { header, hash, compact_revision, hash_revision });
            }
            start = page.next;
        }
    }
}

#[tonic::async_trait]
impl Maintenance for EtcdApi {
    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        let action = request.get_ref().action();
        if action == AlarmAction::Activate {
            return Err(Status::unimplemented("cribwork: alarms cannot be raised by hand"));
        }
        // The alarm ends by itself once there is space, so there is nothing to disarm.
        let (state, head) = self.client.status().await.map_err(status)?;
        let alarm = AlarmMember { member_id: head.store, alarm: AlarmType::Nospace.into() };
        let alarms = Vec::from_iter((head.is_full && action == AlarmAction::Get).then_some(alarm));
        Ok(Response::new(AlarmResponse { header: self.client.header(state.revision), alarms }))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let (state, head) = self.client.status().await.map_err(status)?;
        let size = (state.index_bytes + state.data_bytes) as i64;
        let alarm = || format!("memberID:{} alarm:NOSPACE ", head.store);
        Ok(Response::new(StatusResponse {
            header: self.client.header(state.revision),
            version: VERSION.to_owned(),
            storage_version: VERSION.to_owned(),
            db_size: size,
            db_size_in_use: size,
            // Only the index has a quota.
            db_size_quota: self
                .client
                .index_bytes_max()
                .saturating_add(state.data_bytes)
                .min(i64::MAX as u64) as i64,
            leader: head.store,
            raft_index: head.applied_index,
            raft_applied_index: head.applied_index,
            raft_term: self.client.hub.term(),
            errors: Vec::from_iter(head.is_full.then(alarm)),
            is_learner: false,
        }))
    }

    /// The engine reclaims space by itself.
    async fn defragment(
        &self,
        _: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        Ok(Response::new(DefragmentResponse { header: Some(self.header()) }))
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let hashed = self.client.on_behalf(&request).hash(0).await;
        respond(hashed.map(|it| HashResponse { header: it.header, hash: it.hash }))
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        respond(self.client.on_behalf(&request).hash(request.get_ref().revision).await)
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        let client = self.client.on_behalf(&request);
        let moved = client.call(Call::MoveLeader(request.get_ref().target_id)).await;
        respond(moved.map(|answer| MoveLeaderResponse { header: client.header(answer.revision) }))
    }

    /// A port never gets here: the module `snapshot` has the route.
    async fn snapshot(&self, _: Request<UnsupportedRequest>) -> Refusal {
        Err(Status::unimplemented("cribwork: only `EtcdApi::routes` serves Snapshot"))
    }

    async fn downgrade(&self, _: Request<UnsupportedRequest>) -> Refusal {
        Err(Status::unimplemented("cribwork: Downgrade is not supported: see hold_features"))
    }
}
