//! The safe interface to `properties.cc`: gives each new table file a summary, and lists and reads single files.

#![allow(unsafe_code, reason = "calls C++, and is called by it")]

use std::ffi::{c_char, c_void};
use std::marker::PhantomData;
use std::ptr::NonNull;

use cribwork_types::{Cf, KeyRange};
use rocksdb::{AsColumnFamilyRef, AsRawPtr, ColumnFamily, DB, Options};

use crate::summary::codec::{self, FILE_PARTS_MAX, PROPERTY};
use crate::summary::part::{PartsBuilder, Size};
use crate::summary::search::Visit;

/// RocksDB counts its sequence number and entry type as part of each key.
const KEY_SUFFIX_BYTES: u64 = 8;

/// Borrowed bytes; `data` is null for none.
#[repr(C)]
#[derive(Clone, Copy)]
struct Text {
    data: *const u8,
    length: usize,
}

impl Text {
    fn of(bytes: &[u8]) -> Self {
        Self { data: bytes.as_ptr(), length: bytes.len() }
    }

    /// # Safety
    /// The bytes must stay valid and unchanged for `'a`.
    unsafe fn bytes<'a>(self) -> &'a [u8] {
        // SAFETY: the caller guarantees it, and an empty slice needs no pointer.
        if self.length == 0 {
            &[]
        } else {
            unsafe { std::slice::from_raw_parts(self.data, self.length) }
        }
    }
}

#[repr(C)]
struct Listed {
    number: u64,
    file_bytes: u64,
    directory: Text,
    name: Text,
    first: Text,
    last: Text,
}

#[repr(C)]
struct Described {
    path: Text,
    summary: Text,
    key_bytes: u64,
    value_bytes: u64,
    entries: u64,
    /// Includes the range deletions.
    deletions: u64,
    range_deletions: u64,
}

type Handle = *mut c_void;

unsafe extern "C" {
    fn cribwork_tables_collect(options: Handle, family: u8, property: *const c_char);
    fn cribwork_tables_list(
        db: Handle,
        family: Handle,
        start: Text,
        end: Text,
        context: Handle,
        visit: unsafe extern "C" fn(Handle, &Listed),
    );
    fn cribwork_tables_describe(
        db: Handle,
        family: Handle,
        keys: *const Text,
        count: usize,
        property: *const c_char,
        context: Handle,
        visit: unsafe extern "C" fn(Handle, &Described),
    );
    fn cribwork_table_open(db: Handle, family: Handle, path: Text) -> Handle;
    fn cribwork_table_read(
        table: Handle,
        start: Text,
        context: Handle,
        visit: unsafe extern "C" fn(Handle, Text, Text) -> bool,
    ) -> bool;
    fn cribwork_table_close(table: Handle);
}

/// Gives a summary to every file that is written with `options`, if `cf` holds users' data.
pub(super) fn collect(cf: Cf, options: &mut Options) {
    if !matches!(cf, Cf::Raft | Cf::State) {
        // SAFETY: the options are borrowed exclusively, and the name is static.
        unsafe { cribwork_tables_collect(options.as_raw_ptr().cast(), cf as u8, PROPERTY.as_ptr()) }
    }
}

/// The state of one collector. C++ owns it, and uses it on one thread at a time.
struct Collecting {
    builder: PartsBuilder,
    encoded: Vec<u8>,
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_summary_begin(family: u8) -> Box<Collecting> {
    let cf = Cf::from_number(family).expect("`collect` passed the number of a column family");
    Box::new(Collecting { builder: PartsBuilder::new(cf, FILE_PARTS_MAX), encoded: Vec::new() })
}

/// # Safety
/// `key` and `value` must be valid during the call.
#[unsafe(no_mangle)]
unsafe extern "C" fn cribwork_summary_add(collecting: &mut Collecting, key: Text, value: Text) {
    // SAFETY: the caller guarantees it.
    unsafe { collecting.builder.add(key.bytes(), value.bytes()) }
}

/// The result is valid until the next call with `collecting`.
#[unsafe(no_mangle)]
extern "C" fn cribwork_summary_encode(collecting: &mut Collecting) -> Text {
    collecting.encoded = codec::encode(&mut collecting.builder);
    Text::of(&collecting.encoded)
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_summary_end(collecting: Box<Collecting>) {
    drop(collecting);
}

/// A table file as the manifest lists it.
pub(super) struct File {
    /// Unique in the database, for all time.
    pub(super) number: u64,
    pub(super) file_bytes: u64,
    pub(super) path: Vec<u8>,
    /// Bounds on its keys, both inclusive.
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
}

/// The properties of a table file.
#[derive(Default)]
pub(super) struct Properties {
    pub(super) path: Vec<u8>,
    pub(super) summary: Option<Vec<u8>>,
    /// From RocksDB's own counts, which every file has.
    pub(super) size: Size,
    pub(super) point_deletions: u64,
    pub(super) range_deletions: u64,
}

/// The table files of one column family.
#[derive(Clone, Copy)]
pub(super) struct Files<'a> {
    pub(super) db: &'a DB,
    pub(super) family: &'a ColumnFamily,
}

impl<'a> Files<'a> {
    fn handles(self) -> (Handle, Handle) {
        // SAFETY: the pointer is used only while `self` borrows the database.
        (unsafe { self.db.as_raw_ptr() }.cast(), self.family.inner().cast())
    }

    /// The files that overlap `range` at one instant, upper levels first. Reads none of them.
    pub(super) fn list(self, range: &KeyRange) -> Vec<File> {
        unsafe extern "C" fn visit(files: Handle, listed: &Listed) {
            // SAFETY: `list` passed its vector, and the texts are valid during this call.
            unsafe {
                (*files.cast::<Vec<File>>()).push(File {
                    number: listed.number,
                    file_bytes: listed.file_bytes,
                    path: [listed.directory.bytes(), listed.name.bytes()].join(&b'/'),
                    first: listed.first.bytes().to_vec(),
                    last: listed.last.bytes().to_vec(),
                });
            }
        }
        let ((db, family), mut files) = (self.handles(), Vec::<File>::new());
        let (start, end) = (Text::of(&range.start), Text::of(&range.end));
        // SAFETY: all pointers outlive the call, which keeps none.
        unsafe { cribwork_tables_list(db, family, start, end, (&raw mut files).cast(), visit) };
        files
    }

    /// The properties of the files whose bounds now include one of `keys`. Reads them from those that are not open,
    /// without keeping them open. Some files are missing after an error.
    pub(super) fn describe(self, keys: &[&[u8]]) -> Vec<Properties> {
        unsafe extern "C" fn visit(all: Handle, file: &Described) {
            let key_bytes = file.key_bytes.saturating_sub(KEY_SUFFIX_BYTES * file.entries);
            let rows = file.entries.saturating_sub(file.deletions);
            // SAFETY: `describe` passed its vector, and the texts are valid during this call.
            unsafe {
                (*all.cast::<Vec<Properties>>()).push(Properties {
                    path: file.path.bytes().to_vec(),
                    summary: (!file.summary.data.is_null()).then(|| file.summary.bytes().to_vec()),
                    size: Size { bytes: key_bytes + file.value_bytes, rows },
                    point_deletions: file.deletions.saturating_sub(file.range_deletions),
                    range_deletions: file.range_deletions,
                });
            }
        }
        let ((db, family), mut all) = (self.handles(), Vec::<Properties>::new());
        let keys: Vec<Text> = keys.iter().map(|key| Text::of(key)).collect();
        let (name, context) = (PROPERTY.as_ptr(), (&raw mut all).cast());
        // SAFETY: all pointers outlive the call, which keeps none.
        unsafe {
            cribwork_tables_describe(db, family, keys.as_ptr(), keys.len(), name, context, visit)
        };
        all
    }

    /// Opens `file` by itself. `None` if that fails, as it does after a compaction has deleted the file.
    pub(super) fn open(self, file: &File) -> Option<FileReader<'a>> {
        let (db, family) = self.handles();
        // SAFETY: all pointers outlive the call, and the reader does not outlive the database.
        let table = unsafe { cribwork_table_open(db, family, Text::of(&file.path)) };
        NonNull::new(table).map(|table| FileReader { table, database: PhantomData })
    }
}

/// One open table file.
pub(super) struct FileReader<'a> {
    table: NonNull<c_void>,
    database: PhantomData<&'a DB>,
}

impl FileReader<'_> {
    /// Visits the file's values from `start` on, whether or not they are deleted. Returns false if a read fails.
    pub(super) fn read(&self, start: &[u8], mut visit: Visit<'_>) -> bool {
        unsafe extern "C" fn forward(visit: Handle, key: Text, value: Text) -> bool {
            // SAFETY: `read` passed its visitor, and the texts are valid during this call.
            unsafe { (*visit.cast::<Visit<'_>>())(key.bytes(), value.bytes()) }
        }
        let context = (&raw mut visit).cast();
        // SAFETY: the table is open, and the other pointers outlive the call, which keeps none.
        unsafe { cribwork_table_read(self.table.as_ptr(), Text::of(start), context, forward) }
    }
}

impl Drop for FileReader<'_> {
    fn drop(&mut self) {
        // SAFETY: the table is open, and is not used again.
        unsafe { cribwork_table_close(self.table.as_ptr()) }
    }
}
