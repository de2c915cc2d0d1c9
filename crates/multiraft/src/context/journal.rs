//! The journal: the recent commit records and the current locks of a store, in memory, for change feeds.
//!
//! Without it, a feed would have to scan every changed range in every round. It records only while feeds use it. It
//! belongs to the store and is keyed by rows, so splits, merges and leader changes do not affect it. Followers record
//! too, which lets a feed go on after a failover without a scan.
//!
//! Invariant: one lock covers the apply task's engine write and the journal's update. A [`JournalView`] therefore
//! matches its engine snapshot exactly, apart from data that arrived in a Raft snapshot.

mod locks;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::{Engine, EngineError, EngineSnapshot};
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{Cf, Mutation, Runtime, SpanSet, Timestamp, WriteBatch, key, mutant};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::locks::Locks;
pub use self::locks::{JOURNAL_LOCKS_MAX, LockScan};

/// The memory of all commit records and locks by default. The oldest records are dropped first.
const BYTES_MAX: usize = 64 << 20;
/// The memory of the commit records under [`Quirk::SmallJournal`].
const SMALL_BYTES_MAX: usize = 2048;
/// The locks take at most the limit divided by this.
const LOCKS_DIVISOR: usize = 4;
/// The memory of a record besides its key and value.
const ROW_OVERHEAD: usize = 160;
/// Recording stops this long after the last use.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// A view ends at the next timestamp after this many records, so that it does not hold up the apply task.
const VIEW_ROWS: usize = 8 * 1024;
/// After this many, it ends even within a timestamp.
const VIEW_ROWS_MAX: usize = 64 * 1024;
/// Maximum number of callers that wait for a commit.
const WAITERS_MAX: usize = 1024;
/// A waiter ignores existing records that are further ahead of its position. They may be rollbacks with a timestamp in
/// the future, which would wake it again and again.
const WAIT_HORIZON: Timestamp = Timestamp::new(2000, 0);
/// How long a reader's thread waits for the apply task's write.
const LOCK_WAIT: Duration = Duration::from_millis(1);
/// How long it then serves other tasks before it tries again.
const LOCK_RETRY: Duration = Duration::from_millis(2);

/// A stored key and its value.
pub type StoredRow = (Bytes, Bytes);

/// The journal and the engine at one instant.
pub struct JournalView {
    /// The engine.
    pub snapshot: Arc<dyn EngineSnapshot>,
    /// See [`MultiRaft::journal_generation`](crate::MultiRaft::journal_generation).
    pub generation: u64,
    /// The requested records of the `write` column family, by timestamp; `None` if the journal does not reach back that
    /// far.
    pub commits: Option<Vec<StoredRow>>,
    /// `commits` is complete up to this timestamp, and has nothing above it.
    pub complete_to: Timestamp,
    /// The locks in the requested spans. If the journal does not know them, the caller scans `snapshot` for all locks of
    /// the store, and passes them to [`MultiRaft::seed_journal_locks`](crate::MultiRaft::seed_journal_locks).
    pub locks: Result<Vec<StoredRow>, LockScan>,
    /// The memory of all commit records in the journal.
    pub bytes: usize,
}

/// The timestamp of a put into the `write` column family.
fn commit_ts(mutation: &Mutation) -> Option<Timestamp> {
    let Mutation::Put { cf: Cf::Write, key, .. } = mutation else { return None };
    key::split_versioned(key).ok().map(|(_, ts)| ts)
}

/// The highest timestamp among the records that `batch` puts into the `write` column family.
pub(crate) fn newest_commit(batch: &WriteBatch) -> Option<Timestamp> {
    batch.mutations.iter().filter_map(commit_ts).max()
}

/// A copy in one allocation. A slice of the original would keep its whole log entry in memory.
fn copy_row(key: &[u8], value: &[u8]) -> StoredRow {
    let mut value = Bytes::from([key, value].concat());
    (value.split_to(key.len()), value)
}

/// The journal of a store.
pub(crate) struct Journal {
    engine: Arc<dyn Engine>,
    runtime: Arc<dyn Runtime>,
    state: Mutex<State>,
    bytes_max: AtomicUsize,
    /// The memory after the last write. A scrape must not wait for the lock.
    bytes: AtomicUsize,
}

#[derive(Default)]
struct State {
    generation: u64,
    /// The newest commit that this process has applied.
    newest: Timestamp,
    /// The number of the last [`LockScan`].
    lock_scans: u64,
    recording: Option<Recording>,
}

#[derive(Default)]
struct Recording {
    /// Every applied record above this timestamp is in `commits`.
    floor: Timestamp,
    commits: BTreeMap<(Timestamp, Bytes), Bytes>,
    bytes: usize,
    locks: Locks,
    waiters: Vec<Waiter>,
    used_at: Duration,
}

struct Waiter {
    spans: SpanSet,
    /// Dropping it wakes the caller.
    wake: oneshot::Sender<()>,
}

impl Journal {
    pub(crate) fn new(engine: Arc<dyn Engine>, runtime: Arc<dyn Runtime>) -> Self {
        let (bytes_max, bytes) = (AtomicUsize::new(BYTES_MAX), AtomicUsize::new(0));
        Self { engine, runtime, state: Mutex::default(), bytes_max, bytes }
    }

    pub(crate) fn set_limit(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    pub(crate) fn used(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Writes an apply batch to the engine, and records it. If it has only plain writes, `ends` says where those of each
    /// range end. They may then be written concurrently, and the next sync need not make them durable.
    pub(crate) fn write(
        &self,
        batch: &WriteBatch,
        ends: Option<&[usize]>,
    ) -> Result<(), EngineError> {
        let mut state = self.state.lock();
        match ends {
            Some(ends) => self.engine.write_parts(batch, ends)?,
            None => self.engine.write(batch)?,
        }
        state.newest = state.newest.max(newest_commit(batch).unwrap_or_default());
        let Some(recording) = &mut state.recording else { return Ok(()) };
        if self.runtime.now().saturating_sub(recording.used_at) > IDLE_MAX {
            state.recording = None;
            self.bytes.store(0, Ordering::Relaxed);
            return Ok(());
        }
        recording.record(batch);
        recording.trim(self.bytes_max.load(Ordering::Relaxed));
        self.bytes.store(recording.bytes + recording.locks.bytes(), Ordering::Relaxed);
        let removes = |it: &Mutation| matches!(it, Mutation::DeleteRange { cf: Cf::Lock, .. });
        if batch.mutations.iter().any(removes) {
            state.invalidate();
        }
        Ok(())
    }

    /// Notes that a replica's data is about to be, or has been, replaced or removed outside [`Self::write`]. Returns the
    /// new generation.
    pub(crate) fn invalidate(&self) -> u64 {
        let mut state = self.state.lock();
        state.invalidate();
        state.generation
    }

    /// Runs `work` under the lock. The apply task holds it during a write that may stall, so this does not block its
    /// thread for long.
    async fn with_state<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        loop {
            if let Some(mut state) = self.state.try_lock_for(LOCK_WAIT) {
                return work(&mut state);
            }
            self.runtime.sleep(LOCK_RETRY).await;
        }
    }

    /// Starts recording if necessary, and returns the generation.
    pub(crate) async fn start(&self) -> u64 {
        let start = |state: &mut State| {
            state.recording(self.runtime.now());
            state.generation
        };
        self.with_state(start).await
    }

    /// The locks in `spans`, and their records above `from` and at or below `to`.
    pub(crate) async fn view(
        &self,
        spans: &SpanSet,
        from: Timestamp,
        to: Timestamp,
    ) -> JournalView {
        let view = |state: &mut State| {
            state.lock_scans += 1;
            let (generation, scan) = (state.generation, LockScan(state.lock_scans));
            let recording = state.recording(self.runtime.now());
            let found = (from >= recording.floor).then(|| recording.commits_in(spans, from, to));
            let (commits, complete_to) = found.map_or((None, to), |(rows, to)| (Some(rows), to));
            let (locks, bytes) = (recording.locks.within(spans, scan), recording.bytes);
            JournalView {
                snapshot: self.engine.snapshot(),
                generation,
                commits,
                complete_to,
                locks,
                bytes,
            }
        };
        self.with_state(view).await
    }

    pub(crate) async fn seed_locks(&self, scan: LockScan, found: &[StoredRow]) {
        self.with_state(|state| state.recording(self.runtime.now()).locks.seed(scan, found)).await;
    }

    /// Completes once `spans` may have a record above `after`, or gets a lock. It may complete without one.
    pub(crate) async fn changed(&self, spans: SpanSet, after: Timestamp) {
        let (wake, woken) = oneshot::channel();
        let register = |state: &mut State| {
            let recording = state.recording(self.runtime.now());
            let to = Timestamp(after.get().saturating_add(WAIT_HORIZON.get()));
            let (commits, complete_to) = recording.commits_in(&spans, after, to);
            let is_quiet = after >= recording.floor && commits.is_empty() && complete_to == to;
            recording.waiters.retain(|waiter| !waiter.wake.is_closed());
            if is_quiet && recording.waiters.len() < WAITERS_MAX {
                recording.waiters.push(Waiter { spans, wake });
            }
        };
        self.with_state(register).await;
        // The sender is dropped to wake the caller.
        let _ = woken.await;
    }
}

impl State {
    fn recording(&mut self, now: Duration) -> &mut Recording {
        let floor = self.newest;
        let recording =
            self.recording.get_or_insert_with(|| Recording { floor, ..Recording::default() });
        recording.used_at = now;
        recording
    }

    fn invalidate(&mut self) {
        self.generation += 1;
        if let Some(recording) = &mut self.recording {
            recording.locks = Locks::default();
        }
    }
}

impl Recording {
    fn record(&mut self, batch: &WriteBatch) {
        for mutation in &batch.mutations {
            match (mutation, commit_ts(mutation)) {
                (Mutation::Put { key, value, .. }, Some(ts)) => self.add_commit(ts, key, value),
                (Mutation::Put { cf: Cf::Lock, key, value }, _) => {
                    self.wake(key);
                    self.locks.put(key, value);
                }
                (Mutation::Delete { cf: Cf::Lock, key }, _) => self.locks.delete(key),
                _ => {}
            }
        }
    }

    /// Drops the oldest records, and the locks if they are too large, until the rest fits into `bytes_max`.
    fn trim(&mut self, bytes_max: usize) {
        if self.locks.bytes() > bytes_max / LOCKS_DIVISOR {
            self.locks = Locks::default();
        }
        let rest = bytes_max - self.locks.bytes();
        let bytes_max = if at_work(Quirk::SmallJournal) { SMALL_BYTES_MAX } else { rest };
        while self.bytes > bytes_max
            && let Some(((ts, key), value)) = self.commits.pop_first()
        {
            self.bytes -= ROW_OVERHEAD + key.len() + value.len();
            if !mutant!("journal-floor-stays") {
                self.floor = self.floor.max(ts);
            }
        }
    }

    fn wake(&mut self, key: &[u8]) {
        self.waiters.retain(|waiter| !waiter.wake.is_closed() && !waiter.spans.contains(key));
    }

    fn add_commit(&mut self, ts: Timestamp, key: &[u8], value: &[u8]) {
        self.wake(key);
        let overhead = ROW_OVERHEAD + key.len();
        self.bytes += overhead + value.len();
        let (key, value) = copy_row(key, value);
        if let Some(old) = self.commits.insert((ts, key), value) {
            self.bytes -= overhead + old.len();
        }
    }

    /// Returns the records, and the timestamp up to which they are complete.
    fn commits_in(
        &self,
        spans: &SpanSet,
        from: Timestamp,
        to: Timestamp,
    ) -> (Vec<StoredRow>, Timestamp) {
        let (mut rows, mut previous, mut whole) = (Vec::new(), from, 0);
        let newer = self.commits.range((from.next(), Bytes::new())..);
        for (examined, ((ts, key), value)) in newer.take_while(|((ts, _), _)| *ts <= to).enumerate()
        {
            if *ts != previous {
                (previous, whole) = (*ts, rows.len());
                if examined >= VIEW_ROWS {
                    return (rows, ts.prev());
                }
            } else if examined >= VIEW_ROWS_MAX {
                rows.truncate(whole);
                return (rows, ts.prev());
            }
            if spans.contains(key) {
                rows.push((key.clone(), value.clone()));
            }
        }
        (rows, to)
    }
}
