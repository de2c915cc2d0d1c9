//! Rights on the keys of a namespace, in every place where a request can name or reach a key.

use std::fs;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use cribwork_proto::cribwork::namespaces;
use cribwork_proto::etcd::etcdserverpb::request_op::Request;
use cribwork_proto::etcd::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchResponse,
};
use cribwork_proto::etcd::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest,
};
use cribwork_proto::etcd::v3lockpb::{LockRequest, UnlockRequest};
use cribwork_tests::wait_until;
use tonic::Code;

use super::{Client, PERMISSION_DENIED, enforcing, get, put};
use crate::rights::calls::{Call, Stream};
use crate::rights::{FOREIGN, LIMIT, MARKER, Tenants};

/// Keys and intervals that reach outside `a/`. An end of `\0` means no bound.
const OUTSIDE: [(&str, &str); 7] =
    [(FOREIGN, ""), ("a", ""), ("a0", ""), ("a", "a0"), ("a/", "a0\0"), ("a/", "\0"), ("\0", "\0")];

fn delete(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: true }
}

/// A transaction that runs `request`.
fn taken(request: Request) -> TxnRequest {
    TxnRequest { success: vec![RequestOp { request: Some(request) }], ..Default::default() }
}

/// A transaction that has `request` in the branch that it does not take.
fn not_taken(request: Request) -> TxnRequest {
    TxnRequest { failure: taken(request).success, ..Default::default() }
}

fn comparing(key: &'static str, range_end: &'static str) -> Request {
    let compare = Compare { key: key.into(), range_end: range_end.into(), ..Default::default() };
    Request::RequestTxn(TxnRequest { compare: vec![compare], ..Default::default() })
}

/// `request` in each branch, at the top and nested.
fn placements(request: Request) -> [TxnRequest; 4] {
    let (once, never) = (taken(request.clone()), not_taken(request));
    let nested = |txn: &TxnRequest| Request::RequestTxn(txn.clone());
    [taken(nested(&taken(nested(&once)))), not_taken(nested(&never)), once, never]
}

fn grant_lease(client: &Client<'_>) -> i64 {
    client.must(LeaseGrantRequest { ttl: 3600, id: 0 }).id
}

/// Runs `refusals`, and checks that they have changed no key.
#[track_caller]
fn without_effect(t: &Tenants, refusals: impl FnOnce()) {
    let state = || {
        let all = Client::new(t, "root").must(get("\0", "\0"));
        (all.header.unwrap().revision, all.kvs)
    };
    let before = state();
    refusals();
    assert_eq!(state(), before);
}

fn check_intervals(t: &Tenants) {
    let [reader, writer] = ["reader", "writer"].map(|user| Client::new(t, user));
    writer.must(put("a/k", "old"));
    let replaced = writer.must(PutRequest { prev_kv: true, ..put("a/k", "new") });
    assert_eq!(replaced.prev_kv.unwrap().value, "old");
    assert_eq!(reader.must(get("a/", "a0")).kvs[0].value, "new");
    without_effect(t, || {
        for (key, range_end) in OUTSIDE {
            writer.assert_denied(get(key, range_end));
            writer.assert_denied(RangeRequest { count_only: true, ..get(key, range_end) });
            writer.assert_denied(delete(key, range_end));
        }
        writer.assert_denied(PutRequest { prev_kv: true, ..put(FOREIGN, "v") });
        reader.assert_denied(put("a/k", "v"));
        reader.assert_denied(delete("a/k", ""));
        Client::new(t, "tikv").assert_denied(get("a/k", ""));
    });
    assert_eq!(writer.must(delete("a/", "a0")).prev_kvs.len(), 1);
}

fn check_transactions(t: &Tenants) {
    let [reader, writer] = ["reader", "writer"].map(|user| Client::new(t, user));
    let reads = |key, end| [Request::RequestRange(get(key, end)), comparing(key, end)];
    let writes = |key, end| {
        [Request::RequestDeleteRange(delete(key, end)), Request::RequestPut(put(key, "v"))]
    };
    for txn in reads("a/", "a0").into_iter().flat_map(placements) {
        reader.must(txn);
    }
    for txn in writes("a/t", "a/u").into_iter().flat_map(placements) {
        writer.must(txn.clone());
        reader.assert_denied(txn);
    }
    without_effect(t, || {
        for (key, end) in OUTSIDE {
            let [deletion, _] = writes(key, end);
            let requests = reads(key, end).into_iter().chain([deletion]);
            requests.flat_map(placements).for_each(|txn| writer.assert_denied(txn));
        }
        for mut txn in placements(Request::RequestPut(put(FOREIGN, "v"))) {
            txn.success
                .insert(0, RequestOp { request: Some(Request::RequestPut(put("a/first", "v"))) });
            writer.assert_denied(txn);
        }
        let Request::RequestTxn(at_the_top) = comparing(FOREIGN, "") else { unreachable!() };
        writer.assert_denied(at_the_top);
    });
}

/// A lease is a way to delete and to list keys, and to tie their lifetime to another user's calls.
fn check_leases(t: &Tenants) {
    let [reader, writer, neighbour] =
        ["reader", "writer", "neighbour"].map(|user| Client::new(t, user));
    let (own, theirs) = (grant_lease(&writer), grant_lease(&neighbour));
    writer.must(PutRequest { lease: own, ..put("a/leased", "v") });
    neighbour.must(PutRequest { lease: theirs, ..put(FOREIGN, MARKER) });
    assert_eq!(reader.must(LeaseTimeToLiveRequest { id: own, keys: true }).keys, ["a/leased"]);
    assert!(writer.must(LeaseTimeToLiveRequest { id: theirs, keys: false }).keys.is_empty());
    without_effect(t, || {
        writer.assert_denied(LeaseTimeToLiveRequest { id: theirs, keys: true });
        writer.assert_denied(LeaseRevokeRequest { id: theirs });
        reader.assert_denied(LeaseRevokeRequest { id: own });
        let attach = PutRequest { lease: theirs, ..put("a/attached", "v") };
        let [nested, _, once, _] = placements(Request::RequestPut(attach.clone()));
        writer.assert_denied(attach);
        writer.assert_denied(nested);
        writer.assert_denied(once);
        writer.assert_denied(LockRequest { name: "a/lock".into(), lease: theirs });
    });
    writer.must(LeaseRevokeRequest { id: own });
    assert_eq!(reader.must(get("a/leased", "")).count, 0);
}

fn check_locks_and_elections(t: &Tenants) {
    let [reader, writer, neighbour] =
        ["reader", "writer", "neighbour"].map(|user| Client::new(t, user));
    let (lease, other_lease) = (grant_lease(&writer), grant_lease(&neighbour));
    let lock = |lease| LockRequest { name: "a/lock".into(), lease };
    let campaign = |lease| CampaignRequest { name: "a/vote".into(), lease, value: "v".into() };
    let ask = || LeaderRequest { name: "a/vote".into() };
    let (key, leader) = (writer.must(lock(lease)).key, writer.must(campaign(lease)).leader);
    assert_eq!(reader.must(ask()).kv.unwrap().value, "v");
    without_effect(t, || {
        for client in [&reader, &neighbour] {
            client.assert_denied(lock(other_lease));
            client.assert_denied(UnlockRequest { key: key.clone() });
            client.assert_denied(campaign(other_lease));
            client.assert_denied(ProclaimRequest { leader: leader.clone(), value: "w".into() });
            client.assert_denied(ResignRequest { leader: leader.clone() });
        }
        // The election's name is the caller's own, and its key is not.
        let renamed = leader.clone().map(|it| LeaderKey { name: "b/vote".into(), ..it });
        neighbour.assert_denied(ResignRequest { leader: renamed });
        neighbour.assert_denied(ask());
        let observe = Call::untyped("/v3electionpb.Election/Observe", ask());
        let status = neighbour.open::<LeaderResponse>(&observe).err().unwrap();
        assert_eq!((status.code(), status.message()), PERMISSION_DENIED);
    });
    writer.must(UnlockRequest { key });
    writer.must(ResignRequest { leader });
}

/// A right on one namespace gives none on another, and a right on a part gives none on the whole.
fn check_namespaces(t: &Tenants) {
    Client::at(t, 0, "other", "root").must(put("a/k", MARKER));
    for user in ["writer", "owner"] {
        let elsewhere = Client::at(t, 0, "other", user);
        elsewhere.assert_denied(get("a/k", ""));
        elsewhere.assert_denied(put("a/k", "v"));
        elsewhere.assert_denied(CompactionRequest { revision: 2, physical: false });
    }
    let [writer, owner] = ["writer", "owner"].map(|user| Client::new(t, user));
    let revision = owner.must(get("\0", "\0")).header.unwrap().revision;
    writer.assert_denied(HashKvRequest { revision });
    writer.assert_denied(CompactionRequest { revision, physical: false });
    owner.must(HashKvRequest { revision });
    owner.must(CompactionRequest { revision, physical: false });

    let export = |name: &str| namespaces::ExportRequest {
        namespace: name.into(),
        revision,
        ..Default::default()
    };
    for (user, listed, name) in [("writer", 0, "default"), ("owner", 1, "other")] {
        let client = Client::of_main_port(t, user);
        let list = client.must(namespaces::ListRequest {});
        assert_eq!(
            (list.namespaces.len(), list.hidden),
            (listed, Some(2 - listed as u64)),
            "{user}"
        );
        let namespace = || name.to_owned();
        let import = |step| namespaces::ImportRequest {
            namespace: namespace(),
            id: "id".into(),
            step: Some(step),
        };
        let refusals = [
            client.call(export(name)).err(),
            client
                .call(namespaces::HistoryRequest {
                    namespace: namespace(),
                    after: 1,
                    until: 2,
                    ..Default::default()
                })
                .err(),
            client
                .call(namespaces::LeasesRequest { namespace: namespace(), ..Default::default() })
                .err(),
            client.call(import(namespaces::import_request::Step::Begin(true))).err(),
            client.call(import(namespaces::import_request::Step::Clear(Default::default()))).err(),
        ];
        assert_eq!(refusals.map(|it| it.map(|it| it.code())), [Some(Code::PermissionDenied); 5]);
    }
    assert!(!Client::of_main_port(t, "owner").must(export("default")).pairs.is_empty());
}

#[test]
fn a_call_needs_its_right_on_all_keys_that_it_reaches() {
    let t = enforcing(1, &["reader", "writer", "neighbour", "owner", "tikv"]);
    let root = Client::new(&t, "root");
    for key in ["a", "a0", FOREIGN] {
        root.must(put(key, MARKER));
    }
    check_intervals(&t);
    check_transactions(&t);
    check_leases(&t);
    check_locks_and_elections(&t);
    check_namespaces(&t);
    t.assert_nothing_leaked();
}

fn is_denial(response: &WatchResponse) -> bool {
    response.canceled
        && response.events.is_empty()
        && response.cancel_reason.contains(PERMISSION_DENIED.1)
}

#[test]
fn a_watch_needs_its_right_as_long_as_it_is_open() {
    let t = enforcing(3, &["reader", "writer"]);
    let root = Client::new(&t, "root");
    let readers = [0, 1, 2].map(|node| Client::at(&t, node, "default", "reader"));
    for (key, range_end) in OUTSIDE {
        let (first, _) = readers[0].watch(key, range_end);
        assert!(is_denial(&first), "{key:?} {range_end:?}: {first:?}");
    }
    assert!(is_denial(&Client::at(&t, 0, "other", "reader").watch("a/", "a0").0));

    let mut streams = readers.each_ref().map(|reader| reader.watch("a/", "a0").1);
    root.must(put(FOREIGN, MARKER));
    root.must(put("a/k", "seen"));
    for (reader, stream) in readers.iter().zip(&mut streams) {
        let events = reader.next(stream).unwrap().events;
        let values: Vec<_> = events.into_iter().map(|event| event.kv.unwrap().value).collect();
        assert_eq!(values, ["seen"]);
    }
    t.change("role revoke reader read --space etcd --prefix default/a/");
    root.must(put("a/k", MARKER));
    for (reader, stream) in readers.iter().zip(&mut streams) {
        match reader.next(stream) {
            Ok(response) => assert!(is_denial(&response), "{response:?}"),
            Err(status) => assert_eq!((status.code(), status.message()), PERMISSION_DENIED),
        }
    }

    let writer = Client::at(&t, 1, "default", "writer");
    let (created, mut stream) = writer.watch("a/", "a0");
    assert!(created.created && !created.canceled, "{created:?}");
    t.change("cert revoke writer");
    root.must(put("a/k", MARKER));
    writer.next(&mut stream).expect_err("the connection is closed");
}

#[test]
fn a_repeated_lock_call_that_fails_does_not_release_the_lock() {
    let t = enforcing(1, &["writer"]);
    // The writer's call finds the holder's key, and fails when it reads the queue.
    t.change("role grant writer write --space etcd --prefix default/c/1");
    let [root, writer] = ["root", "writer"].map(|user| Client::new(&t, user));
    root.must(LeaseGrantRequest { ttl: 3600, id: 1 });
    let lock = || LockRequest { name: "c".into(), lease: 1 };
    assert_eq!(root.must(lock()).key, "c/1");
    without_effect(&t, || {
        // The second call is sequenced after whatever the first has left to do.
        writer.assert_denied(lock());
        writer.assert_denied(lock());
    });
}

#[test]
fn a_waiter_that_loses_its_right_leaves_the_queue() {
    let t = enforcing(1, &["writer"]);
    let [root, writer] = ["root", "writer"].map(|user| Client::new(&t, user));
    let lock = |lease| LockRequest { name: "a/lock".into(), lease };
    let has_keys = |wanted: i64| match root.must(get("a/", "a0")).count {
        count if count == wanted => Ok(()),
        count => Err(format!("{count} keys")),
    };
    root.must(lock(grant_lease(&root)));
    let call = Call::of(lock(grant_lease(&writer)));
    let mut waiting = pin!(Stream::open(&writer.channel, &[], &call));
    wait_until("the waiter is in the queue", LIMIT, || {
        let poll_once = poll_fn(|context| Poll::Ready(waiting.as_mut().poll(context)));
        assert!(t.rig.wait(poll_once).is_pending());
        has_keys(2)
    });
    t.change("role revoke writer write --space etcd --prefix default/a/");
    wait_until("the waiter has left", LIMIT, || has_keys(1));
}

#[test]
fn a_new_watcher_waits_for_its_users_rate() {
    let t = enforcing(1, &["reader"]);
    t.change("user quota reader --rate 1");
    let reader = Client::new(&t, "reader");
    wait_until("a watcher has been delayed", LIMIT, || {
        for _ in 0..3 {
            let (first, _) = reader.watch("a/", "a0");
            assert!(first.created && !first.canceled, "{first:?}");
        }
        let delays = t.metric("cribwork_auth_throttled_calls_total");
        if delays > 0.0 { Ok(()) } else { Err("none has".to_owned()) }
    });
}

#[test]
fn range_deletes_and_compactions_are_audited() {
    let t = enforcing(1, &["neighbour", "operator"]);
    let [neighbour, operator] = ["neighbour", "operator"].map(|user| Client::new(&t, user));
    let revision = neighbour.must(put(FOREIGN, "v")).header.unwrap().revision;
    for range_end in ["", "b0"] {
        neighbour.must(delete(FOREIGN, range_end));
        neighbour.must(taken(Request::RequestDeleteRange(delete(FOREIGN, range_end))));
        neighbour.must(taken(Request::RequestRange(get(FOREIGN, range_end))));
    }
    neighbour.assert_denied(delete("a/", "a0"));
    operator.must(CompactionRequest { revision, physical: false });

    let audit = fs::read_to_string(t.rig.nodes[0].flags().data.join("audit.log")).unwrap();
    for (user, call) in
        [("neighbour", "/DeleteRange"), ("neighbour", "/Txn"), ("operator", "/Compact")]
    {
        let parts = [user, call, "namespace default", "started"];
        let lines = audit.lines().filter(|line| parts.iter().all(|it| line.contains(it)));
        assert_eq!(lines.count(), 1, "{call}: {audit}");
    }
    t.assert_nothing_leaked();
}
