//! The safe interface to `properties.cc`: gives each new table file a summary, and lists and reads single files.

#![allow(unsafe_code, reason = "calls C++, and is called by it")]

use std::ffi::{c_char, c_void};
use std::marker::PhantomData;
use std::ptr::NonNull;

use cribwork_types::{Cf, KeyRange};
use rocksdb::{AsColumnFamilyRef, AsRawPtr, ColumnFamily, DB, Options};

use crate::summary::codec::{self, DEADLINES_PROPERTY, FILE_PARTS_MAX, PROPERTY};
use crate::summary::large::{LARGE_PROPERTY, LargeValues, Sampler};
use crate::summary::part::{PartsBuilder, Size};
use crate::summary::search::Visit;

/// RocksDB counts its sequence number and entry type as part of each key.
const KEY_SUFFIX_BYTES: u64 = 8;

/// Borrowed bytes; `data` is null for none.
#[repr(C)]
#[derive(Clone, Copy)]
pub(super) struct Text {
    data: *const u8,
    length: usize,
}

impl Text {
    pub(super) fn of(bytes: &[u8]) -> Self {
        Self { data: bytes.as_ptr(), length: bytes.len() }
    }

    /// # Safety
    /// The bytes must stay valid and unchanged for `'a`.
    pub(super) unsafe fn bytes<'a>(self) -> &'a [u8] {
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
    oldest_blob: u64,
    level: u64,
    directory: Text,
    name: Text,
    first: Text,
    last: Text,
}

#[repr(C)]
struct ListedBlob {
    number: u64,
    bytes: u64,
    garbage_bytes: u64,
    name: Text,
}

#[repr(C)]
struct Described {
    path: Text,
    summary: Text,
    large: Text,
    deadlines: Text,
    key_bytes: u64,
    value_bytes: u64,
    entries: u64,
    /// Includes the range deletions.
    deletions: u64,
    range_deletions: u64,
}

/// The names of our table properties.
#[repr(C)]
#[derive(Clone, Copy)]
struct Names {
    summary: *const c_char,
    large: *const c_char,
    deadlines: *const c_char,
}

const NAMES: Names = Names {
    summary: PROPERTY.as_ptr(),
    large: LARGE_PROPERTY.as_ptr(),
    deadlines: DEADLINES_PROPERTY.as_ptr(),
};

type Handle = *mut c_void;

unsafe extern "C" {
    fn cribwork_tables_collect(options: Handle, family: u8, names: Names);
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
        names: Names,
        context: Handle,
        visit: unsafe extern "C" fn(Handle, &Described),
    );
    fn cribwork_blobs_list(
        db: Handle,
        family: Handle,
        context: Handle,
        visit: unsafe extern "C" fn(Handle, &ListedBlob),
    );
    fn cribwork_table_compact(db: Handle, family: Handle, key: Text, oldest_fraction: f64);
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
        // SAFETY: the options are borrowed exclusively, and the names are static.
        unsafe { cribwork_tables_collect(options.as_raw_ptr().cast(), cf as u8, NAMES) }
    }
}

/// The state of one collector. C++ owns it, and uses it on one thread at a time.
struct Collecting {
    cf: Cf,
    builder: PartsBuilder,
    sampler: Sampler,
    large: LargeValues,
    encoded: Vec<u8>,
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_summary_begin(family: u8) -> Box<Collecting> {
    let cf = Cf::from_number(family).expect("`collect` passed the number of a column family");
    let (sampler, large, encoded) = Default::default();
    let builder = PartsBuilder::new(cf, FILE_PARTS_MAX);
    Box::new(Collecting { cf, builder, sampler, large, encoded })
}

/// # Safety
/// `key` and `value` must be valid during the call.
#[unsafe(no_mangle)]
unsafe extern "C" fn cribwork_summary_add(collecting: &mut Collecting, key: Text, value: Text) {
    // SAFETY: the caller guarantees it.
    let (key, value) = unsafe { (key.bytes(), value.bytes()) };
    collecting.builder.add(key, value);
    collecting.large.add(collecting.sampler.count(collecting.cf, key, value));
}

/// Adds a row whose value is in a blob file. Returns the size of the value, or 0 if `pointer` does not show it.
///
/// # Safety
/// `key` and `pointer` must be valid during the call.
#[unsafe(no_mangle)]
unsafe extern "C" fn cribwork_summary_add_blob(
    collecting: &mut Collecting,
    key: Text,
    pointer: Text,
) -> u64 {
    // SAFETY: the caller guarantees it.
    let (key, pointer) = unsafe { (key.bytes(), pointer.bytes()) };
    let bytes = blob_bytes(pointer).unwrap_or(0);
    collecting.builder.add_separated(key, bytes);
    collecting.large.bytes += bytes;
    bytes
}

/// The size of an uncompressed blob. RocksDB's pointer to it is the type 1, three variable-length numbers for the file,
/// the offset and the size, and the compression type 0.
fn blob_bytes(pointer: &[u8]) -> Option<u64> {
    let mut numbers = pointer.strip_prefix(&[1])?.strip_suffix(&[0])?;
    std::iter::from_fn(|| codec::take_number(&mut numbers)).nth(2)
}

/// The result is valid until the next call with `collecting`.
#[unsafe(no_mangle)]
extern "C" fn cribwork_summary_encode(collecting: &mut Collecting) -> Text {
    collecting.encoded = codec::encode(&mut collecting.builder);
    Text::of(&collecting.encoded)
}

/// The result is valid until the next call with `collecting`.
#[unsafe(no_mangle)]
extern "C" fn cribwork_summary_encode_large(collecting: &mut Collecting) -> Text {
    collecting.encoded = collecting.large.encode();
    Text::of(&collecting.encoded)
}

/// Must follow [`cribwork_summary_encode`]. The result is valid until the next call with `collecting`.
#[unsafe(no_mangle)]
extern "C" fn cribwork_summary_encode_deadlines(collecting: &mut Collecting) -> Text {
    collecting.encoded = codec::encode_deadlines(collecting.builder.parts());
    Text::of(&collecting.encoded)
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_summary_end(collecting: Box<Collecting>) {
    drop(collecting);
}

/// A table file as the manifest lists it.
#[derive(Default)]
pub(super) struct File {
    /// Unique in the database, for all time.
    pub(super) number: u64,
    pub(super) file_bytes: u64,
    pub(super) path: Vec<u8>,
    /// Bounds on its keys, both inclusive.
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
    /// The number of the oldest blob file into which it points, or 0.
    pub(super) oldest_blob: u64,
    pub(super) level: u64,
}

impl File {
    pub(super) fn has_blobs(&self) -> bool {
        self.oldest_blob != 0
    }
}

/// A blob file as the manifest lists it.
#[derive(Default)]
pub(super) struct BlobFile {
    pub(super) number: u64,
    pub(super) name: String,
    pub(super) bytes: u64,
    /// The values to which no table file points any more.
    pub(super) garbage_bytes: u64,
}

/// The properties of a table file.
#[derive(Default)]
pub(super) struct Properties {
    pub(super) path: Vec<u8>,
    pub(super) summary: Option<Vec<u8>>,
    pub(super) large: Option<LargeValues>,
    pub(super) deadlines: Vec<u8>,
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
                    oldest_blob: listed.oldest_blob,
                    level: listed.level,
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
                    large: LargeValues::decode(file.large.bytes()),
                    deadlines: file.deadlines.bytes().to_vec(),
                    size: Size { bytes: key_bytes + file.value_bytes, rows },
                    point_deletions: file.deletions.saturating_sub(file.range_deletions),
                    range_deletions: file.range_deletions,
                });
            }
        }
        let ((db, family), mut all) = (self.handles(), Vec::<Properties>::new());
        let keys: Vec<Text> = keys.iter().map(|key| Text::of(key)).collect();
        let context = (&raw mut all).cast();
        // SAFETY: all pointers outlive the call, which keeps none.
        unsafe {
            cribwork_tables_describe(db, family, keys.as_ptr(), keys.len(), NAMES, context, visit)
        };
        all
    }

    /// False once a compaction has replaced `file`.
    pub(super) fn is_live(self, file: &File) -> bool {
        let at_first = KeyRange::new(file.first.clone(), [&file.first[..], &[0]].concat());
        self.list(&at_first).iter().any(|listed| listed.number == file.number)
    }

    /// The blob files, oldest first.
    pub(super) fn list_blobs(self) -> Vec<BlobFile> {
        unsafe extern "C" fn visit(files: Handle, listed: &ListedBlob) {
            let ListedBlob { number, bytes, garbage_bytes, name } = *listed;
            // SAFETY: `list_blobs` passed its vector, and the text is valid during this call.
            let (files, name) = unsafe { (&mut *files.cast::<Vec<BlobFile>>(), name.bytes()) };
            let name = String::from_utf8_lossy(name).trim_start_matches('/').to_owned();
            files.push(BlobFile { number, name, bytes, garbage_bytes });
        }
        let ((db, family), mut files) = (self.handles(), Vec::<BlobFile>::new());
        // SAFETY: all pointers outlive the call, which keeps none.
        unsafe { cribwork_blobs_list(db, family, (&raw mut files).cast(), visit) };
        files
    }

    /// Compacts `file` into the last level, and copies the values that it meets out of the oldest blob files. Returns
    /// false if the file is still there.
    pub(super) fn compact(self, file: &File, oldest_fraction: f64) -> bool {
        let ((db, family), key) = (self.handles(), Text::of(&file.first));
        // SAFETY: all pointers outlive the call, which keeps none.
        unsafe { cribwork_table_compact(db, family, key, oldest_fraction.min(1.0)) };
        !self.is_live(file)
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
    /// Visits the file's values from `start` on, whether or not they are deleted, except those in blob files.
    /// Returns false if a read fails.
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
