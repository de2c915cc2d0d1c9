//! Clients that crash during an async commit: other clients resolve the outcome.

use bytes::Bytes;
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::pdpb;
use cribwork_tests::wait_until;
use cribwork_types::key;

use super::{ANSWER_LIMIT, Wire};

impl Wire {
    fn timestamp(&self) -> u64 {
        let ask = pdpb::GetMinTsRequest { header: self.header() };
        let ts = self.ask(self.pd().get_min_ts(ask)).unwrap().into_inner().timestamp.unwrap();
        ((ts.physical as u64) << 18) | ts.logical as u64
    }

    /// Prewrites one key of an async commit whose primary is `keys[0]`, then abandons the transaction.
    fn lock_one(&self, start_version: u64, keys: &[&'static str], one: &'static str) -> u64 {
        let bytes = |key: &str| Bytes::copy_from_slice(key.as_bytes());
        let put = Mutation { key: bytes(one), value: bytes("x"), ..Default::default() };
        let request = PrewriteRequest {
            context: Some(self.context(&key::encode(one.as_bytes()))),
            mutations: vec![put],
            primary_lock: bytes(keys[0]),
            start_version,
            lock_ttl: 1,
            use_async_commit: true,
            secondaries: keys[1..].iter().map(|key| bytes(key)).collect(),
            ..Default::default()
        };
        let mut tikv = self.leader(&key::encode(one.as_bytes()));
        let answer = self.ask(tikv.kv_prewrite(request)).unwrap().into_inner();
        assert!(answer.errors.is_empty() && answer.region_error.is_none(), "{answer:?}");
        answer.min_commit_ts
    }

    /// What a reader that only ever asks the primary learns in the end: where it was committed, or 0.
    fn end_of(&self, start_version: u64, primary: &'static str) -> u64 {
        wait_until("the transaction has ended", ANSWER_LIMIT, || {
            let encoded = key::encode(primary.as_bytes());
            let ask = CheckTxnStatusRequest {
                context: Some(self.context(&encoded)),
                primary_key: Bytes::from_static(primary.as_bytes()),
                lock_ts: start_version,
                current_ts: self.timestamp(),
                verify_is_primary: true,
                ..Default::default()
            };
            let answer = self.ask(self.leader(&encoded).kv_check_txn_status(ask)).unwrap();
            let answer = answer.into_inner();
            match answer.lock_ttl {
                0 if answer.region_error.is_none() => Ok(answer.commit_version),
                _ => Err(format!("{answer:?}")),
            }
        })
    }
}

#[test]
fn an_abandoned_async_commit_is_resolved_for_the_next_reader() {
    let wire = Wire::start(3, 4);
    let keys = ["a", "\u{5000}b", "\u{10FFFF}c"];
    let whole = wire.timestamp();
    let commit_ts = keys.map(|key| wire.lock_one(whole, &keys, key)).into_iter().max().unwrap();
    assert_eq!(wire.end_of(whole, keys[0]), commit_ts, "all keys were locked");
    let value = |one: &'static str| {
        let encoded = key::encode(one.as_bytes());
        let key = Bytes::from_static(one.as_bytes());
        let version = wire.timestamp();
        let ask = GetRequest {
            context: Some(wire.context(&encoded)),
            key,
            version,
            ..Default::default()
        };
        let answer = wire.ask(wire.leader(&encoded).kv_get(ask)).unwrap().into_inner();
        match answer.error {
            None => Ok(answer.value),
            Some(error) => Err(format!("{error:?}")),
        }
    };
    for key in keys {
        assert_eq!(wait_until("its locks are gone", ANSWER_LIMIT, || value(key)), "x");
    }
    let partial = wire.timestamp();
    wire.lock_one(partial, &keys, keys[0]);
    wire.lock_one(partial, &keys, keys[2]);
    assert_eq!(wire.end_of(partial, keys[0]), 0, "one key was missing");
}
