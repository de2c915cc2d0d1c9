//! Conversions between the types of the history and etcd's messages.

use std::cmp::Ordering;

use bytes::Bytes;
use cribwork_checker::etcd::{Compare, Detail, Event, Field, Keys, Op, Pair, Reply, Watch};
use cribwork_proto::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use cribwork_proto::etcd::etcdserverpb::watch_create_request::FilterType;
use cribwork_proto::etcd::etcdserverpb::{self as pb, request_op, response_op};
use cribwork_proto::etcd::mvccpb::{self, KeyValue, event::EventType};

/// The `key` and `range_end` that name `keys`.
fn interval(keys: &Keys) -> (Bytes, Bytes) {
    match keys {
        Keys::One(key) => (key.clone(), Bytes::new()),
        Keys::Span(start, end) => (start.clone(), end.clone()),
        Keys::All => (Bytes::from_static(&[0]), Bytes::from_static(&[0])),
    }
}

pub(super) fn request(op: &Op) -> request_op::Request {
    match op {
        Op::Range { keys, revision, limit, detail } => {
            let (key, range_end) = interval(keys);
            request_op::Request::RequestRange(pb::RangeRequest {
                key,
                range_end,
                limit: *limit as i64,
                revision: *revision,
                keys_only: *detail == Detail::Keys,
                count_only: *detail == Detail::Count,
                ..Default::default()
            })
        }
        Op::Put { key, value, lease, previous } => {
            request_op::Request::RequestPut(pb::PutRequest {
                key: key.clone(),
                value: value.clone(),
                lease: *lease,
                prev_kv: *previous,
                ..Default::default()
            })
        }
        Op::Delete { keys, previous } => {
            let (key, range_end) = interval(keys);
            let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: *previous };
            request_op::Request::RequestDeleteRange(delete)
        }
        Op::Txn { compares, success, failure } => {
            let wrap = |op| pb::RequestOp { request: Some(request(op)) };
            request_op::Request::RequestTxn(pb::TxnRequest {
                compare: compares.iter().map(compare).collect(),
                success: success.iter().map(wrap).collect(),
                failure: failure.iter().map(wrap).collect(),
            })
        }
    }
}

fn compare(compare: &Compare) -> pb::Compare {
    let (key, range_end) = interval(&compare.keys);
    let (target, operand) = match compare.field.clone() {
        Field::Value(value) => (CompareTarget::Value, TargetUnion::Value(value)),
        Field::Created(revision) => (CompareTarget::Create, TargetUnion::CreateRevision(revision)),
        Field::Modified(revision) => (CompareTarget::Mod, TargetUnion::ModRevision(revision)),
        Field::Version(version) => (CompareTarget::Version, TargetUnion::Version(version)),
        Field::Lease(lease) => (CompareTarget::Lease, TargetUnion::Lease(lease)),
    };
    let result = match compare.order {
        Some(Ordering::Less) => CompareResult::Less,
        Some(Ordering::Equal) => CompareResult::Equal,
        Some(Ordering::Greater) => CompareResult::Greater,
        None => CompareResult::NotEqual,
    };
    let (result, target) = (result.into(), target.into());
    pb::Compare { result, target, key, range_end, target_union: Some(operand) }
}

/// The revision in a header, or 0, which no checker accepts.
pub(super) fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// The revision in the header of `response`, and its result.
pub(super) fn reply(response: response_op::Response) -> (i64, Reply) {
    let pairs = |all: Vec<KeyValue>| all.into_iter().map(pair).collect();
    let (header, reply) = match response {
        response_op::Response::ResponseRange(it) => {
            let count = it.count as usize;
            (it.header, Reply::Range { pairs: pairs(it.kvs), count, more: it.more })
        }
        response_op::Response::ResponsePut(it) => (it.header, Reply::Put(it.prev_kv.map(pair))),
        response_op::Response::ResponseDeleteRange(it) => {
            let deleted = it.deleted as usize;
            (it.header, Reply::Delete { deleted, previous: pairs(it.prev_kvs) })
        }
        response_op::Response::ResponseTxn(it) => {
            let replies = it.responses.into_iter().filter_map(|op| Some(reply(op.response?).1));
            (it.header, Reply::Txn { succeeded: it.succeeded, replies: replies.collect() })
        }
    };
    (revision(header), reply)
}

fn pair(pair: KeyValue) -> Pair {
    let KeyValue { key, value, create_revision, mod_revision, version, lease } = pair;
    Pair { key, value, created: create_revision, modified: mod_revision, version, lease }
}

pub(super) fn event(event: mvccpb::Event) -> Event {
    Event {
        is_delete: event.r#type() == EventType::Delete,
        pair: event.kv.map(pair).unwrap_or_default(),
        previous: event.prev_kv.map(pair),
    }
}

/// The request that creates `watch` with the id `watch_id`.
pub(super) fn create(
    watch: &Watch,
    watch_id: i64,
    progress_notify: bool,
) -> pb::WatchCreateRequest {
    let (key, range_end) = interval(&watch.keys);
    let filters = [(watch.no_puts, FilterType::Noput), (watch.no_deletes, FilterType::Nodelete)];
    pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: watch.start,
        progress_notify,
        filters: filters.into_iter().filter_map(|(is_on, it)| is_on.then_some(it.into())).collect(),
        prev_kv: watch.previous,
        watch_id,
        fragment: false,
    }
}
