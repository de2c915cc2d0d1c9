//! Rights in a cluster of several nodes: they follow a call to other nodes, and a change holds on all of them at once.

use cribwork_proto::cribwork::{backups, feed};
use cribwork_proto::kvrpcpb::{CommitRequest, Context, RawGetRequest, RawPutRequest};
use cribwork_proto::pdpb::{
    DeleteGcBarrierRequest, GetGcStateRequest, GetRegionRequest, TsoRequest,
    UpdateServiceGcSafePointRequest,
};
use cribwork_tests::{Node, NodeFlags, wait_until};
use tonic::transport::Channel;

use super::calls::{Call, DENIED, Stream, Verdict, send, send_later};
use super::samples::backup_report;
use super::{FOREIGN, LIMIT, MARKER, Tenants, own_spans, prewrite};
use crate::tls::https_get;

const NODES: [usize; 3] = [0, 1, 2];

fn get(t: &Tenants, key: &'static str) -> Call {
    Call::of(request!(t.context(b"a"), RawGetRequest { key: key.into() }))
}

/// Opens a stream to every node as `user`, and checks that its first request is admitted.
fn open_streams(t: &Tenants, user: &str, call: &Call) -> [(Channel, Stream); 3] {
    NODES.map(|node| {
        let channel = t.rig.channel(node, Some(user));
        let mut stream = t.rig.wait(Stream::open(&channel, &[], call)).unwrap();
        let first = t.rig.wait(stream.answer());
        assert!(first.verdict.is_admitted(), "{user} at node {node}: {first:?}");
        (channel, stream)
    })
}

/// A forwarded call has the rights of its sender, not those of the node that forwards it.
fn check_forwarding(t: &Tenants) {
    for from in NODES {
        let channel = t.rig.channel(from, Some("writer"));
        let put = |to: usize, key: &'static str| {
            let call = Call::of(request!(
                t.context(b"a"),
                RawPutRequest { key: key.into(), value: "v".into() }
            ));
            t.rig.wait(send(&channel, &[("tikv-forwarded-host", t.rig.address(to))], &call))
        };
        wait_until("the leader serves a forwarded write", LIMIT, || {
            let answers = NODES.map(|to| put(to, "a/k"));
            let is_served = answers.iter().any(|it| it.verdict == Verdict::Succeeded);
            if is_served { Ok(()) } else { Err(format!("{answers:?}")) }
        });
        for to in NODES {
            let answer = put(to, FOREIGN);
            assert_eq!(answer.verdict, Verdict::Denied, "from {from} to {to}: {}", answer.text);
        }
    }
}

/// A follower relays client-go's retry to the leader, which must apply the lock rule to that user, and not to the node.
fn check_relaying(t: &Tenants) {
    let (keys, start_version) = ([FOREIGN.into(), "a/relayed".into()], t.now());
    wait_until("the leader takes the locks", LIMIT, || {
        let call = Call::of(prewrite(&t.context(b"a"), &keys, "v", start_version));
        let answers = NODES.map(|node| t.send(&t.rig.channel(node, Some("root")), &call));
        let is_locked = answers.iter().any(|it| it.verdict == Verdict::Succeeded);
        if is_locked { Ok(()) } else { Err(format!("{answers:?}")) }
    });
    wait_until("a follower relays a commit", LIMIT, || {
        let leader = t.context(b"a");
        let range = t.ask(&t.root, GetRegionRequest::default()).region.unwrap();
        let peer = range.peers.into_iter().find(|peer| Some(*peer) != leader.peer);
        let retry = Context { peer, is_retry_request: true, ..leader };
        let (keys, commit_version) = (keys[1..].to_vec(), t.now());
        let call = Call::of(request!(retry, CommitRequest { keys, start_version, commit_version }));
        let answers = NODES.map(|node| {
            let channel = t.rig.channel(node, Some("writer"));
            t.rig.wait(send(&channel, &[("user-agent", "grpc-go/1.60.0")], &call))
        });
        assert!(answers.iter().all(|it| it.verdict != Verdict::Succeeded), "{answers:?}");
        let is_denied = answers.iter().any(|it| it.verdict == Verdict::Denied);
        if is_denied { Ok(()) } else { Err(format!("{answers:?}")) }
    });
}

/// Users cannot move or delete each other's service safe points, whichever node they ask.
fn check_safe_points(t: &Tenants) {
    let ids = || {
        let state = t.must(&t.root, GetGcStateRequest::default()).gc_state.unwrap();
        let ids = state.gc_barriers.into_iter().map(|it| it.barrier_id);
        let mut ids: Vec<_> = ids.filter(|id| id.ends_with("job")).collect();
        ids.sort();
        ids
    };
    for node in NODES {
        let channels = ["consumer", "holder"].map(|user| t.rig.channel(node, Some(user)));
        for channel in &channels {
            let (service_id, safe_point) = ("job".into(), t.now());
            t.must(
                channel,
                UpdateServiceGcSafePointRequest { header: None, service_id, ttl: 600, safe_point },
            );
        }
        assert_eq!(ids(), ["user/consumer/job", "user/holder/job"], "node {node}");
        for id in ["job", "user/consumer/job"] {
            t.ask(
                &channels[1],
                DeleteGcBarrierRequest { barrier_id: id.into(), ..Default::default() },
            );
        }
        assert_eq!(ids(), ["user/consumer/job"], "node {node}");
    }
}

/// A cursor is visible only to users who may read its keys, whichever node they ask.
fn check_cursors(t: &Tenants) {
    let open = |name: &str, spans, reset| feed::OpenRequest {
        name: name.into(),
        spans,
        reset,
        ..Default::default()
    };
    let foreign = || vec![feed::Span { start: FOREIGN.into(), end: "c".into() }];
    let generation = t.must(&t.root, open("theirs", foreign(), false)).generation;
    let list = |channel: &Channel| t.must(channel, feed::ListRequest {}).cursors;
    let position = Some(feed::Position { ts: t.now(), ..Default::default() });
    t.must(&t.root, backup_report(foreign()));
    let refused = [
        Call::of(backup_report(Vec::new())),
        Call::of(backup_report(foreign())),
        Call::of(open("theirs", Vec::new(), false)),
        Call::of(open("theirs", own_spans(), true)),
        Call::of(open("new", Vec::new(), false)),
        Call::of(open("new", foreign(), false)),
        Call::of(feed::CommitRequest { name: "theirs".into(), generation, position }),
        Call::of(feed::DeleteRequest { name: "theirs".into() }),
        Call::of(feed::RecordRestoreRequest::default()),
        Call::of(feed::RecordRestoreRequest { spans: foreign() }),
        Call::of(feed::FollowRequest::default()),
        Call::of(feed::FollowRequest {
            spans: [own_spans(), foreign()].concat(),
            ..Default::default()
        }),
        Call::of(feed::StatusRequest::default()),
        Call::of(feed::StatusRequest {
            spans: [own_spans(), foreign()].concat(),
            ..Default::default()
        }),
    ];
    for node in NODES {
        let consumer = t.rig.channel(node, Some("consumer"));
        t.must(&consumer, open("mine", own_spans(), false));
        for call in &refused {
            let answer = t.send(&consumer, call);
            let is_right = answer.verdict == Verdict::permission_denied()
                && answer.text.contains(&format!("message: \"{DENIED}"))
                && !answer.text.contains(MARKER);
            assert!(is_right, "node {node}, {} {:?}: {answer:?}", call.path, call.request);
        }
        assert_eq!(list(&consumer).into_iter().map(|it| it.name).collect::<Vec<_>>(), ["mine"]);
        t.must(&consumer, backup_report(own_spans()));
        let chains = t.must(&consumer, backups::ListRequest {}).chains;
        assert_eq!(chains.into_iter().map(|it| it.spans).collect::<Vec<_>>(), [own_spans()]);
    }
    let all = list(&t.root);
    let is_intact = all.iter().any(|it| it.spans == foreign() && it.generation == generation);
    assert!(all.len() == 2 && is_intact, "{all:?}");
}

/// A change holds on open streams as soon as its command has returned.
fn check_open_streams(t: &Tenants) {
    let mut batches = open_streams(t, "reader", &get(t, "a/k").batched());
    let follow = feed::FollowRequest { spans: own_spans(), ..Default::default() };
    let feeds = open_streams(t, "reader", &Call::of(follow));
    let tso = Call::of(TsoRequest { count: 1, ..Default::default() });
    let clocks = open_streams(t, "holder", &tso);

    let mut are_denied =
        || batches.each_mut().map(|(_, it)| t.rig.wait(it.repeat()).verdict == Verdict::Denied);
    t.change("role revoke reader read --space raw --prefix a/");
    assert_eq!(are_denied(), [true; 3]);
    t.change("user grant reader writer");
    assert_eq!(are_denied(), [false; 3]);
    t.change("user revoke reader writer");
    assert_eq!(are_denied(), [true; 3]);

    t.change("role revoke reader read --space txn --prefix a/");
    t.rig.run("root", &["txn", "put", "a/k", MARKER]).ok();
    for (_channel, mut feed) in feeds {
        let end = t.rig.wait(async {
            loop {
                let answer = feed.answer().await;
                assert!(!answer.text.contains(MARKER), "{answer:?}");
                if answer.verdict != Verdict::Succeeded {
                    break answer;
                }
            }
        });
        assert_eq!(end.verdict, Verdict::permission_denied(), "{}", end.text);
    }

    t.change("user delete holder");
    for (_channel, mut clock) in clocks {
        let answer = t.rig.wait(clock.repeat());
        assert_ne!(answer.verdict, Verdict::Succeeded, "{}", answer.text);
    }
    assert_eq!(t.send(&t.connect("holder"), &tso).verdict, Verdict::permission_denied());
}

/// Checks that a node knows the grants, and what [`check_open_streams`] has taken away.
fn assert_enforces(t: &Tenants, node: usize) {
    let cases = [
        ("writer", "a/k", false),
        ("writer", FOREIGN, true),
        ("reader", "a/k", true),
        ("holder", "a/k", true),
    ];
    for (user, key, is_denied) in cases {
        let answer = t.send(&t.rig.channel(node, Some(user)), &get(t, key));
        let is_right = if is_denied {
            answer.verdict == Verdict::Denied
        } else {
            answer.verdict.is_admitted()
        };
        assert!(is_right, "{user} reads {key} at node {node}: {answer:?}");
    }
}

/// A right counts when the request arrives, and not when its headers do.
fn check_delayed_request(t: &Tenants) {
    let call = Call::of(UpdateServiceGcSafePointRequest {
        service_id: "late".into(),
        ttl: 600,
        safe_point: t.now(),
        header: None,
    });
    let channel = t.connect("consumer");
    let (release, delayed) = send_later(&channel, &[], &call);
    let (answer, ()) = t.rig.wait(async {
        tokio::join!(delayed, async {
            // The node admits the calls of a connection in order, so it has admitted the first by now.
            send(&channel, &[], &Call::of(GetRegionRequest::default())).await;
            t.change("role revoke consumer hold");
            release.try_send(()).unwrap();
        })
    });
    assert_eq!(answer.verdict, Verdict::permission_denied(), "{}", answer.text);
}

/// One user cannot take all of a node's feeds.
fn check_feed_limit(t: &Tenants) {
    let follow = Call::of(feed::FollowRequest { spans: own_spans(), ..Default::default() });
    let consumer = t.connect("consumer");
    let _open: Vec<_> =
        (0..32).map(|_| t.rig.wait(Stream::open(&consumer, &[], &follow)).unwrap()).collect();
    let over = t.send(&consumer, &follow);
    assert!(over.text.contains("CW-AUTH-QUOTA"), "{over:?}");
    assert_eq!(t.send(&t.connect("writer"), &follow).verdict, Verdict::Succeeded);
}

fn check_restart(t: &mut Tenants) {
    t.rig.nodes.iter_mut().for_each(Node::kill9);
    // The first node has no quorum yet, so it knows the rights from its own disk.
    t.rig.nodes[0].restart();
    t.rig.run("writer", &["status"]).fails(1, &[DENIED]);
    for (user, sees_reason) in [("writer", false), ("root", true)] {
        let (status, body) = https_get(&t.rig, user, "/ready");
        assert_eq!((status, body.contains("reason")), (503, sees_reason), "{user}: {body}");
    }
    t.rig.nodes[1..].iter_mut().for_each(Node::restart);
    t.rig.wait_ready();
    t.root = t.connect("root");
    for node in NODES {
        assert_enforces(t, node);
    }
}

#[test]
fn rights_hold_on_every_node_and_survive_a_restart() {
    let mut tenants = Tenants::enforcing(3, &["reader", "writer", "consumer", "holder"]);
    check_forwarding(&tenants);
    check_safe_points(&tenants);
    check_feed_limit(&tenants);
    check_cursors(&tenants);
    check_open_streams(&tenants);
    check_relaying(&tenants);
    check_delayed_request(&tenants);
    tenants.assert_nothing_leaked();
    check_restart(&mut tenants);

    let rig = &mut tenants.rig;
    let flags = rig.certs.node_flags(&rig.data.path().join("late"), "required");
    let late = Node::start(NodeFlags { join: rig.address(0).to_owned(), ..flags }).unwrap();
    rig.nodes.push(late);
    rig.wait_ready();
    assert_enforces(&tenants, 3);
}
