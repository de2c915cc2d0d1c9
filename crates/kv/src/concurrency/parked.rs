//! Parked rows: evaluated writes that wait in the leader's memory, to be proposed with the next write of their key.
//!
//! ```text
//!  commit of T1:    evaluate --> park [record of T1, no lock] --> free the latch ................... respond
//!  lock of T2:        evaluate on top --> park [record of T1, lock of T2] --> respond                   ^
//!  prewrite of T2:      evaluate on top --> propose [record of T1, prewrite lock of T2] --> applied ----'
//! ```
//!
//! So a contended key passes from one transaction to the next in one round of replication. Only rows that may be lost
//! are parked: pessimistic locks that their prewrite checks, and the records of a commit that is already decided.
//!
//! Rows belong to a latch slot. A command takes them out when it gets the latch, and has them to itself.
//!
//! Invariants:
//! - A command that was evaluated on parked rows proposes them in its own batch, or proposes nothing.
//! - Rows are dropped if a command may have written their key without seeing them: in another term, with other bounds,
//!   by a range deletion, or without [`Taken::show`].
//! - Rows stay only while a [`Parked`] of theirs exists. Its owner proposes them if no other command does.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cribwork_multiraft::{ReadHandle, WriteToken};
use cribwork_types::{Cf, KeyRange, Mutation, RangeId, WriteBatch, key, mutant, quirk};
use tokio::sync::{Notify, oneshot};

use crate::concurrency::latches::slot;
use crate::concurrency::max_ts::{TermVersion, term_version};
use crate::request::overlay::Overlay;
use crate::sync::{AtomicBool, AtomicUsize, Mutex};

/// Maximum bytes of parked rows on a store. Further writes are proposed at once.
const BYTES_MAX: usize = 8 << 20;
/// The memory that a row takes beside its key and value, roughly.
const ROW_OVERHEAD: usize = 256;

/// The parked rows of a store.
#[derive(Default)]
pub(crate) struct ParkedRows {
    slots: Mutex<BTreeMap<u64, Entry>>,
    /// The bytes of all live [`Parked`] values. Zero enables the fast paths.
    bytes: AtomicUsize,
    /// The live [`Parked`] values, by number. `slots` lacks the rows that a command has taken.
    owners: Mutex<BTreeMap<usize, Owner>>,
    next_owner: AtomicUsize,
}

/// A live [`Parked`] value.
struct Owner {
    range: RangeId,
    progress: Arc<Progress>,
    /// Dropping a sender wakes a request that waits until the rows are in the engine.
    watchers: Vec<oneshot::Sender<()>>,
}

/// The parked rows of one slot.
struct Entry {
    /// The range, and the term and version in which the rows were evaluated.
    valid_in: (RangeId, TermVersion),
    /// Puts and deletes, each of another key.
    rows: Vec<Mutation>,
    owners: Vec<Arc<Progress>>,
    /// Dropping a sender wakes a request that waits until the rows are in the engine.
    watchers: Vec<oneshot::Sender<()>>,
}

/// What the entries of a parked write tell its owner.
#[derive(Default)]
struct Progress {
    /// The number of entries that are not applied yet.
    left: AtomicUsize,
    /// Notified when all are applied, or a request waits for one.
    due: Notify,
    /// True once the owner is gone.
    ended: AtomicBool,
}

/// A parked write. Dropping it discards those of its rows that are not proposed and have no other owner.
pub(crate) struct Parked {
    table: Arc<ParkedRows>,
    number: usize,
    slots: Vec<u64>,
    bytes: usize,
    progress: Arc<Progress>,
}

/// The parked rows of the slots that a command has latched. Drop it before the latches.
#[derive(Default)]
pub(crate) struct Taken {
    /// Set once there are entries.
    table: Option<Arc<ParkedRows>>,
    entries: BTreeMap<u64, Entry>,
    /// True if the command's snapshot shows the rows, and they are not proposed. Only then are they put back.
    is_shown: bool,
}

/// The column family and key of a put or delete.
fn row_key(mutation: &Mutation) -> Option<(Cf, &Bytes)> {
    match mutation {
        Mutation::Put { cf, key, .. } | Mutation::Delete { cf, key } => Some((*cf, key)),
        Mutation::DeleteRange { .. } => None,
    }
}

/// The latch slot of a transactional row.
fn slot_of(mutation: &Mutation) -> Option<u64> {
    let (plain, _) = key::decode_prefix(row_key(mutation)?.1).ok()?;
    Some(slot(Cf::Lock, &plain))
}

impl Entry {
    fn has_owner(&self) -> bool {
        self.owners.iter().any(|owner| !owner.ended.load(Ordering::SeqCst))
    }

    /// Makes the owners propose the rows now. The channel closes when they are applied or lost.
    fn hasten(&mut self) -> oneshot::Receiver<()> {
        let (watcher, gone) = oneshot::channel();
        self.watchers.push(watcher);
        self.owners.iter().for_each(|owner| owner.due.notify_one());
        gone
    }
}

impl ParkedRows {
    fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::SeqCst) == 0
    }

    /// Takes out the rows of `slots`, which the caller has latched.
    pub(crate) fn take(self: &Arc<Self>, slots: &[u64]) -> Taken {
        let mut taken = Taken::default();
        if !self.is_empty() {
            let mut parked = self.slots.lock();
            taken.entries = slots.iter().filter_map(|slot| parked.remove_entry(slot)).collect();
            taken.table = (!taken.entries.is_empty()).then(|| self.clone());
        }
        taken
    }

    /// Parks `batch`, which was evaluated with `token` on the rows in `taken`. Returns `None` if there is no room.
    pub(crate) fn park(
        self: &Arc<Self>,
        taken: &mut Taken,
        range: RangeId,
        token: WriteToken,
        batch: &WriteBatch,
    ) -> Option<Parked> {
        let slots: Vec<u64> = batch.mutations.iter().map(slot_of).collect::<Option<_>>()?;
        let bytes = batch.size_bytes() + slots.len() * ROW_OVERHEAD;
        if self.bytes.fetch_add(bytes, Ordering::SeqCst) + bytes > BYTES_MAX {
            self.bytes.fetch_sub(bytes, Ordering::SeqCst);
            return None;
        }
        let valid_in = (range, term_version(token));
        for (slot, mutation) in slots.into_iter().zip(&batch.mutations) {
            let new = || Entry { valid_in, rows: vec![], owners: vec![], watchers: vec![] };
            let rows = &mut taken.entries.entry(slot).or_insert_with(new).rows;
            rows.retain(|row| row_key(row) != row_key(mutation));
            rows.push(mutation.clone());
        }
        // The write also depends on the rows that it only read.
        let left = AtomicUsize::new(taken.entries.len());
        let progress = Arc::new(Progress { left, ..Progress::default() });
        taken.entries.values_mut().for_each(|entry| entry.owners.push(progress.clone()));
        taken.table = Some(self.clone());
        let slots = taken.entries.keys().copied().collect();
        let number = self.next_owner.fetch_add(1, Ordering::Relaxed);
        let owner = Owner { range, progress: progress.clone(), watchers: Vec::new() };
        self.owners.lock().insert(number, owner);
        Some(Parked { table: self.clone(), number, slots, bytes, progress })
    }

    /// True if `slot` has rows that no command has taken.
    pub(crate) fn has(&self, slot: u64) -> bool {
        !self.is_empty() && self.slots.lock().contains_key(&slot)
    }

    /// Has the rows of `slot` proposed now, if it has any. The channel closes when they are applied or lost.
    pub(crate) fn hasten(&self, slot: u64) -> Option<oneshot::Receiver<()>> {
        self.slots.lock().get_mut(&slot).map(Entry::hasten)
    }

    /// As [`Self::hasten`], for all rows of `range`, including those that a command has taken.
    pub(crate) fn hasten_range(&self, range: RangeId) -> Vec<oneshot::Receiver<()>> {
        let hasten = |owner: &mut Owner| {
            let (watcher, gone) = oneshot::channel();
            owner.watchers.push(watcher);
            owner.progress.due.notify_one();
            gone
        };
        let mut owners = self.owners.lock();
        owners.values_mut().filter(|owner| owner.range == range).map(hasten).collect()
    }

    /// Drops the rows of `range` within `span` (encoded), which is about to be deleted. The caller holds the range's span
    /// lock, so no command has taken any.
    pub(crate) fn discard(&self, range: RangeId, span: &KeyRange) {
        if mutant!("parked-rows-outlive-deletion") {
            return;
        }
        let is_inside = |row: &Mutation| row_key(row).is_some_and(|(_, key)| span.contains(key));
        let is_deleted =
            |entry: &Entry| entry.valid_in.0 == range && entry.rows.iter().any(is_inside);
        self.slots.lock().retain(|_, entry| !is_deleted(entry));
    }
}

impl Taken {
    /// Adds the rows to the snapshot of `handle`, a view of `range`. Drops those that another leader may have outdated.
    pub(crate) fn show(&mut self, range: RangeId, handle: &mut ReadHandle) {
        self.is_shown = true;
        let now = (range, term_version(handle.token));
        let is_valid = |entry: &Entry| entry.valid_in == now || mutant!("parked-rows-outlive-term");
        self.entries.retain(|_, entry| is_valid(entry) && !quirk::fires("lost-parked-rows", 256));
        if !self.entries.is_empty() && !mutant!("parked-rows-unseen") {
            let rows = self.entries.values().flat_map(|entry| &entry.rows);
            handle.snapshot = Arc::new(Overlay::new(handle.snapshot.clone(), rows));
        }
    }

    /// True if the command's proposal has to carry rows.
    pub(crate) fn has_rows(&self) -> bool {
        self.is_shown && !self.entries.is_empty()
    }

    /// Returns the batch to propose: the rows that `batch` does not replace, and then `batch`. From now on the rows are
    /// lost unless it is applied.
    pub(crate) fn prepend_to(&mut self, batch: WriteBatch) -> WriteBatch {
        if !std::mem::take(&mut self.is_shown) {
            self.entries.clear();
        }
        if self.entries.is_empty() {
            return batch;
        }
        let replaced: HashSet<_> = batch.mutations.iter().filter_map(row_key).collect();
        let is_kept = |row: &Mutation| row_key(row).is_some_and(|key| !replaced.contains(&key));
        let rows = self.entries.values_mut().flat_map(|entry| std::mem::take(&mut entry.rows));
        let mut all = WriteBatch::new();
        all.mutations.extend(rows.filter(is_kept));
        all.append(batch);
        all
    }

    /// Tells the owners that the batch of [`Self::prepend_to`] is applied.
    pub(crate) fn applied(&mut self) {
        for owner in self.entries.values().flat_map(|entry| &entry.owners) {
            if owner.left.fetch_sub(1, Ordering::SeqCst) == 1 {
                owner.due.notify_one();
            }
        }
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        if let Some(table) = self.table.as_ref().filter(|_| self.is_shown) {
            let mut entries = std::mem::take(&mut self.entries);
            if mutant!("owner-checked-before-lock") {
                entries.retain(|_, entry| entry.has_owner());
                return table.slots.lock().extend(entries);
            }
            // An owner that ends after this check finds the entry in the table.
            let mut parked = table.slots.lock();
            parked.extend(entries.into_iter().filter(|(_, entry)| entry.has_owner()));
        }
    }
}

impl Parked {
    /// The latch slots of its rows.
    pub(crate) fn slots(&self) -> Vec<u64> {
        self.slots.clone()
    }

    /// True once all its rows are applied.
    pub(crate) fn is_applied(&self) -> bool {
        self.progress.left.load(Ordering::SeqCst) == 0
    }

    /// Completes when its rows are applied, or a request waits for them.
    pub(crate) async fn due(&self) {
        self.progress.due.notified().await;
    }
}

impl Drop for Parked {
    fn drop(&mut self) {
        self.progress.ended.store(true, Ordering::SeqCst);
        if !self.is_applied() {
            let mut parked = self.table.slots.lock();
            for slot in &self.slots {
                if parked.get(slot).is_some_and(|entry| !entry.has_owner()) {
                    parked.remove(slot);
                }
            }
        }
        self.table.owners.lock().remove(&self.number);
        self.table.bytes.fetch_sub(self.bytes, Ordering::SeqCst);
    }
}
