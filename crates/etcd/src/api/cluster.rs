//! The `Cluster` and `Maintenance` services. The members are the cluster's stores, and the leader is that of the head.

use cribwork_namespace::{
    Failure, FailureKind, Request as Call, counted_bytes, stored_bytes, used_bytes,
};
use cribwork_proto::etcd::etcdserverpb::cluster_server::Cluster;
use cribwork_proto::etcd::etcdserverpb::maintenance_server::Maintenance;
use cribwork_proto::etcd::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, HashKvRequest,
    HashKvResponse, HashRequest, HashResponse, Member, MemberListRequest, MemberListResponse,
    MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse, UnsupportedRequest,
    UnsupportedResponse,
};
use cribwork_rpc::OverTls;
use cribwork_types::RuntimeExt;
use futures::future::join_all;
use tonic::{Request, Response, Status};

use super::kv::respond;
use super::{EtcdApi, VERSION};
use crate::client::alarms;
use crate::errors::status;
use crate::members::MEMBER_TIMEOUT;

type Refusal = Result<Response<UnsupportedResponse>, Status>;

fn no_member_changes() -> Refusal {
    let how = "start a node with --join to add it, and remove one with `cribwork decommission`";
    Err(Status::unimplemented(format!(
        "cribwork: members cannot be changed through this API: {how}"
    )))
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
            let described =
                self.client.context().members.describe(&self.client.name, store.id).await;
            let name = Some(described.name).filter(|name| !name.is_empty());
            Member {
                id: store.id.get(),
                name: name.unwrap_or_else(|| format!("store-{}", store.id)),
                client_ur_ls: urls(described.address),
                peer_ur_ls: urls(store.address),
                is_learner: false,
            }
        }));
        // Patroni leaves a node whose header has an older term than another node's, so the term is refreshed.
        let limit = parts.multi.timeout_for(MEMBER_TIMEOUT, 2);
        let term = parts.runtime.timeout(limit, self.client.member_status());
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

#[tonic::async_trait]
impl Maintenance for EtcdApi {
    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        respond(self.client.on_behalf(&request).alarm(request.into_inner()).await)
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let (client, context) = (&self.client, self.client.context());
        let (state, head) = client.member_status().await.map_err(status)?;
        let mut errors =
            Vec::from_iter((head.store == 0).then(|| Failure::from(FailureKind::NoLeader).text()));
        for it in alarms(&state, &head) {
            errors.push(format!("memberID:{} alarm:{} ", it.member_id, it.alarm().as_str_name()));
        }
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        // Only the index has a quota. With the rest added, the size reaches this one at the same time.
        let uncounted = stored_bytes(&state) - counted_bytes(&state);
        let quota = context.settings().map_or(0, |it| it.index_bytes_max.saturating_add(uncounted));
        // A range's log starts at index 0, which means "nothing" to etcd's clients.
        let applied =
            context.head(&client.name).map_or(head.applied_index, |it| it.applied_index().max(1));
        Ok(Response::new(StatusResponse {
            header: client.header(state.revision),
            version: VERSION.to_owned(),
            storage_version: VERSION.to_owned(),
            db_size: signed(stored_bytes(&state)),
            db_size_in_use: signed(used_bytes(&state)),
            db_size_quota: signed(quota),
            leader: head.store,
            raft_index: head.applied_index.max(applied),
            raft_applied_index: applied,
            raft_term: client.hub.term(),
            errors,
            is_learner: false,
        }))
    }

    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        self.client.on_behalf(&request).defragment().await.map_err(status)?;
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
