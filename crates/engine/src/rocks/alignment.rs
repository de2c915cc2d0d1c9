//! The safe interface to `alignment.cc`, which ends the files of the last level where the store's ranges end.
//!
//! RocksDB ingests a file into the lowest level where it fits between the others. If one file held the ranges on both
//! sides of a new one, the new range would start in an upper level, and compactions would write it again.

#![allow(unsafe_code, reason = "calls C++, and is called by it")]

use std::ffi::c_void;
use std::sync::Arc;

use parking_lot::RwLock;
use rocksdb::{AsRawPtr, Options};

use crate::incoming::RangeEnds;

/// Where compactions look up the ends of ranges. Empty until the store has loaded its replicas.
#[derive(Default)]
pub(super) struct Alignment(pub(super) RwLock<Option<RangeEnds>>);

unsafe extern "C" {
    fn cribwork_alignment_install(options: *mut c_void, ends: *const c_void);
}

impl Alignment {
    /// Aligns the files of the column family that will be opened with `options`.
    pub(super) fn install(self: &Arc<Self>, options: &mut Options) {
        let ends = Arc::into_raw(self.clone());
        // SAFETY: the options are borrowed exclusively, and C++ releases the reference once.
        unsafe { cribwork_alignment_install(options.as_raw_ptr().cast(), ends.cast()) }
    }
}

/// # Safety
/// `ends` must come from [`Alignment::install`], `key` must point to `length` bytes, and `found` must accept `result`.
#[unsafe(no_mangle)]
unsafe extern "C" fn cribwork_alignment_end(
    ends: *const c_void,
    key: *const u8,
    length: usize,
    result: *mut c_void,
    found: unsafe extern "C" fn(*mut c_void, *const u8, usize),
) {
    // SAFETY: the caller guarantees both. RocksDB's empty slices have a pointer too.
    let (ends, key) =
        unsafe { (&*ends.cast::<Alignment>(), std::slice::from_raw_parts(key, length)) };
    if let Some(end) = ends.0.read().as_ref().and_then(|ends| ends(key)) {
        // SAFETY: `found` copies the bytes.
        unsafe { found(result, end.as_ptr(), end.len()) }
    }
}

/// # Safety
/// `ends` must come from [`Alignment::install`], and must not be used again.
#[unsafe(no_mangle)]
unsafe extern "C" fn cribwork_alignment_release(ends: *const c_void) {
    // SAFETY: the caller guarantees it.
    drop(unsafe { Arc::from_raw(ends.cast::<Alignment>()) });
}
