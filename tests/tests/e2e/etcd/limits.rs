//! Requests over a limit, and other bad input, get etcd's errors and change nothing.

use cribwork_proto::etcd::etcdserverpb::request_op::Request::{RequestPut, RequestTxn};
use cribwork_proto::etcd::etcdserverpb::watch_client::WatchClient;
use cribwork_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use cribwork_proto::etcd::etcdserverpb::{
    LeaseGrantRequest, PutRequest, WatchCreateRequest, WatchRequest,
};
use cribwork_proto::etcd::v3electionpb::LeaderRequest;
use cribwork_proto::etcd::v3electionpb::election_client::ElectionClient;
use cribwork_tests::wait_until;
use tonic::Code;

use super::client::{COMPACTED, ask, assert_refused, put_of, txn_of, wait};
use super::{LIMIT, start};

const TOO_LARGE: &str = "etcdserver: request is too large";
const TOO_MANY: &str = "etcdserver: too many operations in txn request";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const STREAM_WATCHERS_MAX: usize = 16 * 1024;
const KEY_BYTES_MAX: usize = 8128;
const REQUEST_BYTES_MAX: usize = 3 << 19;

#[test]
fn bad_requests_get_the_errors_of_etcd() {
    let (_cluster, etcd) = start(1);
    let puts = |count| txn_of((0..count).map(|n: usize| RequestPut(put_of(n.to_string(), ""))));
    let txn = |request| ask(etcd.kv().txn(request));
    etcd.put(vec![b'k'; KEY_BYTES_MAX], "").unwrap();
    etcd.put("k", vec![0_u8; REQUEST_BYTES_MAX - 1024]).unwrap();
    let revision = txn(puts(128)).unwrap().header.unwrap().revision;
    etcd.compact(revision).unwrap();

    let invalid = Code::InvalidArgument;
    assert_refused(etcd.put("", "v"), invalid, "etcdserver: key is not provided");
    assert_refused(etcd.put(vec![b'k'; KEY_BYTES_MAX + 1], ""), invalid, TOO_LARGE);
    assert_refused(etcd.put("k", vec![0_u8; REQUEST_BYTES_MAX + 1]), invalid, TOO_LARGE);
    let refusal = etcd.put("k", vec![0_u8; 2 << 20]).unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
    assert!(refusal.message().contains("larger than max"), "{refusal}");

    assert_refused(txn(puts(129)), invalid, TOO_MANY);
    let nested = (0..20).fold(puts(1), |inner, _| txn_of([RequestTxn(inner)]));
    assert_refused(txn(nested), invalid, TOO_MANY);
    let twice = txn_of(["1", "2"].map(|value| RequestPut(put_of("k", value))));
    assert_refused(txn(twice), invalid, "etcdserver: duplicate key given in txn request");

    let future = "etcdserver: mvcc: required revision is a future revision";
    assert_refused(etcd.all(revision + 1), Code::OutOfRange, future);
    assert_refused(etcd.compact(revision + 1), Code::OutOfRange, future);
    assert_refused(etcd.all(revision - 1), Code::OutOfRange, COMPACTED);
    assert_refused(etcd.compact(revision), Code::OutOfRange, COMPACTED);

    let leased = ask(etcd.kv().put(PutRequest { lease: 7, ..put_of("k", "") }));
    assert_refused(leased, Code::NotFound, "etcdserver: requested lease not found");
    let granted = ask(etcd.leases().lease_grant(LeaseGrantRequest { ttl: i64::MAX, id: 0 }));
    assert_refused(granted, Code::OutOfRange, "etcdserver: too large lease TTL");

    assert_eq!(etcd.put("k", "v").unwrap(), revision + 1);
}

#[test]
fn a_full_index_refuses_new_data_until_it_is_compacted() {
    let (cluster, etcd) = start(1);
    cluster.run(&["config", "set", "etcd_index_max", "4KiB"]).ok();
    let key = "k".repeat(200);
    let refusal = wait_until("the index is full", LIMIT, || match etcd.put(key.clone(), "v") {
        Ok(revision) => Err(format!("revision {revision} was written")),
        Err(status) => Ok(status),
    });
    assert_eq!((refusal.code(), refusal.message()), (Code::ResourceExhausted, NO_SPACE));
    assert_eq!(etcd.all(0).unwrap().count, 1);

    let deletion = etcd.delete_all();
    assert_eq!(deletion.deleted, 1);
    let revision = deletion.header.unwrap().revision;
    etcd.compact(revision).unwrap();
    let put = || etcd.put("k", "v").map_err(|status| status.to_string());
    assert_eq!(wait_until("the index has room", LIMIT, put), revision + 1);
}

#[test]
fn a_full_disk_refuses_new_data_but_not_reads_or_deletions() {
    let (cluster, etcd) = start(1);
    let mut revision = etcd.put("k", "v").unwrap();
    cluster.run(&["config", "set", "disk_reserve", "1000000TiB"]).ok();
    let refusal = wait_until("the disk is full", LIMIT, || {
        let put = etcd.put("k", "v").map(|written| revision = written);
        put.err().ok_or_else(|| format!("revision {revision} was written"))
    });
    assert_eq!((refusal.code(), refusal.message()), (Code::ResourceExhausted, NO_SPACE));
    assert_eq!(etcd.get("k").unwrap().unwrap().mod_revision, revision);
    assert_eq!(etcd.delete_all().deleted, 1);

    cluster.run(&["config", "set", "disk_reserve", "1MiB"]).ok();
    let put = || etcd.put("k", "v").map_err(|status| status.to_string());
    assert_eq!(wait_until("the disk has space", LIMIT, put), revision + 2);
}

#[test]
fn a_watcher_over_the_limit_of_a_stream_is_refused_and_the_others_continue() {
    let (_cluster, etcd) = start(1);
    let requests = tokio_stream::iter((0..=STREAM_WATCHERS_MAX).map(|key| {
        let create = WatchCreateRequest { key: key.to_string().into(), ..Default::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    }));
    let mut responses = ask(WatchClient::new(etcd.0.clone()).watch(requests)).unwrap();
    let mut next = || wait(responses.message()).unwrap().unwrap();
    assert!((0..STREAM_WATCHERS_MAX).all(|_| !next().canceled));
    let refused = next();
    assert!(refused.canceled && refused.cancel_reason.contains("too many watchers"), "{refused:?}");

    etcd.put("7", "v").unwrap();
    let response = next();
    assert_eq!((response.watch_id, response.events.len()), (7, 1));
}

#[test]
fn an_observer_fails_if_its_watcher_is_refused() {
    let (_cluster, etcd) = start(1);
    let request = LeaderRequest { name: vec![b'k'; KEY_BYTES_MAX + 1].into() };
    let mut leaders = ask(ElectionClient::new(etcd.0.clone()).observe(request)).unwrap();
    let refusal = wait(leaders.message()).unwrap_err();
    assert!(refusal.message().contains("a key has at most"), "{refusal}");
}

#[test]
fn a_page_that_takes_several_turns_reaches_each_watcher_once() {
    const WATCHERS: i64 = 1200;
    let (_cluster, etcd) = start(1);
    let create = WatchCreateRequest { key: "0".into(), prev_kv: true, ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::iter(vec![create; WATCHERS as usize]);
    let mut responses = ask(WatchClient::new(etcd.0.clone()).watch(requests)).unwrap();
    let mut next = || wait(responses.message()).unwrap().unwrap();
    assert!((0..WATCHERS).all(|_| next().created));
    for is_update in [false, true] {
        let puts = (0..128).map(|n: usize| RequestPut(put_of(n.to_string(), "v")));
        ask(etcd.kv().txn(txn_of(puts))).unwrap();
        for id in 0..WATCHERS {
            let response = next();
            assert_eq!((response.watch_id, response.events.len()), (id, 1));
            assert_eq!(response.events[0].prev_kv.is_some(), is_update);
        }
    }
}
