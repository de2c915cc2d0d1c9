//! An etcd namespace, compared with the events that `tests/upgrade/namespace.py` wrote to it.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use cribwork_proto::etcd::etcdserverpb::kv_client::KvClient;
use cribwork_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use cribwork_proto::etcd::etcdserverpb::watch_client::WatchClient;
use cribwork_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use cribwork_proto::etcd::etcdserverpb::{
    LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, RangeRequest,
    WatchCreateRequest, WatchRequest,
};
use cribwork_proto::etcd::mvccpb::KeyValue;
use cribwork_proto::etcd::mvccpb::event::EventType;
use cribwork_tests::wait_until_async;
use serde_json::{Value, json};
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::{LIMIT, hex, items};

/// As both bounds of an interval, it means all keys.
const ALL: Bytes = Bytes::from_static(b"\0");

fn number(value: &Value) -> i64 {
    value.as_i64().unwrap()
}

fn as_json(pair: &KeyValue) -> Value {
    json!({
        "key": str::from_utf8(&pair.key).unwrap(),
        "value_hex": hex(&pair.value),
        "create_revision": pair.create_revision,
        "mod_revision": pair.mod_revision,
        "version": pair.version,
        "lease": pair.lease,
    })
}

/// The pairs that the events up to `revision` leave, in key order.
fn pairs_at(expected: &Value, revision: i64) -> Vec<Value> {
    let mut newest = BTreeMap::new();
    for event in items(&expected["events"]) {
        if number(&event["mod_revision"]) <= revision {
            newest.insert(event["key"].as_str(), event);
        }
    }
    newest.into_values().filter(|it| it["version"] != 0).cloned().collect()
}

/// The current revision, and all pairs at `revision`, where 0 is the current one.
async fn read(channel: &Channel, revision: i64) -> Result<(i64, Vec<Value>), Box<Status>> {
    let request = RangeRequest { key: ALL, range_end: ALL, revision, ..Default::default() };
    let answer = KvClient::new(channel.clone()).range(request).await?.into_inner();
    Ok((answer.header.unwrap().revision, answer.kvs.iter().map(as_json).collect()))
}

async fn connect(port: &str) -> Channel {
    let channel = Endpoint::from_shared(format!("http://{port}")).unwrap().connect().await.unwrap();
    let serves = || async { read(&channel, 0).await.map_err(|status| status.to_string()) };
    wait_until_async("the namespace serves", LIMIT, serves).await;
    channel
}

/// A watcher gets every event from `start_revision` on.
async fn check_events(channel: &Channel, expected: &Value, start_revision: i64) {
    let mut wanted = items(&expected["events"]).to_vec();
    wanted.retain(|it| number(&it["mod_revision"]) >= start_revision);
    let create =
        WatchCreateRequest { key: ALL, range_end: ALL, start_revision, ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(create).chain(tokio_stream::pending());
    let mut stream = WatchClient::new(channel.clone()).watch(requests).await.unwrap().into_inner();
    let mut found: Vec<Value> = Vec::new();
    while found.last().is_none_or(|it| it["mod_revision"] != expected["revision"]) {
        let answer = stream.message().await.unwrap().unwrap();
        assert!(!answer.canceled, "{answer:?}");
        for event in &answer.events {
            let pair = event.kv.as_ref().unwrap();
            assert_eq!(event.r#type() == EventType::Delete, pair.version == 0, "{event:?}");
            found.push(as_json(pair));
        }
    }
    assert_eq!(found, wanted);
}

/// The namespace is at `revision` with the newest pairs. Revoking a lease deletes its keys, in the next revision.
async fn check_present(channel: &Channel, expected: &Value, revision: i64) {
    let mut pairs = pairs_at(expected, revision);
    assert_eq!(read(channel, 0).await.unwrap(), (revision, pairs.clone()));
    let mut leases = LeaseClient::new(channel.clone());
    for (next, lease) in (revision + 1..).zip(items(&expected["leases"])) {
        let id = number(&lease["id"]);
        let found = leases.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await;
        let found = found.unwrap().into_inner();
        assert!(found.ttl > 0 && found.granted_ttl == number(&lease["ttl"]), "{found:?}");
        leases.lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
        pairs.retain(|it| it["lease"] != id);
        assert_eq!(read(channel, 0).await.unwrap(), (next, pairs.clone()));
    }
    let left = leases.lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner().leases;
    assert!(left.is_empty(), "{left:?}");
}

/// Checks the namespace of a store, with its history.
pub(super) async fn check_stored(port: &str, expected: &Value) {
    let channel = connect(port).await;
    let (compacted, newest) = (number(&expected["compacted"]), number(&expected["revision"]));
    assert_eq!(read(&channel, compacted - 1).await.unwrap_err().code(), Code::OutOfRange);
    for revision in compacted..=newest {
        let found = read(&channel, revision).await.unwrap();
        assert_eq!(found, (newest, pairs_at(expected, revision)), "{revision}");
    }
    check_events(&channel, expected, compacted + 1).await;
    check_present(&channel, expected, newest).await;
}

/// Checks a restored namespace, which has no history. It has opened at the time of the restore, in microseconds.
pub(super) async fn check_restored(port: &str, expected: &Value) {
    let channel = connect(port).await;
    let (revision, _) = read(&channel, 0).await.unwrap();
    let opened = UNIX_EPOCH + Duration::from_micros(revision as u64);
    let age = opened.elapsed().unwrap_or_else(|ahead| ahead.duration());
    assert!(age < 10 * LIMIT, "{revision}");
    check_present(&channel, expected, revision).await;
}
