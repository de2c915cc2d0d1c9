//! Requests that a node passes on: to a store that the client names, to a range's leader, or to the placement leader.

use cribwork_proto::kvrpcpb::{Context, RawGetRequest, RawPutRequest, RawPutResponse};
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_proto::pdpb::{GetMembersRequest, QueryRegionRequest};
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_tests::wait_until;
use tonic::{Code, Request};

use super::{ANSWER_LIMIT, Wire};

fn put(context: &Context, value: &'static str) -> RawPutRequest {
    let context = Some(context.clone());
    RawPutRequest { context, key: "k".into(), value: value.into(), ..Default::default() }
}

fn get(context: &Context) -> RawGetRequest {
    RawGetRequest { context: Some(context.clone()), key: "k".into(), ..Default::default() }
}

#[test]
fn a_request_is_forwarded_to_the_store_that_it_names_and_nowhere_else() {
    let wire = Wire::start(3, 1);
    let context = wire.context(b"k");
    let leader = context.peer.unwrap().store_id;
    let mut proxy = wire.tikv(leader % 3 + 1);
    let to = |host: &str| {
        let mut request = Request::new(put(&context, "forwarded"));
        request.metadata_mut().insert("tikv-forwarded-host", host.parse().unwrap());
        request
    };
    let answer = wire.ask(proxy.raw_put(to(&wire.cluster.endpoints()[leader as usize - 1])));
    assert_eq!(answer.unwrap().into_inner(), RawPutResponse::default());
    assert_eq!(
        wire.ask(wire.tikv(leader).raw_get(get(&context))).unwrap().get_ref().value,
        "forwarded"
    );

    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    other.set_nonblocking(true).unwrap();
    let refused =
        wire.ask(proxy.raw_put(to(&other.local_addr().unwrap().to_string()))).unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    assert!(other.accept().is_err(), "the node did not connect");
}

#[test]
fn a_follower_serves_the_retry_of_a_client_go_that_ignores_the_leader_hint() {
    let wire = Wire::start(3, 1);
    wire.put_and_get(b"k", b"first");
    let (range, leader) = wire.range_of(b"k");
    let follower = *range.peers.iter().find(|peer| peer.id != leader.id).unwrap();
    let first = Context { peer: Some(follower), ..wire.context(b"k") };
    let retry = Context { is_retry_request: true, ..first.clone() };
    let mut go = TikvClient::new(wire.as_client_go(follower.store_id));

    let hint = wire.ask(go.raw_put(put(&first, "hinted"))).unwrap().into_inner();
    assert_eq!(hint.region_error.unwrap().not_leader.unwrap().leader, Some(leader));
    let ours = wire.ask(wire.tikv(follower.store_id).raw_put(put(&retry, "hinted"))).unwrap();
    assert!(ours.into_inner().region_error.unwrap().not_leader.is_some());

    assert_eq!(wire.ask(go.raw_get(get(&retry))).unwrap().get_ref().value, "first");
    let relayed = wire.ask(go.raw_put(put(&retry, "relayed"))).unwrap();
    assert_eq!(relayed.into_inner(), RawPutResponse::default());
    assert_eq!(wire.ask(go.raw_get(get(&retry))).unwrap().get_ref().value, "relayed");
}

#[test]
fn every_node_answers_for_placement_until_it_is_cut_off() {
    let mut wire = Wire::start(3, 1);
    let id = wire.range_of(b"k").0.id;
    for store in 1..=3 {
        let query = QueryRegionRequest { keys: vec!["k".into()], ..Default::default() };
        let mut pd = PdClient::new(wire.as_client_go(store));
        let mut answers = wire
            .ask(pd.query_region(tokio_stream::iter([query.clone(), query])))
            .unwrap()
            .into_inner();
        for _ in 0..2 {
            assert_eq!(wire.ask(answers.message()).unwrap().unwrap().key_id_map, [id]);
        }
        assert!(
            wire.ask(pd.get_members(GetMembersRequest::default()))
                .unwrap()
                .get_ref()
                .leader
                .is_some()
        );
    }
    wire.cluster.node(1).kill9();
    wire.cluster.node(2).kill9();
    let mut pd = PdClient::new(wire.as_client_go(1));
    wait_until("the last node names no leader", ANSWER_LIMIT, || {
        match wire.ask(pd.get_members(GetMembersRequest::default())) {
            Err(status) if status.code() == Code::Unavailable => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

#[test]
fn client_java_is_sent_to_live_followers_first() {
    let mut wire = Wire::start(3, 1);
    let members_at = |wire: &Wire, store| {
        let mut pd = PdClient::new(wire.as_agent(store, "grpc-java-netty/1.48.0"));
        let found = wire.ask(pd.get_members(GetMembersRequest::default()));
        let found = found.map_err(|status| status.to_string())?.into_inner();
        let stores: Vec<u64> = found.members.iter().map(|member| member.member_id).collect();
        Ok::<_, String>((stores, found.leader.expect("a leader").member_id))
    };
    let killed = wait_until("the leader is the last of three members", ANSWER_LIMIT, || {
        match members_at(&wire, 1)? {
            (stores, leader) if stores.get(2) == Some(&leader) => Ok(leader),
            other => Err(format!("{other:?}")),
        }
    });
    wire.cluster.node(killed as usize - 1).kill9();
    wait_until("the new leader precedes only the dead member", ANSWER_LIMIT, || match members_at(
        &wire,
        killed % 3 + 1,
    )? {
        (stores, leader) if stores[1..] == [leader, killed] => Ok(()),
        other => Err(format!("{other:?}")),
    });
}
