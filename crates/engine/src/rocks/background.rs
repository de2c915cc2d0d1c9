//! The safe interface to `background.cc`, which controls flushes and compactions.

#![allow(unsafe_code, reason = "calls C++")]

use std::ffi::c_void;

use rocksdb::{AsRawPtr, DB};

unsafe extern "C" {
    fn cribwork_background_cancel(db: *mut c_void);
    fn cribwork_background_set_rate(db: *mut c_void, bytes_per_second: i64);
    fn cribwork_background_renew_manifests(db: *mut c_void, renews: bool);
}

/// Ends the compactions that the store has asked for, and makes later ones do nothing. Waits until they have ended.
pub(super) fn cancel_manual_compactions(db: &DB) {
    // SAFETY: the database is open during the call, which keeps no pointer.
    unsafe { cribwork_background_cancel(db.as_raw_ptr().cast()) }
}

/// Sets the current rate of the limiter, which goes on tuning it from there.
pub(super) fn set_rate(db: &DB, bytes_per_second: u64) {
    let rate = i64::try_from(bytes_per_second).unwrap_or(i64::MAX).max(1);
    // SAFETY: the database is open during the call, which keeps no pointer.
    unsafe { cribwork_background_set_rate(db.as_raw_ptr().cast(), rate) }
}

/// While `renews` is set, each flush and compaction starts a new manifest.
pub(super) fn renew_manifests(db: &DB, renews: bool) {
    // SAFETY: the database is open during the call, which keeps no pointer.
    unsafe { cribwork_background_renew_manifests(db.as_raw_ptr().cast(), renews) }
}
