//! Counts requests for keys as load on the head, which also samples their keys for `cribwork top`.

use std::convert::Infallible;

use bytes::Bytes;
use cribwork_multiraft::LoadMeter;
use cribwork_namespace::{Answer, Request, visit_keys};
use cribwork_router::{KeyForm, LoadSample};
use prost::Message;

use crate::route::Operation;

/// Counts a served request, with the values that its answer still lacks.
pub(super) fn count(meter: &LoadMeter, operation: &Operation, answer: &Answer) {
    let request = &operation.request;
    if matches!(request, Request::Range(_) | Request::Put(_) | Request::Delete(_) | Request::Txn(_))
    {
        let missing: usize = answer.missing.iter().map(|it| it.bytes as usize).sum();
        meter.count(request.encoded_len() + answer.encoded_len() + missing, || sample(operation));
    }
}

/// Samples the request's keys as `NAMESPACE/KEY`, their form in grants. An interval counts as its start.
fn sample(Operation { name, request, .. }: &Operation) -> Option<LoadSample> {
    let mut keys: Vec<Vec<u8>> = Vec::new();
    let mut add = |key: &Bytes| keys.push([name.as_str().as_bytes(), &b"/"[..], &key[..]].concat());
    match request {
        Request::Range(it) => add(&it.key),
        Request::Put(it) => add(&it.key),
        Request::Delete(it) => add(&it.key),
        Request::Txn(txn) => {
            _ = visit_keys(txn, &mut |key: &Bytes, _: &Bytes, _: bool| {
                add(key);
                Ok::<(), Infallible>(())
            });
        }
        _ => {}
    }
    LoadSample::new(keys.iter().map(|key| (&key[..], KeyForm::Plain)))
}
