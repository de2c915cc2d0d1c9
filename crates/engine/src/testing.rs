//! An engine wrapper for tests: injects failures, blocks syncs, counts calls and fakes free space.
//!
//! It is here and not in the test kit, so that this crate's unit tests can use it and the test kit does not link
//! RocksDB.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use cribwork_types::{Cf, FeatureLevel, KeyRange, WriteBatch};
use parking_lot::{Condvar, Mutex};

use crate::incoming::{Incoming, IncomingStep, Intercepted};
use crate::summary::{Found, Search, SizeProfile};
use crate::{Cursor, DiskSpace, Engine, EngineError, EngineSnapshot, EngineStatistics};

/// An operation that a [`HookedEngine`] is about to run.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Operation<'a> {
    /// [`Engine::write`] of this batch.
    Write(&'a WriteBatch),
    /// [`Engine::sync`] or [`Engine::flush`].
    Sync,
    /// A point read of this key, from the engine or a snapshot.
    Get(Cf, &'a [u8]),
    /// Any move of a cursor over this column family.
    CursorMove(Cf),
    /// A change to the incoming files, or their ingestion.
    #[doc(hidden)]
    Incoming(IncomingStep),
}

type HookFn = dyn Fn(Operation<'_>) -> Result<(), EngineError> + Send + Sync;

/// The current hook, shared by the engine and its snapshots.
#[derive(Default)]
struct Hook(Mutex<Option<Arc<HookFn>>>);

impl Hook {
    fn call(&self, operation: Operation<'_>) -> Result<(), EngineError> {
        // Release the lock first: the hook may block.
        let hook = self.0.lock().clone();
        hook.map_or(Ok(()), |hook| hook(operation))
    }
}

#[derive(Default)]
struct SyncGate {
    closed: bool,
    waiting: usize,
}

/// Forwards every call to another engine, under the control of a test.
pub struct HookedEngine {
    inner: Arc<dyn Engine>,
    hook: Arc<Hook>,
    gate: Mutex<SyncGate>,
    gate_opened: Condvar,
    disk_space: Mutex<Option<DiskSpace>>,
    write_pressure: Mutex<Option<f64>>,
    writes: AtomicUsize,
    syncs: AtomicUsize,
}

impl HookedEngine {
    /// Wraps `inner`, initially without changing its behaviour.
    pub fn new(inner: Arc<dyn Engine>) -> Arc<Self> {
        Arc::new(Self {
            inner,
            hook: Arc::default(),
            gate: Mutex::default(),
            gate_opened: Condvar::new(),
            disk_space: Mutex::default(),
            write_pressure: Mutex::default(),
            writes: AtomicUsize::new(0),
            syncs: AtomicUsize::new(0),
        })
    }

    /// Calls `hook` before each [`Operation`], replacing any earlier hook. If it returns an error, the operation
    /// fails with that error and does not reach the inner engine.
    pub fn set_hook(
        &self,
        hook: impl Fn(Operation<'_>) -> Result<(), EngineError> + Send + Sync + 'static,
    ) {
        *self.hook.0.lock() = Some(Arc::new(hook));
    }

    /// Makes [`Engine::disk_space`] return `space`.
    pub fn set_disk_space(&self, space: DiskSpace) {
        *self.disk_space.lock() = Some(space);
    }

    /// Makes [`Engine::write_pressure`] return `pressure`.
    pub fn set_write_pressure(&self, pressure: f64) {
        *self.write_pressure.lock() = Some(pressure);
    }

    /// Makes syncs block their thread until [`Self::unblock_syncs`]. They call the hook after that.
    pub fn block_syncs(&self) {
        self.gate.lock().closed = true;
    }

    /// Releases the blocked syncs, and stops blocking new ones.
    pub fn unblock_syncs(&self) {
        self.gate.lock().closed = false;
        self.gate_opened.notify_all();
    }

    /// Number of syncs that are blocked now.
    pub fn blocked_syncs(&self) -> usize {
        self.gate.lock().waiting
    }

    /// Number of writes attempted, including failed ones.
    pub fn writes(&self) -> usize {
        self.writes.load(Ordering::SeqCst)
    }

    /// Number of syncs and flushes attempted, including failed and blocked ones.
    pub fn syncs(&self) -> usize {
        self.syncs.load(Ordering::SeqCst)
    }

    fn before_sync(&self) -> Result<(), EngineError> {
        self.syncs.fetch_add(1, Ordering::SeqCst);
        let mut gate = self.gate.lock();
        gate.waiting += 1;
        self.gate_opened.wait_while(&mut gate, |gate| gate.closed);
        gate.waiting -= 1;
        drop(gate);
        self.hook.call(Operation::Sync)
    }
}

impl Engine for HookedEngine {
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.writes.fetch_add(1, Ordering::SeqCst);
        self.hook.call(Operation::Write(batch))?;
        self.inner.write(batch)
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.before_sync()?;
        self.inner.sync()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.hook.call(Operation::Get(cf, key))?;
        self.inner.get(cf, key)
    }

    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        Arc::new(HookedSnapshot { inner: self.inner.snapshot(), hook: Arc::clone(&self.hook) })
    }

    fn approximate_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        self.inner.approximate_size_bytes(cf, range)
    }

    fn require_level(&self, level: FeatureLevel) -> Result<(), EngineError> {
        self.inner.require_level(level)
    }

    fn scratch(&self) -> std::io::Result<Box<dyn crate::Scratch>> {
        self.inner.scratch()
    }

    fn used_bytes(&self) -> u64 {
        self.inner.used_bytes()
    }

    fn fit_compactions(&self) -> u64 {
        self.inner.fit_compactions()
    }

    fn disk_space(&self) -> DiskSpace {
        self.disk_space.lock().unwrap_or_else(|| self.inner.disk_space())
    }

    fn compact(&self, cf: Cf, range: &KeyRange) -> Result<(), EngineError> {
        self.inner.compact(cf, range)
    }

    fn take_deleted_spans(&self, cf: Cf) -> Vec<KeyRange> {
        self.inner.take_deleted_spans(cf)
    }

    fn is_worth_compacting(&self, cf: Cf, range: &KeyRange) -> Result<bool, EngineError> {
        self.inner.is_worth_compacting(cf, range)
    }

    fn write_pressure(&self) -> f64 {
        self.write_pressure.lock().unwrap_or_else(|| self.inner.write_pressure())
    }

    fn probe(&self) -> bool {
        self.inner.probe()
    }

    fn statistics(&self) -> Option<EngineStatistics> {
        self.inner.statistics()
    }

    fn incoming(&self) -> Option<Arc<dyn Incoming>> {
        let (inner, hook) = (self.inner.incoming()?, Arc::clone(&self.hook));
        let before = move |step| hook.call(Operation::Incoming(step));
        Some(Arc::new(Intercepted { inner, before, on_error: |_: &EngineError| {} }))
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.before_sync()?;
        self.inner.flush()
    }
}

struct HookedSnapshot {
    inner: Arc<dyn EngineSnapshot>,
    hook: Arc<Hook>,
}

impl EngineSnapshot for HookedSnapshot {
    fn sizes(&self, cf: Cf, range: &KeyRange) -> Result<SizeProfile, EngineError> {
        self.inner.sizes(cf, range)
    }

    fn search(&self, cf: Cf, range: &KeyRange, search: Search) -> Result<Found, EngineError> {
        self.inner.search(cf, range, search)
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.hook.call(Operation::Get(cf, key))?;
        self.inner.get(cf, key)
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        Box::new(HookedCursor { inner: self.inner.cursor(cf, range), hook: &self.hook, cf })
    }

    fn versions_cursor(&self, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        let inner = self.inner.versions_cursor(range);
        Box::new(HookedCursor { inner, hook: &self.hook, cf: Cf::Write })
    }
}

struct HookedCursor<'a> {
    inner: Box<dyn Cursor + Send + 'a>,
    hook: &'a Hook,
    cf: Cf,
}

impl HookedCursor<'_> {
    fn before_move(&mut self) -> Result<&mut dyn Cursor, EngineError> {
        self.hook.call(Operation::CursorMove(self.cf))?;
        Ok(&mut *self.inner)
    }
}

impl Cursor for HookedCursor<'_> {
    fn seek_to_first(&mut self) -> Result<bool, EngineError> {
        self.before_move()?.seek_to_first()
    }

    fn seek_to_last(&mut self) -> Result<bool, EngineError> {
        self.before_move()?.seek_to_last()
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        self.before_move()?.seek(key)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        self.before_move()?.seek_for_prev(key)
    }

    fn next(&mut self) -> Result<bool, EngineError> {
        self.before_move()?.next()
    }

    fn prev(&mut self) -> Result<bool, EngineError> {
        self.before_move()?.prev()
    }

    fn key(&self) -> &[u8] {
        self.inner.key()
    }

    fn value(&self) -> &[u8] {
        self.inner.value()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryEngine;

    #[test]
    fn a_failed_write_is_counted_but_not_applied() {
        let engine = HookedEngine::new(MemoryEngine::new());
        engine.set_hook(|operation| match operation {
            Operation::Write(_) => Err(EngineError::Closed),
            _ => Ok(()),
        });
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, "k", "v");
        assert_eq!(engine.write(&batch), Err(EngineError::Closed));
        assert_eq!((engine.writes(), engine.get(Cf::Raw, b"k")), (1, Ok(None)));
    }

    #[test]
    fn disk_space_can_be_overridden() {
        let engine = HookedEngine::new(MemoryEngine::new());
        assert_eq!(engine.disk_space(), DiskSpace::default());
        let space = DiskSpace { capacity_bytes: 100, available_bytes: 1 };
        engine.set_disk_space(space);
        assert_eq!(engine.disk_space(), space);
    }
}
