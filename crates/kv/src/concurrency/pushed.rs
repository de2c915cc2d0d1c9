//! The transactions whose commit a reader has pushed once, and that no reader pushes again.
//!
//! A serializable transaction has to refresh all its reads after each push. If readers came more often than that takes,
//! it would never commit. A reader that may not push waits instead, so nothing here affects safety.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::Timestamp;
use parking_lot::Mutex;

/// Most transactions that a store remembers. It forgets the one that started first.
const PUSHED_MAX: usize = 1024;
/// How long it remembers one. That bounds the wait of readers for a transaction that lives on and never commits.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// When each is forgotten, by start timestamp and primary.
#[derive(Default)]
pub(crate) struct Pushed(Mutex<BTreeMap<(Timestamp, Bytes), Duration>>);

impl Pushed {
    /// Records that the commit of `primary` was refused because of a push.
    pub(crate) fn record(&self, start_ts: Timestamp, primary: &[u8], now: Duration) {
        let mut pushed = self.0.lock();
        pushed.retain(|_, until| *until > now);
        if pushed.len() >= PUSHED_MAX {
            pushed.pop_first();
        }
        pushed.insert((start_ts, Bytes::copy_from_slice(primary)), now + REMEMBERED_FOR);
    }

    /// True if readers have to wait for the transaction.
    pub(crate) fn contains(&self, start_ts: Timestamp, primary: &Bytes, now: Duration) -> bool {
        self.0.lock().get(&(start_ts, primary.clone())).is_some_and(|until| now < *until)
    }
}
