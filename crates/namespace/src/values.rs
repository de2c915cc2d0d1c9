//! Inserting values into a reply.

use bytes::Bytes;
use cribwork_proto::etcd::cribwork::relay::ValueRef;
use cribwork_proto::etcd::etcdserverpb::TxnResponse;
use cribwork_proto::etcd::etcdserverpb::response_op::Response;
use cribwork_proto::etcd::mvccpb::KeyValue;

use crate::{Answer, Reply};

/// Inserts each missing value that `value_of` returns. The others remain missing.
pub fn fill(answer: &mut Answer, mut value_of: impl FnMut(&ValueRef) -> Option<Bytes>) {
    let mut wanted = std::mem::take(&mut answer.missing).into_iter().peekable();
    let (missing, mut number) = (&mut answer.missing, 0);
    let mut visit = |slot: &mut Bytes| {
        if let Some(reference) = wanted.next_if(|it| it.pair == number) {
            match value_of(&reference) {
                Some(value) => *slot = value,
                None => missing.push(reference),
            }
        }
        number += 1;
    };
    match &mut answer.reply {
        Some(Reply::Range(range)) => visit_pairs(&mut range.kvs, &mut visit),
        Some(Reply::Put(put)) => visit_pairs(put.prev_kv.as_mut_slice(), &mut visit),
        Some(Reply::Delete(delete)) => visit_pairs(&mut delete.prev_kvs, &mut visit),
        Some(Reply::Txn(txn)) => visit_txn(txn, &mut visit),
        Some(Reply::Export(page)) => page.pairs.iter_mut().for_each(|it| visit(&mut it.value)),
        _ => {}
    }
}

fn visit_pairs(pairs: &mut [KeyValue], visit: &mut impl FnMut(&mut Bytes)) {
    pairs.iter_mut().for_each(|pair| visit(&mut pair.value));
}

fn visit_txn(txn: &mut TxnResponse, visit: &mut impl FnMut(&mut Bytes)) {
    for response in txn.responses.iter_mut().filter_map(|it| it.response.as_mut()) {
        match response {
            Response::ResponseRange(range) => visit_pairs(&mut range.kvs, visit),
            Response::ResponsePut(put) => visit_pairs(put.prev_kv.as_mut_slice(), visit),
            Response::ResponseDeleteRange(delete) => visit_pairs(&mut delete.prev_kvs, visit),
            Response::ResponseTxn(inner) => visit_txn(inner, visit),
        }
    }
}
