//! Unsupported TiKV features: each is rejected by name and never partly executed.

use cribwork_proto::kvrpcpb::*;
use tonic::{Code, Status};

use super::Wire;

#[test]
fn unsupported_features_name_themselves() {
    let mut wire = Wire::start(1, 1);
    let context = wire.context(b"a");
    let mut tikv = wire.tikv(1);
    let prewrite = |change: &dyn Fn(&mut PrewriteRequest)| {
        let mut request = PrewriteRequest {
            context: Some(context.clone()),
            mutations: vec![Mutation { key: "a".into(), value: "x".into(), ..Default::default() }],
            primary_lock: "a".into(),
            start_version: 10,
            lock_ttl: 3000,
            ..Default::default()
        };
        change(&mut request);
        request
    };
    let refusals: [(PrewriteRequest, &str); 5] = [
        (
            prewrite(&|it| (it.for_update_ts, it.pessimistic_actions) = (10, vec![99])),
            "pessimistic action 99",
        ),
        (prewrite(&|it| it.txn_file_chunks = vec![1]), "transaction file"),
        (prewrite(&|it| it.mutations[0].op = Op::SharedLock as i32), "SharedLock"),
        (prewrite(&|it| it.mutations[0].op = Op::PessimisticLock as i32), "PessimisticLock"),
        (prewrite(&|it| it.mutations[0].op = 99), "op 99"),
    ];
    for (request, name) in refusals {
        let answer = wire.ask(tikv.kv_prewrite(request)).unwrap().into_inner();
        let abort = &answer.errors[0].abort;
        assert!(abort.contains(name) && abort.contains("not supported"), "{name}: {answer:?}");
    }
    let get = |context: Context| GetRequest {
        context: Some(context),
        key: "a".into(),
        version: 20,
        ..Default::default()
    };
    let v3 = Context { api_version: ApiVersion::V3 as i32, ..context.clone() };
    let rc = Context { isolation_level: IsolationLevel::RcCheckTs as i32, ..context.clone() };
    for (request, name) in [(get(v3), "api_version"), (get(rc), "isolation level")] {
        let answer = wire.ask(tikv.kv_get(request)).unwrap().into_inner();
        let abort = &answer.error.as_ref().expect("a refusal").abort;
        assert!(abort.contains(name) && abort.contains("not supported"), "{name}: {answer:?}");
    }
    let read = wire.ask(tikv.kv_get(get(context.clone()))).unwrap().into_inner();
    assert!(read.not_found && read.error.is_none(), "no refused prewrite left a lock: {read:?}");
    check_raw(&wire, &context);
    check_calls(&wire);
    wire.lives();
}

fn check_raw(wire: &Wire, context: &Context) {
    let mut tikv = wire.tikv(1);
    let put = RawPutRequest {
        context: Some(context.clone()),
        key: "a".into(),
        cf: "mine".into(),
        ..Default::default()
    };
    let answer = wire.ask(tikv.raw_put(put)).unwrap().into_inner();
    assert!(answer.error.contains("unknown cf \"mine\""), "{answer:?}");
    let request = RawCoprocessorRequest { context: Some(context.clone()), ..Default::default() };
    let answer = wire.ask(tikv.raw_coprocessor(request)).unwrap().into_inner();
    assert!(answer.error.contains("RawCoprocessor is not supported"), "{answer:?}");
}

fn check_calls(wire: &Wire) {
    let mut tikv = wire.tikv(1);
    let check = |refused: Option<Status>, name: &str| {
        let refused = refused.expect("a refusal");
        assert_eq!(refused.code(), Code::Unimplemented, "{name}: {refused}");
        assert!(refused.message().contains(name), "{refused}");
    };
    check(wire.ask(tikv.kv_gc(GcRequest::default())).err(), "KvGC");
}
