//! The safe interface to `file_system.cc`, through which RocksDB reads and writes an encrypted store.

#![allow(unsafe_code, reason = "calls C++, and is called by it")]

use std::ffi::{OsStr, c_void};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rocksdb::Env;

use super::properties::Text;
use crate::encryption::files::{Files, NewFile, OpenFile, holds_rows};
use crate::encryption::reader::{DAMAGED, content_bytes, is_log};

#[repr(u8)]
enum Fault {
    NotFound,
    Damaged,
    Other,
}

/// Points to an `IOStatus` that is valid during the call that gets it.
#[repr(transparent)]
struct Status(*mut c_void);

/// A path that is valid during the call that gets it.
#[repr(transparent)]
struct BorrowedPath(Text);

unsafe extern "C" {
    fn cribwork_env_encrypt(handle: *mut c_void, files: *const c_void);
    fn cribwork_status_set(status: Status, fault: Fault, message: Text);
}

/// An environment whose file system encrypts and decrypts `files`.
pub(super) fn environment(files: Arc<Files>) -> Env {
    // SAFETY: the handle is new, and the environment takes it over. The file system releases its reference to `files`.
    unsafe {
        let handle = librocksdb_sys::rocksdb_create_default_env();
        cribwork_env_encrypt(handle.cast(), Arc::into_raw(files).cast());
        Env::from_raw(handle)
    }
}

impl BorrowedPath {
    fn get(&self) -> &Path {
        // SAFETY: only C++ makes this type, and keeps the bytes for longer than the value lives.
        Path::new(OsStr::from_bytes(unsafe { self.0.bytes() }))
    }
}

impl Status {
    /// Passes the error of `result` to RocksDB.
    fn report<T>(self, path: &Path, result: io::Result<T>) -> Option<T> {
        let error = match result {
            Ok(value) => return Some(value),
            Err(error) => error,
        };
        let fault = match error.kind() {
            ErrorKind::NotFound => Fault::NotFound,
            DAMAGED => Fault::Damaged,
            _ => Fault::Other,
        };
        let message = format!("{}: {error}", path.display());
        // SAFETY: the status is valid, and copies the message.
        unsafe { cribwork_status_set(self, fault, Text::of(message.as_bytes())) };
        None
    }
}

/// # Safety
/// `files` must come from [`environment`], and must not be used again.
#[unsafe(no_mangle)]
unsafe extern "C" fn cribwork_files_release(files: *const Files) {
    // SAFETY: the caller guarantees it.
    drop(unsafe { Arc::from_raw(files) });
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_files_holds_rows(path: BorrowedPath) -> bool {
    holds_rows(path.get())
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_files_is_log(path: BorrowedPath) -> bool {
    is_log(path.get())
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_files_size(path: BorrowedPath, status: Status) -> u64 {
    status.report(path.get(), content_bytes(path.get())).unwrap_or(0)
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_files_delete(files: &Files, path: BorrowedPath, status: Status) {
    let _names = files.keep_names();
    status.report(path.get(), std::fs::remove_file(path.get()));
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_files_note_link(files: &Files) {
    files.links.fetch_add(1, Ordering::SeqCst);
}

/// Returns null after a failure.
///
/// # Safety
/// `files` must come from [`environment`].
#[unsafe(no_mangle)]
unsafe extern "C" fn cribwork_files_open(
    files: *const Files,
    path: BorrowedPath,
    status: Status,
) -> *const OpenFile {
    // SAFETY: the file system keeps its own reference.
    let files = std::mem::ManuallyDrop::new(unsafe { Arc::from_raw(files) });
    status.report(path.get(), files.open(path.get())).map_or(std::ptr::null(), Arc::into_raw)
}

/// # Safety
/// `buffer` must have room for `length` bytes, which nothing else uses during the call.
#[unsafe(no_mangle)]
unsafe extern "C" fn cribwork_file_read(
    file: &OpenFile,
    offset: u64,
    buffer: *mut u8,
    length: usize,
    status: Status,
) -> usize {
    if length == 0 {
        return 0;
    }
    // SAFETY: the caller guarantees it, and no byte is read before the kernel has written it.
    let buffer = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
    status.report(&file.path, file.content.load().read_at(offset, buffer)).unwrap_or(0)
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_file_size(file: &OpenFile) -> u64 {
    file.content.load().bytes
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_file_prefetch(file: &OpenFile, offset: u64, length: u64) {
    file.content.load().prefetch(offset, length);
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_file_expect_random_reads(file: &OpenFile) {
    file.expects_random_reads.store(true, Ordering::Relaxed);
    file.content.load().expect_random_reads();
}

/// # Safety
/// `file` must come from [`cribwork_files_open`], and must not be used again.
#[unsafe(no_mangle)]
unsafe extern "C" fn cribwork_file_close(file: *const OpenFile) {
    // SAFETY: the caller guarantees it.
    drop(unsafe { Arc::from_raw(file) });
}

/// Returns null if new files are plain.
#[unsafe(no_mangle)]
extern "C" fn cribwork_files_create(files: &Files) -> Option<Box<NewFile>> {
    files.new_file().map(Box::new)
}

/// The result is valid as long as `file`.
#[unsafe(no_mangle)]
extern "C" fn cribwork_new_file_header(file: &NewFile) -> Text {
    Text::of(&file.header)
}

/// # Safety
/// `plain` must be valid and not empty, and `output` must be a separate buffer of its length.
#[unsafe(no_mangle)]
unsafe extern "C" fn cribwork_new_file_encrypt(
    file: &NewFile,
    offset: u64,
    plain: Text,
    output: *mut u8,
) {
    // SAFETY: the caller guarantees it.
    let plain = unsafe { plain.bytes() };
    // SAFETY: the caller guarantees it.
    let output = unsafe { std::slice::from_raw_parts_mut(output, plain.len()) };
    file.cipher.apply_into(offset, plain, output);
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_new_file_close(file: Box<NewFile>) {
    drop(file);
}
