//! Holds beside the quota and a full disk.

use super::*;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const MINUTE_MS: u64 = 60 * 1000;
/// What a version of the key `k` adds to the index.
const VERSION_BYTES: u64 = 65;

impl Store {
    fn with_quota(versions: u64) -> Self {
        let mut store = Store::new();
        store.conditions.index_bytes_max = versions * VERSION_BYTES;
        store.run(Request::Put(put("k", "first", 0)));
        store
    }

    /// Holds the current revision, and returns it.
    fn hold(&self, name: &str, ttl_ms: u64) -> i64 {
        let request = HoldRequest { name: name.into(), ttl_ms, ..Default::default() };
        self.run(Request::Hold(request)).revision
    }

    /// Writes five versions, compacts and purges.
    fn churn(&self) {
        for _ in 0..5 {
            let written = self.run_with(Request::Put(put("k", "", 0)), &Inputs::default());
            assert!(written.is_ok(), "a hold made the quota refuse a write");
        }
        self.run(Request::Compact(self.draft().state().revision));
        self.purge();
    }

    fn shed(&self, is_disk_low: bool) {
        let mut draft = self.draft();
        draft.shed_holds(is_disk_low).unwrap();
        self.write(draft);
    }

    fn keeps(&self, revision: i64) -> bool {
        let export = Request::Export(ExportRequest { revision, ..Default::default() });
        self.run_with(export, &Inputs::default()).is_ok()
    }
}

#[test]
fn the_quota_counts_the_same_with_and_without_holds() {
    let (plain, held) = (Store::with_quota(6), Store::with_quota(6));
    let counted = |store: &Store| counted_bytes(store.draft().state());
    for round in 0..12 {
        // Each hold moves now and then, so the purge removes a part of what was held.
        if round % 3 == 0 {
            held.hold(&(round % 2).to_string(), DAY_MS);
            held.purge();
            assert_eq!(counted(&held), counted(&plain));
        }
        plain.churn();
        held.churn();
    }
    assert_eq!(counted(&held), counted(&plain));
    assert!(held.draft().state().held_bytes > 4 * held.conditions.index_bytes_max);
    // What clients have not compacted still counts.
    for _ in 0..6 {
        held.run(Request::Put(put("k", "", 0)));
    }
    assert_eq!(held.refusal(Request::Put(put("k", "", 0))), FailureKind::NoSpace);
}

#[test]
fn the_oldest_hold_ends_once_it_keeps_more_than_the_quota_unless_it_is_brief() {
    let store = Store::with_quota(8);
    let oldest = store.hold("stopped", DAY_MS);
    store.churn();
    store.shed(false);
    assert!(store.keeps(oldest));
    let newer = store.hold("chain", DAY_MS);
    store.churn();
    // The second call comes before the purge, and must not blame the newer hold.
    store.shed(false);
    store.shed(false);
    store.purge();
    store.shed(false);
    assert!(!store.keeps(oldest) && store.keeps(newer));
    let running = store.hold("reading", 10 * MINUTE_MS);
    for _ in 0..10 {
        store.churn();
        store.shed(false);
    }
    assert!(!store.keeps(newer) && store.keeps(running));
}

#[test]
fn holds_give_their_space_to_a_disk_that_needs_it() {
    let mut store = Store::with_quota(1000);
    let chain = store.hold("chain", DAY_MS);
    store.churn();
    let running = store.hold("reading", 10 * MINUTE_MS);
    store.churn();
    store.hold("keeps nothing", DAY_MS);
    store.shed(true);
    assert!(!store.keeps(chain), "a hold kept its space on a disk that is almost full");
    assert!(store.keeps(running));
    store.conditions.is_disk_full = true;
    store.shed(true);
    store.purge();
    assert_eq!(store.draft().state().index_bytes, 2 * VERSION_BYTES);
    assert_eq!(store.draft().holds_in_place().unwrap().len(), 1);
}
