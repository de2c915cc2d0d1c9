//! The JSON documents of PD's HTTP API.

use cribwork_proto::keyspacepb::KeyspaceMeta;
use cribwork_proto::{metapb, pdpb};
use serde_json::{Value, json};

pub(super) fn members(response: &pdpb::GetMembersResponse) -> Value {
    let member = |it: &pdpb::Member| {
        json!({
            "name": it.name,
            "member_id": it.member_id,
            "peer_urls": it.peer_urls,
            "client_urls": it.client_urls,
            "binary_version": it.binary_version,
        })
    };
    json!({
        "header": { "cluster_id": response.header.as_ref().map(|it| it.cluster_id) },
        "members": response.members.iter().map(member).collect::<Value>(),
        "leader": response.leader.as_ref().map(member),
        "etcd_leader": response.etcd_leader.as_ref().map(member),
    })
}

pub(super) fn store(store: &metapb::Store) -> Value {
    let label = |it: &metapb::StoreLabel| json!({ "key": it.key, "value": it.value });
    json!({ "store": {
        "id": store.id,
        "address": store.address,
        "status_address": store.status_address,
        "version": store.version,
        "labels": store.labels.iter().map(label).collect::<Value>(),
        "state_name": store.state().as_str_name(),
    } })
}

pub(super) fn region(found: &pdpb::Region) -> Option<Value> {
    let region = found.region.as_ref()?;
    let epoch = region.region_epoch.as_ref()?;
    Some(json!({
        "id": region.id,
        "start_key": hex::encode_upper(&region.start_key),
        "end_key": hex::encode_upper(&region.end_key),
        "epoch": { "conf_ver": epoch.conf_ver, "version": epoch.version },
        "peers": region.peers.iter().map(peer).collect::<Value>(),
        "leader": found.leader.as_ref().map(peer),
    }))
}

pub(super) fn keyspace(keyspace: KeyspaceMeta) -> Value {
    json!({
        "id": keyspace.id,
        "name": keyspace.name,
        "state": keyspace.state().as_str_name(),
        "created_at": keyspace.created_at,
        "state_changed_at": keyspace.state_changed_at,
        "config": {},
    })
}

fn peer(peer: &metapb::Peer) -> Value {
    json!({ "id": peer.id, "store_id": peer.store_id, "role_name": peer.role().as_str_name() })
}
