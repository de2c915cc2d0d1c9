//! Requests against an engine in memory. Equality with etcd is the job of the differential test in `tests/clients`.

mod deletions;
mod holds;
mod maintenance;
mod replacing;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::{Engine, MemoryEngine};
use cribwork_proto::cribwork::namespaces::import_request::Step;
use cribwork_proto::cribwork::namespaces::{ExportRequest, HoldRequest, ImportRequest, Load, Pair};
use cribwork_proto::etcd::cribwork::relay::{Interval, ReadLog, Revoke};
use cribwork_proto::etcd::etcdserverpb::compare::{CompareTarget, TargetUnion};
use cribwork_proto::etcd::etcdserverpb::request_op::Request as Op;
use cribwork_proto::etcd::etcdserverpb::*;
use cribwork_types::namespace::{Name, area};
use cribwork_types::{Cf, KeyRange, SplitMix64, WriteBatch};

use crate::limits::{
    DELETION_BYTES_MAX, KEY_BYTES_MAX, LEASES_MAX, NESTING_MAX, READ_COST_MAX, REQUEST_BYTES_MAX,
    REWRITTEN_BYTES_MAX,
};
use crate::*;

type Pairs = BTreeMap<Bytes, Bytes>;

struct Store {
    engine: Arc<MemoryEngine>,
    name: Name,
    conditions: Conditions,
}

impl Store {
    fn new() -> Self {
        let conditions = Conditions {
            cluster: 1,
            has_segments: false,
            now_ms: 1_000_000,
            is_disk_full: false,
            index_bytes_max: u64::MAX,
            reply_bytes_max: 64 << 20,
        };
        Self { engine: MemoryEngine::new(), name: "z".repeat(32).parse().unwrap(), conditions }
    }

    fn draft(&self) -> Draft {
        Draft::open(&self.name, self.engine.snapshot(), self.conditions).unwrap()
    }

    fn write(&self, draft: Draft) {
        draft.commit().entries.iter().for_each(|entry| self.engine.write(entry).unwrap());
    }

    fn run_with(&self, request: Request, inputs: &Inputs) -> Result<Answer, Stop> {
        validate(&request)?;
        let mut draft = self.draft();
        let mut answer = draft.evaluate(&request, inputs)?;
        self.write(draft);
        let snapshot = self.engine.snapshot();
        fill(&mut answer, |it| read_value(&self.name, &*snapshot, it.position.unwrap()).unwrap());
        Ok(answer)
    }

    fn run(&self, request: Request) -> Answer {
        self.run_with(request, &Inputs::default()).unwrap()
    }

    fn refusal(&self, request: Request) -> FailureKind {
        match self.run_with(request, &Inputs::default()) {
            Err(Stop::Failed(failure)) => failure.kind,
            other => panic!("{other:?}"),
        }
    }

    fn pairs_at(&self, revision: i64) -> Pairs {
        let Some(Reply::Range(range)) = self.run(Request::Range(all(revision))).reply else {
            panic!()
        };
        assert_eq!(range.count as usize, range.kvs.len());
        range.kvs.into_iter().map(|it| (it.key, it.value)).collect()
    }

    fn rows(&self) -> Pairs {
        let (snapshot, mut rows) = (self.engine.snapshot(), Pairs::new());
        let mut cursor = snapshot.cursor(Cf::Meta, &area());
        let mut found = cursor.seek_to_first().unwrap();
        while found {
            rows.insert(cursor.key().to_vec().into(), cursor.value().to_vec().into());
            found = cursor.next().unwrap();
        }
        rows
    }

    fn purge(&self) {
        let mut draft = self.draft();
        let Some(mut purge) = Purge::due(draft.state()) else { return };
        let garbage = draft.search(&mut purge, None).unwrap();
        assert_eq!(garbage.next, None);
        let mut erased = WriteBatch::new();
        garbage.positions.iter().for_each(|it| erased.delete(Cf::Meta, keys::log(&self.name, *it)));
        self.engine.write(&erased).unwrap();
        draft.forget(&garbage.rows, None).unwrap();
        draft.end_purge(purge);
        self.write(draft);
    }

    fn import(&self, step: Step) -> Result<Answer, Stop> {
        let request = ImportRequest { id: "one".into(), step: Some(step), ..Default::default() };
        self.run_with(Request::Import(request), &Inputs::default())
    }
}

fn all(revision: i64) -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() }
}

fn put(key: impl Into<Bytes>, value: impl Into<Bytes>, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() }
}

fn delete(key: impl Into<Bytes>, end: impl Into<Bytes>) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: true }
}

fn txn(ops: impl IntoIterator<Item = Op>) -> TxnRequest {
    let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    TxnRequest { success, ..Default::default() }
}

fn grant(id: i64) -> Request {
    Request::Grant(LeaseGrantRequest { id, ttl: 60 })
}

#[test]
fn every_retained_revision_reads_like_a_model_through_batches_and_purges() {
    let (store, mut random) = (Store::new(), SplitMix64::new(7));
    let mut states = vec![Pairs::new(), Pairs::new()];
    for round in 0..60 {
        let mut draft = store.draft();
        for _ in 0..6 {
            let mut key = || Bytes::from("k".repeat(1 + (random.next_u64() % 12) as usize));
            let (one, other, mut next) = (key(), key(), states.last().unwrap().clone());
            let request = if random.next_u64() % 4 == 0 {
                next.retain(|key, _| !(one.clone()..other.clone()).contains(key));
                Request::Delete(delete(one, other))
            } else {
                next.insert(one.clone(), states.len().to_string().into());
                Request::Put(put(one, states.len().to_string(), 0))
            };
            states.extend((states.last() != Some(&next)).then_some(next));
            let answer = draft.evaluate(&request, &Inputs::default()).unwrap();
            assert_eq!(answer.revision as usize, states.len() - 1);
            // A read in the batch sees its writes.
            let read =
                draft.evaluate(&Request::Range(all(answer.revision - 1)), &Inputs::default());
            let Some(Reply::Range(range)) = read.unwrap().reply else { panic!() };
            let expected = &states[(states.len() - 2).max(1)];
            assert!(range.kvs.iter().map(|it| &it.key).eq(expected.keys()) || states.len() == 2);
        }
        store.write(draft);
        if round % 10 == 9 {
            store.run(Request::Compact(states.len() as i64 - 15));
            store.purge();
        }
        for revision in store.draft().state().compacted.max(1)..states.len() as i64 {
            assert_eq!(store.pairs_at(revision), states[revision as usize], "{revision}");
        }
    }
    assert_eq!(store.refusal(Request::Range(all(2))), FailureKind::Compacted);
    assert_eq!(store.refusal(Request::Range(all(9999))), FailureKind::FutureRevision);
}

#[test]
fn a_purge_leaves_no_row_of_deleted_keys_unless_a_hold_needs_it() {
    let store = Store::new();
    let hold = |ttl_ms| Request::Hold(HoldRequest { ttl_ms, ..Default::default() });
    store.run(Request::Put(put("k".repeat(KEY_BYTES_MAX), "old", 0)));
    store.run(hold(1000));
    store.run(Request::Delete(delete("k", "l")));
    store.run(Request::Put(put("x", "", 0)));
    store.run(Request::Compact(4));
    store.purge();
    let export = Request::Export(ExportRequest { revision: 2, ..Default::default() });
    let Some(Reply::Export(page)) = store.run(export.clone()).reply else { panic!() };
    assert_eq!(page.pairs[0].value, "old");
    store.run(hold(0));
    store.purge();
    assert_eq!(store.refusal(export), FailureKind::Compacted);
    // The state, and the current and log rows of `x`.
    assert_eq!(store.rows().len(), 3);
    assert_eq!((store.draft().state().data_bytes, store.draft().state().keys), (1, 1));
}

#[test]
fn a_purge_keeps_the_previous_values_of_the_compacted_revision() {
    let store = Store::new();
    store.run(Request::Put(put("a", "old", 0)));
    let position = store.draft().state().newest.unwrap();
    let revision = store.run(Request::Put(put("a", "new", 0))).revision;
    store.run(Request::Compact(revision));
    store.purge();
    let previous = read_value(&store.name, &*store.engine.snapshot(), position).unwrap();
    assert_eq!(previous, Some("old".into()), "a purge removed a value that a watcher still needs");
}

#[test]
fn a_transaction_that_changes_nothing_takes_no_revision() {
    let store = Store::new();
    let before = store.run(Request::Put(put("a", "", 0))).revision;
    let target_union = Some(TargetUnion::Version(0));
    let compare = vec![Compare { key: "a".into(), target_union, ..Default::default() }];
    let create = TxnRequest { compare, ..txn([Op::RequestPut(put("a", "", 0))]) };
    let after = store.run(Request::Txn(create)).revision;
    assert_eq!(after, before, "a transaction that changed nothing took a revision");
}

#[test]
fn a_staged_revision_is_invisible_and_can_be_undone_after_any_entry() {
    let store = Store::new();
    store.run(grant(-1));
    for number in 0..400 {
        store.run(Request::Put(put(format!("{number:08000}"), "v", -1)));
    }
    let (before, pairs) = (store.rows(), store.pairs_at(0));
    for written in 1.. {
        let mut draft = store.draft();
        draft.evaluate(&Request::Revoke(Revoke { id: -1 }), &Inputs::default()).unwrap();
        let entries = draft.commit().entries;
        entries[..written].iter().for_each(|entry| store.engine.write(entry).unwrap());
        if written == entries.len() {
            assert!(written > 3 && store.pairs_at(0).is_empty());
            return assert_eq!(store.pairs_at(401), pairs);
        }
        while store.draft().state().is_staged {
            assert!(store.pairs_at(0) == pairs, "a read saw a partly written revision");
            let mut draft = store.draft();
            draft.unstage().unwrap();
            store.write(draft);
        }
        assert!(store.rows().iter().skip(1).eq(before.iter().skip(1)));
        assert_eq!(store.draft().state().sequence, 400 * (written as u64 + 1));
    }
}

#[test]
fn a_request_that_needs_a_value_changes_nothing_until_it_has_it() {
    let store = Store::new();
    store.run(Request::Put(put("a", "far", 0)));
    let position = store.draft().state().newest.unwrap();
    let mut moved = WriteBatch::new();
    moved.delete(Cf::Meta, keys::log(&store.name, position));
    store.engine.write(&moved).unwrap();
    let again = PutRequest { ignore_value: true, ..put("a", "", 0) };
    let mut request = txn([Op::RequestPut(put("b", "", 0)), Op::RequestPut(again)]);
    let mut draft = store.draft();
    let stopped = draft.evaluate(&Request::Txn(request.clone()), &Inputs::default());
    assert_eq!(stopped, Err(Stop::Needs(vec![position])));
    assert!(draft.current(b"b").unwrap().is_none() && draft.commit().entries.is_empty());
    let fetched = [(u64::MAX, vec![0; store.conditions.reply_bytes_max].into())].into();
    let full =
        store.run_with(Request::Txn(request.clone()), &Inputs { fetched, ..Default::default() });
    assert!(matches!(full, Err(Stop::Failed(it)) if it.kind == FailureKind::OverLimit));
    request.compare.push(Compare {
        key: "a".into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value("far".into())),
        ..Default::default()
    });
    let inputs =
        Inputs { fetched: [(position.sequence, "far".into())].into(), ..Default::default() };
    assert_eq!(store.run_with(Request::Txn(request), &inputs).unwrap().revision, 3);
    assert_eq!(store.pairs_at(0)[&b"a"[..]], "far");
}

#[test]
fn the_log_continues_from_a_segment_in_the_head() {
    let store = Store::new();
    for number in 0..5 {
        let ops = ["a", "b"].map(|key| Op::RequestPut(put(key, number.to_string(), 0)));
        store.run(Request::Txn(txn(ops)));
    }
    let bound = keys::log(&store.name, Position { revision: 4, sequence: 6 });
    let spans =
        [KeyRange::new(bound.clone(), ""), KeyRange::new(store.name.start().clone(), bound)];
    let intervals = vec![Interval { start: "b".into(), end: Bytes::new() }];
    let mut request =
        ReadLog { from: Some(Position { revision: 3, sequence: 0 }), until: 5, intervals };
    let mut revisions = Vec::new();
    for span in spans {
        assert!(span.contains(&keys::log(&store.name, request.from.unwrap())));
        let page = read_log(&store.name, &*store.engine.snapshot(), &span, &request).unwrap();
        revisions.push(page.changes.iter().map(revision_of).collect::<Vec<_>>());
        request.from = page.next;
    }
    assert_eq!((revisions, request.from.unwrap().revision), (vec![vec![3, 4], vec![5]], 6));
}

#[test]
fn a_lease_with_a_foreign_key_cannot_be_used() {
    let store = Store::new();
    store.run(grant(1));
    for key in ["a1", "a2", "c"] {
        store.run(Request::Put(put(key, "", 1)));
    }
    let revoke = |allowed: &[KeyRange]| {
        let inputs = Inputs { lease_keys: Some(allowed.to_vec()), ..Default::default() };
        store.run_with(Request::Revoke(Revoke { id: 1 }), &inputs).map(|it| it.revision)
    };
    assert!(revoke(&[KeyRange::new("a", "c")]).is_err());
    assert_eq!(revoke(&[KeyRange::new("a", "b"), KeyRange::new("c", "")]), Ok(5));
    assert!(store.pairs_at(0).is_empty());
}

#[test]
fn the_size_limit_applies_only_to_transactions_that_may_write() {
    let store = Store::new();
    let compare = vec![Compare {
        key: "a".into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value(vec![0; REQUEST_BYTES_MAX].into())),
        ..Compare::default()
    }];
    let large = |op| Request::Txn(TxnRequest { compare: compare.clone(), ..txn([op]) });
    assert_eq!(store.run(large(Op::RequestRange(all(0)))).revision, 1);
    assert_eq!(store.refusal(large(Op::RequestPut(put("a", "", 0)))), FailureKind::RequestTooLarge);
}

#[test]
fn a_lease_over_the_limit_is_refused() {
    let mut draft = Store::new().draft();
    draft.state.leases = LEASES_MAX - 1;
    assert_eq!(draft.grant(1, 60), Ok(60));
    assert_eq!(draft.grant(2, 60).unwrap_err().kind, FailureKind::OverLimit);
}

#[test]
fn limits_refuse_requests() {
    let mut store = Store::new();
    let long = put("k".repeat(KEY_BYTES_MAX + 1), "", 0);
    assert_eq!(store.refusal(Request::Put(long)), FailureKind::RequestTooLarge);
    let nested = (0..NESTING_MAX).fold(txn([]), |inner, _| txn([Op::RequestTxn(inner)]));
    assert_eq!(store.refusal(Request::Txn(nested)), FailureKind::TooManyOperations);
    store.run(Request::Put(put("a", vec![0; 1000], 0)));
    (store.conditions.reply_bytes_max, store.conditions.index_bytes_max) = (999, 10);
    assert_eq!(store.refusal(Request::Range(all(0))), FailureKind::OverLimit);
    assert_eq!(store.refusal(Request::Delete(delete("a", ""))), FailureKind::OverLimit);
    assert_eq!(store.refusal(Request::Put(put("b", "", 0))), FailureKind::NoSpace);
    let quiet = DeleteRangeRequest { prev_kv: false, ..delete("a", "") };
    assert_eq!(store.run(Request::Delete(quiet)).revision, 3);
}

#[test]
fn history_is_compacted_only_when_it_is_old_enough() {
    let mut store = Store::new();
    let mut compacted = Vec::new();
    for _ in 0..5 {
        store.run(Request::Put(put("a", "", 0)));
        let mut draft = store.draft();
        draft.expire_history(3000).unwrap();
        compacted.push(draft.state().compacted);
        store.write(draft);
        store.conditions.now_ms += 1000;
    }
    assert_eq!(compacted, [-1, -1, -1, 2, 3]);
}

#[test]
fn an_import_keeps_revisions_and_a_cancelled_one_leaves_nothing() {
    let store = Store::new();
    let (key, value) = ("a".into(), "v".into());
    let pair = Pair {
        key,
        value,
        create_revision: 5,
        mod_revision: 9,
        version: 2,
        lease: 3,
        lease_ttl: 7,
    };
    let load = || Step::Load(Load { pairs: vec![pair.clone()], leases: Vec::new() });
    for step in [Step::Begin(true), load(), Step::Cancel(true)] {
        store.import(step).unwrap();
    }
    assert!(store.import(Step::Finish(10)).is_err());
    store.import(Step::Cancel(true)).unwrap();
    store.purge();
    assert_eq!(store.rows().len(), 1);
    for step in [Step::Begin(true), load(), load()] {
        store.import(step).unwrap();
    }
    assert_eq!(store.refusal(Request::Range(all(0))), FailureKind::Unavailable);
    assert!(store.import(Step::Finish(9)).is_err());
    store.import(Step::Finish(10)).unwrap();
    assert_eq!(store.refusal(Request::Range(all(9))), FailureKind::Compacted);
    assert_eq!(store.run(Request::Revoke(Revoke { id: 3 })).revision, 11);
    let export = Request::Export(ExportRequest { revision: 10, ..Default::default() });
    let Some(Reply::Export(page)) = store.run(export).reply else { panic!() };
    assert_eq!((page.pairs, store.pairs_at(0).len()), (vec![pair.clone()], 0));
}

#[test]
fn a_recovered_namespace_skips_revisions_and_restarts_its_leases() {
    let mut store = Store::new();
    store.run(grant(1));
    store.run(Request::Put(put("a", "v", 1)));
    let mut draft = store.draft();
    draft.checkpoint(1, 5).unwrap();
    store.write(draft);
    (store.conditions.cluster, store.conditions.now_ms) = (2, 1_000_007);
    assert_eq!(store.refusal(Request::Status(true)), FailureKind::NoLeader);
    let mut draft = store.draft();
    draft.adopt().unwrap();
    store.write(draft);
    store.purge();
    assert_eq!(store.draft().lease(1).unwrap().unwrap().left_ms, 0);
    assert_eq!(store.refusal(Request::Range(all(3))), FailureKind::Compacted);
    assert_eq!(store.pairs_at(0)[&b"a"[..]], "v");
    assert_eq!(store.run(Request::Put(put("b", "", 0))).revision, 1_000_007_001);
    // A clock that is behind gives no revision.
    (store.conditions.cluster, store.conditions.now_ms) = (3, 5);
    let mut draft = store.draft();
    draft.adopt().unwrap();
    assert_eq!(draft.state().revision, 1_500_007_001);
}

#[test]
fn an_empty_head_with_segments_serves_only_its_status() {
    let mut store = Store::new();
    store.conditions.has_segments = true;
    assert_eq!(store.refusal(Request::Put(put("a", "v", 0))), FailureKind::Precondition);
    assert_eq!(store.refusal(Request::Range(all(0))), FailureKind::Precondition);
    assert!(store.import(Step::Begin(true)).is_err());
    assert_eq!(store.run(Request::Status(true)).revision, 1);
}

#[test]
fn one_deletion_and_a_compaction_make_room_in_a_full_index() {
    let mut store = Store::new();
    store.conditions.index_bytes_max = 100;
    for _ in 0..3 {
        store.run(Request::Put(put("a", "", 0)));
        store.run(Request::Put(put("b", "", 0)));
        assert_eq!(store.refusal(Request::Put(put("c", "", 0))), FailureKind::NoSpace);
        let revision = store.run(Request::Delete(delete("a", "z"))).revision;
        store.run(Request::Compact(revision));
        store.purge();
    }
}

#[test]
fn a_change_does_not_keep_the_buffer_of_its_request() {
    let (store, buffer) = (Store::new(), Bytes::from(vec![1_u8; 8192]));
    let mut draft = store.draft();
    let request = Request::Put(put(buffer.slice(..4), buffer.slice(4..8), 0));
    draft.evaluate(&request, &Inputs::default()).unwrap();
    drop(request);
    let commit = draft.commit();
    assert!(buffer.is_unique());
    assert_eq!(commit.changes.len(), 1);
}

#[test]
fn a_small_request_cannot_rewrite_values_without_bound() {
    let (store, count) = (Store::new(), (REWRITTEN_BYTES_MAX >> 20) + 1);
    for number in 0..count {
        store.run(Request::Put(put(number.to_string(), vec![0_u8; 1 << 20], 0)));
    }
    let keep = |number: usize| {
        Op::RequestPut(PutRequest { ignore_value: true, ..put(number.to_string(), "", 0) })
    };
    assert_eq!(store.refusal(Request::Txn(txn((0..count).map(keep)))), FailureKind::OverLimit);
    store.run(Request::Txn(txn((1..count).map(keep))));
}

#[test]
fn a_lease_with_too_many_keys_ends_at_once_and_loses_them_in_steps() {
    let store = Store::new();
    store.run(grant(1));
    for key in ["a", "b", "c"] {
        store.run(Request::Put(put(key, "", 1)));
    }
    for left in [2, 1, 0] {
        assert_eq!(store.refusal(grant(1)), FailureKind::LeaseExists);
        let mut draft = store.draft();
        // Leaves room for one key.
        draft.written_bytes = DELETION_BYTES_MAX - 1;
        draft.evaluate(&Request::Revoke(Revoke { id: 1 }), &Inputs::default()).unwrap();
        let event = if left > 0 { LeaseEvent::Draining(1) } else { LeaseEvent::Ended(1) };
        assert_eq!(draft.lease_events, [event]);
        store.write(draft);
        assert_eq!(store.pairs_at(0).len(), left);
        assert_eq!(store.run(Request::KeepAlive(1)).reply, Some(Reply::Ttl(0)));
        assert_eq!(store.refusal(Request::Put(put("d", "", 1))), FailureKind::LeaseNotFound);
        assert!(store.draft().list_leases(0).unwrap().leases.is_empty());
    }
    assert_eq!(store.draft().state().leases, 0);
}

#[test]
fn a_transaction_cannot_scan_without_bound() {
    let store = Store::new();
    for number in 0..READ_COST_MAX / 2000 {
        store.run(Request::Put(put(number.to_string(), "", 0)));
    }
    let count = Op::RequestRange(RangeRequest { key: "0".into(), count_only: true, ..all(0) });
    let counts = Op::RequestTxn(txn(vec![count; 50]));
    // After the deletion, the ranges find no key, but still pass all rows.
    for write in [Op::RequestPut(put("a", "", 0)), Op::RequestDeleteRange(delete("0", "a"))] {
        let request = |times: usize| {
            let reads = std::iter::repeat_n(counts.clone(), times);
            Request::Txn(txn(std::iter::once(write.clone()).chain(reads)))
        };
        let mut draft = store.draft();
        let refused = draft.evaluate(&request(50), &Inputs::default());
        assert!(matches!(refused, Err(Stop::Failed(it)) if it.kind == FailureKind::OverLimit));
        assert_eq!(draft.written_bytes(), 0);
        draft.evaluate(&request(1), &Inputs::default()).unwrap();
    }
}

#[test]
fn a_full_disk_accepts_the_put_that_frees_the_last_deletion() {
    let mut store = Store::new();
    store.run(Request::Put(put("a", "value", 0)));
    store.conditions.is_disk_full = true;
    let empty = || Request::Put(put("b", "", 0));
    store.run(Request::Delete(delete("a", "z")));
    assert_eq!(store.refusal(empty()), FailureKind::NoSpace);
    store.run(Request::Compact(3));
    assert_eq!(store.refusal(Request::Put(put("b", "v", 0))), FailureKind::NoSpace);
    store.run(empty());
    store.run(Request::Compact(4));
    store.purge();
    assert_eq!(store.draft().state().data_bytes, 1);
    assert_eq!(store.refusal(empty()), FailureKind::NoSpace);
}

#[test]
fn a_scan_that_is_no_longer_wanted_stops_within_a_page() {
    let mut draft = Store::new().draft();
    for key in 0..5000 {
        let put = PutRequest { key: format!("{key}").into(), ..Default::default() };
        draft.evaluate(&Request::Put(put), &Inputs::default()).unwrap();
    }
    let (before, kind) = (draft.read_cost(), FailureKind::TooManyRequests);
    draft.stop_on(move || Err(kind.into()));
    let result = draft.evaluate(&Request::Range(all(0)), &Inputs::default());
    assert_eq!(result, Err(Stop::Failed(kind.into())));
    assert!(draft.read_cost() - before <= 1024);
}
