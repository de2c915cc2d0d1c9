//! Imports into a namespace that has been used.

use cribwork_proto::cribwork::namespaces::Clear;

use super::*;

const CLEAR: Step = Step::Clear(Clear { opened: 0, only_if_empty: false, check_only: false });

impl Store {
    /// A namespace with history, a hold, a lease, and more keys than one page removes.
    fn used() -> Self {
        let store = Store::new();
        store.run(grant(1));
        store.run(Request::Hold(HoldRequest { ttl_ms: u64::MAX, ..Default::default() }));
        for number in 0..200 {
            store.run(Request::Put(put(format!("{number:08000}"), "v", 1)));
            store.run(Request::Put(put("a", "old", 0)));
        }
        store
    }

    /// Repeats `begin` until the old content is gone. The purge runs late, and also between the pages.
    fn empty(&self) {
        for round in 1.. {
            self.import(Step::Begin(true)).unwrap();
            if self.draft().state().clearing.is_none() {
                return;
            }
            assert!(self.import(Step::Finish(2)).is_err());
            if round % 4 == 1 {
                self.purge();
            }
        }
    }

    fn load(&self) {
        let (key, value) = ("a".into(), "new".into());
        let pair = Pair {
            key,
            value,
            create_revision: 2,
            mod_revision: 5,
            version: 2,
            ..Default::default()
        };
        self.import(Step::Load(Load { pairs: vec![pair], leases: Vec::new() })).unwrap();
    }
}

#[test]
fn a_replaced_namespace_keeps_nothing_and_opens_above_its_revision() {
    let store = Store::used();
    let before = store.draft().state().clone();
    store.import(CLEAR).unwrap();
    assert_eq!(store.refusal(Request::Range(all(0))), FailureKind::Unavailable);
    store.empty();
    assert_eq!(store.rows().len(), 1, "an import began beside old versions");
    let State { keys, leases, index_bytes, data_bytes, .. } = *store.draft().state();
    assert_eq!([keys, leases, index_bytes, data_bytes], [0; 4]);
    store.load();
    let newest = |state: &State| keys::log(&store.name, state.newest.unwrap());
    assert!(newest(store.draft().state()) < newest(&before), "the head wrote a row of a segment");
    let opened = store.import(Step::Finish(6)).unwrap().revision;
    assert!(opened > before.revision + 1, "a revision went back");
    assert_eq!(store.refusal(Request::Range(all(opened - 1))), FailureKind::Compacted);
    store.run(Request::Put(put("a", "newer", 0)));
    assert_eq!(store.pairs_at(opened), Pairs::from([("a".into(), "new".into())]));
}

#[test]
fn a_repeated_or_refused_clear_deletes_nothing() {
    let store = Store::used();
    let before = store.rows();
    store.import(Step::Clear(Clear { check_only: true, ..Clear::default() })).unwrap();
    assert!(store.import(Step::Clear(Clear { only_if_empty: true, ..Clear::default() })).is_err());
    assert!(store.import(Step::Begin(true)).is_err() && store.rows() == before);
    store.import(CLEAR).unwrap();
    store.empty();
    store.load();
    store.import(CLEAR).unwrap();
    store.import(Step::Finish(6)).unwrap();
    assert!(store.import(CLEAR).is_err(), "a late repetition emptied the namespace again");
    assert_eq!(store.pairs_at(0).len(), 1);
}

#[test]
fn a_cancelled_replacement_leaves_an_empty_namespace_at_a_higher_revision() {
    for steps in 0..6 {
        let store = Store::used();
        let before = store.draft().state().revision;
        store.import(CLEAR).unwrap();
        (0..steps).for_each(|_| drop(store.import(Step::Begin(true)).unwrap()));
        while !store.draft().state().importing.is_empty() {
            store.purge();
            store.import(Step::Cancel(true)).unwrap();
        }
        store.purge();
        assert!(store.draft().state().compacted > before + 1 && store.import(CLEAR).is_err());
        assert_eq!((store.rows().len(), store.pairs_at(0).len()), (1, 0), "{steps}");
    }
}

#[test]
fn a_recovery_during_a_replacement_skips_the_revisions_that_followed_it() {
    let mut store = Store::used();
    store.import(CLEAR).unwrap();
    (store.conditions.cluster, store.conditions.now_ms) = (2, 2_000_000);
    let mut draft = store.draft();
    draft.adopt().unwrap();
    store.write(draft);
    store.empty();
    assert!(store.import(Step::Finish(2)).unwrap().revision > 2_000_000_000);
}
