//! Replaces the operating system's randomness with a seeded stream, for hash maps and libraries.
//!
//! `std` seeds every `HashMap` from the C library's `getrandom`. This crate defines that symbol, so the linker uses it
//! instead, in this crate's binary and tests only. Without it, the iteration order of hash maps in third-party code
//! would differ from run to run. madsim does the same.

#![allow(unsafe_code)]

use std::sync::atomic::{AtomicU64, Ordering};

use cribwork_types::SplitMix64;

static STATE: AtomicU64 = AtomicU64::new(0);

/// Seeds the system's randomness. Call it before any hash map is created on this thread.
pub fn seed(seed: u64) {
    STATE.store(seed, Ordering::Relaxed);
}

/// The next number.
fn draw() -> u64 {
    let before = STATE.fetch_add(SplitMix64::STEP, Ordering::Relaxed);
    SplitMix64::new(before).next_u64()
}

/// `getrandom(2)`, from the seed. Never fails.
///
/// # Safety
/// `buffer` points to `length` writable bytes, as for the C function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    let mut filled = 0;
    while filled < length {
        let bytes = draw().to_ne_bytes();
        let count = bytes.len().min(length - filled);
        // SAFETY: `filled + count <= length`, and the caller guarantees `length` writable bytes.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), buffer.add(filled), count) };
        filled += count;
    }
    length as isize
}
