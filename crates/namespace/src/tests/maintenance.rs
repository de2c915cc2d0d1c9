//! Alarms, sizes, defragmentation and raised limits.

use cribwork_types::limits::{ENTRY_BYTES_MAX, VALUE_BYTES_MAX};

use super::*;
use crate::limits::ALARMS_MAX;

fn raise(member_id: u64, kind: AlarmType) -> Request {
    let action = alarm_request::AlarmAction::Activate.into();
    Request::Alarm(AlarmRequest { action, member_id, alarm: kind.into() })
}

#[test]
fn alarms_refuse_writes_but_no_expiry() {
    let store = Store::new();
    store.run(grant(1));
    store.run(Request::Put(put("a", "", 1)));
    store.run(raise(0, AlarmType::Nospace));
    let written = store.run_with(Request::Put(put("b", "", 0)), &Inputs::default());
    assert!(written.is_err(), "a put succeeded despite an alarm");
    for member in 1..ALARMS_MAX as u64 {
        store.run(raise(member, AlarmType::Corrupt));
    }
    assert_eq!(store.refusal(raise(0, AlarmType::Corrupt)), FailureKind::OverLimit);
    assert_eq!(store.refusal(Request::Revoke(Revoke { id: 1 })), FailureKind::Corrupt);
    let mut draft = store.draft();
    draft.expire(1).unwrap();
    store.write(draft);
    assert!(store.pairs_at(0).is_empty());
}

#[test]
fn a_defragmentation_frees_what_is_unused_and_keeps_the_events() {
    let store = Store::new();
    let sizes = || [stored_bytes, used_bytes].map(|size| size(store.draft().state()));
    let hold = |ttl_ms| Request::Hold(HoldRequest { ttl_ms, ..Default::default() });
    let purge_after = |request| {
        store.run(request);
        store.purge();
    };
    store.run(Request::Put(put("a", vec![0; 10_000], 0)));
    store.run(hold(1000));
    store.run(Request::Delete(delete("a", "")));
    purge_after(Request::Compact(3));
    let [stored, used] = sizes();
    assert!(stored > 10_000 && used < 1000, "{stored} {used}");
    purge_after(Request::Defragment(true));
    assert_eq!(sizes(), [stored, used], "a hold keeps the value");
    store.run(hold(0));
    purge_after(Request::Defragment(true));
    let state = store.draft().state().clone();
    let event = read_value(&store.name, &*store.engine.snapshot(), state.newest.unwrap()).unwrap();
    assert!(event.is_some(), "a watcher at the compacted revision would miss a deletion");
    assert_eq!((sizes(), state.exempt_bytes), ([used, used], state.index_bytes));
    assert!(Purge::due(&state).is_none());
}

#[test]
fn the_largest_request_fits_into_raft_entries() {
    let of = |key: &'static str, bytes| Op::RequestPut(put(key, vec![0; bytes], 0));
    let request = Request::Txn(txn([of("a", 5 << 19), of("b", VALUE_BYTES_MAX)]));
    RequestLimits::HIGHEST.validate(&request).unwrap();
    let mut draft = Store::new().draft();
    draft.evaluate(&request, &Inputs::default()).unwrap();
    for entry in draft.commit().entries {
        assert!(entry.mutations.iter().map(|it| it.size_bytes()).sum::<usize>() < ENTRY_BYTES_MAX);
    }
    let larger = Request::Txn(txn([of("a", VALUE_BYTES_MAX + 1)]));
    assert!(RequestLimits::HIGHEST.validate(&larger).is_err());
}

#[test]
fn a_put_is_a_duplicate_within_any_of_overlapping_deletions() {
    let deletions = [("c", "d"), ("b", "f"), ("c", "e"), ("h", ""), ("z", "a")];
    let deletions = deletions.map(|(key, end)| Op::RequestDeleteRange(delete(key, end)));
    let refused = ["a", "b", "e", "f", "h", "i", "z"].into_iter().filter(|key| {
        let ops = deletions.iter().cloned().chain([Op::RequestPut(put(*key, "", 0))]);
        validate(&Request::Txn(txn(ops))).is_err()
    });
    assert_eq!(refused.collect::<Vec<_>>(), ["b", "e", "h"]);
}
