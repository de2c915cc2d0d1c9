//! Remembers who took the locks of each open transaction, so that an operator can find the owner of one that blocks.
//!
//! The table is set-associative: each operation locks one small set, and a full set drops the entry whose locks expire
//! first. A transaction's commit or rollback removes its entry, so short transactions do not displace a long one.

use cribwork_rpc::admission::SenderName;
use cribwork_types::Timestamp;
use parking_lot::Mutex;

/// The table has `2^SET_BITS` sets of at most `SET_ENTRIES_MAX` entries.
const SET_BITS: u32 = 10;
const SET_ENTRIES_MAX: usize = 8;

struct Entry {
    start_ts: Timestamp,
    /// When its locks expire, in Unix milliseconds.
    expires_ms: u64,
    owner: SenderName,
}

/// The owners of transactions, by start timestamp.
pub(crate) struct Owners(Vec<Mutex<Vec<Entry>>>);

impl Default for Owners {
    fn default() -> Self {
        Self((0..1_usize << SET_BITS).map(|_| Mutex::default()).collect())
    }
}

impl Owners {
    fn set(&self, start_ts: Timestamp) -> &Mutex<Vec<Entry>> {
        // The low bits of most timestamps are zero, so this takes the high bits of a product.
        let hash = start_ts.get().wrapping_mul(0x9E37_79B9_7F4A_7C15);
        &self.0[(hash >> (u64::BITS - SET_BITS)) as usize]
    }

    /// Records that `sender` has taken or renewed a lock. The first sender stays the owner.
    pub(crate) fn record(&self, start_ts: Timestamp, ttl_ms: u64, sender: &SenderName) {
        // A node takes locks only for others.
        if matches!(sender, SenderName::Node | SenderName::Peer(_)) {
            return;
        }
        let expires_ms = start_ts.physical_ms().saturating_add(ttl_ms);
        let mut set = self.set(start_ts).lock();
        if let Some(entry) = set.iter_mut().find(|it| it.start_ts == start_ts) {
            entry.expires_ms = entry.expires_ms.max(expires_ms);
            return;
        }
        if set.len() >= SET_ENTRIES_MAX {
            let first = (0..set.len()).min_by_key(|at| set[*at].expires_ms).unwrap_or_default();
            set.swap_remove(first);
        }
        set.push(Entry { start_ts, expires_ms, owner: sender.clone() });
    }

    /// Drops the entry of a transaction that has ended.
    pub(crate) fn forget(&self, start_ts: Timestamp) {
        self.set(start_ts).lock().retain(|it| it.start_ts != start_ts);
    }

    pub(crate) fn get(&self, start_ts: Timestamp) -> Option<SenderName> {
        let set = self.set(start_ts).lock();
        set.iter().find(|it| it.start_ts == start_ts).map(|it| it.owner.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocker_keeps_its_owner_among_any_number_of_other_transactions() {
        let (owners, blocker) = (Owners::default(), Timestamp::new(1, 0));
        let [alice, bob] = ["alice", "bob"].map(|name| SenderName::User(name.to_owned()));
        owners.record(blocker, 10, &alice);
        for ms in 2..50_000 {
            owners.record(Timestamp::new(ms, 0), 3000, &bob);
            owners.forget(Timestamp::new(ms, 0));
        }
        // A renewal, even another sender's, puts it behind the transactions that never end.
        owners.record(blocker, 100_000, &bob);
        (2..50_000).for_each(|ms| owners.record(Timestamp::new(ms, 0), 3000, &bob));
        assert!(owners.get(blocker) == Some(alice));
        assert!(owners.0.iter().all(|set| set.lock().len() <= SET_ENTRIES_MAX));
        owners.forget(blocker);
        owners.record(blocker, 10, &SenderName::Node);
        assert!(owners.get(blocker).is_none());
    }
}
