//! Reads that must not wait for the disk.
//!
//! The mode belongs to the calling thread, so it reaches the engine through any code and any wrapper.

use std::cell::Cell;

use cribwork_types::mutant;

use crate::EngineError;

/// The operation that a cache miss reports as failed.
const CACHE_MISS: &str = "read from the block cache";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Blocking,
    CacheOnly,
    /// Cache-only, and a read has missed.
    Missed,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Blocking) };
}

/// Restores the thread's mode, also after a panic.
struct Restore(Mode);

impl Drop for Restore {
    fn drop(&mut self) {
        MODE.set(self.0);
    }
}

/// Runs `read`, during which snapshots serve only what is in memtables or the block cache. Any other read returns an
/// error, and the result is then `None`, however `read` handled that error.
///
/// `read` must create the cursors that it uses, and must not keep them.
pub fn cache_only<T>(read: impl FnOnce() -> T) -> Option<T> {
    let _restore = Restore(MODE.replace(Mode::CacheOnly));
    let result = read();
    (!has_missed_cache() || mutant!("miss-as-absence")).then_some(result)
}

/// For a snapshot that is about to read from its disk.
///
/// # Errors
/// Within [`cache_only`]. The snapshot must return the error instead of reading.
pub fn check_disk_read() -> Result<(), EngineError> {
    if is_active() { Err(miss()) } else { Ok(()) }
}

/// True within [`cache_only`] once a read has missed. Errors are then expected, and the result will be discarded.
pub fn has_missed_cache() -> bool {
    MODE.get() == Mode::Missed
}

/// True within [`cache_only`].
pub(crate) fn is_active() -> bool {
    MODE.get() != Mode::Blocking
}

/// Records a cache miss, and returns the error that ends the read.
pub(crate) fn miss() -> EngineError {
    if is_active() {
        MODE.set(Mode::Missed);
    }
    EngineError::Io { what: CACHE_MISS, detail: "the data is only on disk".to_owned() }
}

/// True if `error` is a cache miss, which is not a failure of the store.
pub(crate) fn is_miss(error: &EngineError) -> bool {
    matches!(error, EngineError::Io { what: CACHE_MISS, .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_discards_the_result_even_if_the_error_is_ignored() {
        assert_eq!(cache_only(|| 7), Some(7));
        assert_eq!(
            cache_only(|| check_disk_read().is_err()),
            None,
            "a read that missed the cache gave a result"
        );
        assert_eq!(check_disk_read(), Ok(()));
        assert_eq!(cache_only(|| 8), Some(8));
    }

    #[test]
    fn a_panic_ends_the_mode() {
        assert!(std::panic::catch_unwind(|| cache_only(|| panic!("on purpose"))).is_err());
        assert_eq!(check_disk_read(), Ok(()));
    }
}
