//! Packed deletions, compared with ordinary ones.

use super::*;
use crate::limits::many_keys;

/// Keys of lease 1 under `a`, and under `b` with a key of lease 2 among them.
fn filled() -> Store {
    let store = Store::new();
    let keys = (0..=many_keys()).flat_map(|it| [format!("a{it:04}"), format!("b{it:04}")]);
    let puts = keys.map(|key| put(key.clone(), key, 1)).chain([put("b0500x", "other", 2)]);
    run(&store, false, &[grant(1), grant(2), Request::Txn(txn(puts.map(Op::RequestPut)))]);
    store
}

/// Writes one batch, and returns its replies.
fn run(store: &Store, packs: bool, requests: &[Request]) -> Vec<Result<Option<Reply>, Stop>> {
    let mut draft = store.draft();
    draft.may_pack = packs;
    let replies =
        requests.iter().map(|it| Ok(draft.evaluate(it, &Inputs::default())?.reply)).collect();
    store.write(draft);
    replies
}

fn keys_of(id: i64) -> Request {
    Request::TimeToLive(LeaseTimeToLiveRequest { id, keys: true })
}

/// True if clients see the same replies, pairs, leases and events, whether or not the batch is packed.
fn packing_is_invisible(batch: &[Request]) -> bool {
    let [ordinary, packed] = [false, true].map(|packs| {
        let store = filled();
        let replies = run(&store, packs, batch);
        let State { revision: until, keys, sequence, .. } = *store.draft().state();
        let pairs: Vec<_> = (2..=until).map(|it| Request::Range(all(it))).collect();
        let from = Some(Position { revision: 3, sequence: 0 });
        let read = ReadLog { from, until, intervals: vec![Interval::default()] };
        let log = read_log(&store.name, &*store.engine.snapshot(), &area(), &read).unwrap();
        let event = |it: Change| {
            [it.version, it.previous].map(|of| Some(pair(it.key.clone(), &of?, it.value.clone())))
        };
        let events: Vec<_> = log.changes.into_iter().map(event).collect();
        let leases = run(&store, packs, &[keys_of(1), keys_of(2)]);
        (sequence, (replies, run(&store, packs, &pairs), leases, events, keys))
    });
    assert!(packed.0 < ordinary.0, "nothing was packed");
    packed.1 == ordinary.1
}

#[test]
fn later_operations_of_a_batch_see_a_packed_deletion() {
    let ops = [Op::RequestDeleteRange(delete("a", "b")), Op::RequestRange(all(0))];
    let batch = [
        Request::Put(put("a0007x", "new", 2)),
        Request::Txn(txn(ops)),
        Request::Delete(delete("b", "c")),
        Request::Put(put("refused", "", 9)),
        Request::Put(put("b0007", "again", 1)),
        keys_of(1),
    ];
    assert!(packing_is_invisible(&batch), "a request saw keys that its batch had deleted");
}

#[test]
fn a_revocation_keeps_other_keys_between_its_own() {
    let revoke = |id| Request::Revoke(Revoke { id });
    assert!(packing_is_invisible(&[revoke(1)]), "a revocation deleted a key of another lease");
    assert!(packing_is_invisible(&[revoke(2), revoke(1)]));
}

#[test]
fn a_failed_request_leaves_nothing_of_its_packed_deletion() {
    let mut store = filled();
    let before = store.rows();
    store.conditions.reply_bytes_max = 1000;
    let quiet = DeleteRangeRequest { prev_kv: false, ..delete("a", "b") };
    let failing = Request::Txn(txn([Op::RequestDeleteRange(quiet), Op::RequestRange(all(0))]));
    let one = Request::Range(RangeRequest { key: "a0001".into(), ..Default::default() });
    let replies = run(&store, true, &[failing, one]);
    assert!(matches!(&replies[..], [Err(_), Ok(Some(Reply::Range(it)))] if it.count == 1));
    assert!(store.rows() == before);
}

#[test]
fn a_packed_deletion_writes_one_row_for_each_key_and_any_part_can_be_undone() {
    let store = filled();
    let (before, pairs) = (store.rows(), store.pairs_at(0));
    for unwritten in [0, 2, 3, many_keys(), pairs.len() + 4] {
        let mut draft = store.draft();
        draft.allow_packing();
        draft.evaluate(&Request::Delete(delete("a", "c")), &Inputs::default()).unwrap();
        let mut rows = draft.change_writes;
        assert!(rows.len() < pairs.len() + 16, "{} rows", rows.len());
        rows.truncate(rows.len() - unwritten);
        let mut staged = store.draft();
        (staged.state.is_staged, staged.other_writes) = (true, rows);
        store.write(staged);
        while store.draft().state().is_staged {
            assert!(store.pairs_at(0) == pairs);
            let mut draft = store.draft();
            draft.unstage().unwrap();
            store.write(draft);
        }
        assert!(store.rows() == before, "{unwritten}");
    }
}

#[test]
fn a_purge_leaves_nothing_of_a_packed_deletion() {
    let store = filled();
    let batch =
        [Request::Delete(delete("a", "c")), Request::Put(put("x", "", 0)), Request::Compact(4)];
    run(&store, true, &batch);
    store.purge();
    let State { index_bytes, data_bytes, .. } = *store.draft().state();
    // The state, two leases, and the current and log rows of `x`.
    assert_eq!((store.rows().len(), index_bytes, data_bytes), (5, 65, 1));
}

#[test]
fn a_scan_of_values_equals_their_lookups() {
    let (store, mut erased) = (filled(), WriteBatch::new());
    let at = |sequence| Position { revision: 2, sequence };
    for sequence in [10, 20, 21, 58] {
        erased.delete(Cf::Meta, keys::log(&store.name, at(sequence)));
    }
    store.engine.write(&erased).unwrap();
    let positions: Vec<_> =
        [900, 800].into_iter().chain((5..30).rev().map(|it| 2 * it)).map(at).collect();
    let (snapshot, mut scanned) = (store.engine.snapshot(), Vec::new());
    let visit = |_, value| {
        scanned.push(value);
        true
    };
    read_values(&store.name, &*snapshot, &positions, visit).unwrap();
    let looked_up = positions.iter().map(|it| read_value(&store.name, &*snapshot, *it).unwrap());
    assert_eq!(scanned, looked_up.collect::<Vec<_>>());
}
