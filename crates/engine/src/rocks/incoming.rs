//! The incoming files of a RocksDB store.
//!
//! They are named `incoming-SET-FAMILY-NUMBER`, which RocksDB ignores, and lie in its own directory. So they can be
//! linked into the database, count as used space, and move with a store that is set aside.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cribwork_types::{Cf, Mutation, WriteBatch};
use parking_lot::Mutex;
use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter};

use super::alignment::Alignment;
use super::database::Database;
use super::separation::Received;
use crate::EngineError;
use crate::data_dir::format::{exists, sync_dir};
use crate::incoming::{Incoming, RangeEnds, missing};

const PREFIX: &str = "incoming-";

fn write_error(error: rocksdb::Error) -> EngineError {
    EngineError::from_rocks("write table file", error)
}

/// A set that is being written.
#[derive(Default)]
struct OpenSet {
    /// The file that takes the next row of its column family.
    file: Option<(Cf, SstFileWriter<'static>)>,
    /// The files begun so far.
    counts: BTreeMap<Cf, u32>,
    received: Received,
}

impl OpenSet {
    /// Completes and syncs the current file.
    fn end_file(&mut self) -> Result<(), EngineError> {
        self.file.take().map_or(Ok(()), |(_, mut file)| file.finish().map_err(write_error))
    }
}

/// Invariant: the writers in `open` borrow from `families`, with a lifetime that the compiler does not check. Fields
/// drop in declaration order, `families` never changes, and no writer outlives a call outside of `open`.
pub(super) struct RocksIncoming {
    open: Mutex<BTreeMap<u64, OpenSet>>,
    /// The options of each column family, so that its files get the same filters and properties as any other.
    families: Vec<Options>,
    file_bytes: u64,
    alignment: Arc<Alignment>,
    database: Arc<Database>,
}

impl RocksIncoming {
    pub(super) fn new(
        database: Arc<Database>,
        families: Vec<Options>,
        file_bytes: u64,
        alignment: Arc<Alignment>,
    ) -> Self {
        Self { open: Mutex::default(), families, file_bytes, alignment, database }
    }

    fn path(&self, set: u64, cf: Cf, number: u32) -> PathBuf {
        self.database.directory().join(format!("{PREFIX}{set}-{}-{number}", cf.name()))
    }

    fn begin_file(&self, set: u64, cf: Cf, open: &mut OpenSet) -> Result<(), EngineError> {
        open.end_file()?;
        let options: *const Options = &self.families[cf as usize];
        // SAFETY: the options are on the heap, and outlive the writer (see the invariant above).
        #[expect(unsafe_code, reason = "the binding's writers can only borrow their options")]
        let file = SstFileWriter::create(unsafe { &*options });
        let count = open.counts.entry(cf).or_default();
        let path = self.path(set, cf, *count);
        // A file that was left under this name may be a link to a live table file, which must not be overwritten.
        remove_file(&path)?;
        file.open(path).map_err(write_error)?;
        *count += 1;
        open.file = Some((cf, file));
        Ok(())
    }

    /// All incoming files, each with its set.
    fn list(&self) -> Result<Vec<(u64, PathBuf)>, EngineError> {
        let (directory, mut files) = (self.database.directory(), Vec::new());
        let fail = |error| EngineError::from_io("list directory", &directory, &error);
        for entry in fs::read_dir(&directory).map_err(fail)? {
            let name = entry.map_err(fail)?.file_name();
            let set = name.to_str().and_then(|it| it.strip_prefix(PREFIX)?.split_once('-'));
            if let Some(Ok(set)) = set.map(|(set, _)| set.parse()) {
                files.push((set, directory.join(&name)));
            }
        }
        Ok(files)
    }

    /// Ingests `files`, which stay. RocksDB deletes the files that it moves, so it gets new links to them. On a file
    /// system without links it copies them.
    fn ingest_links(
        &self,
        cf: Cf,
        files: &[PathBuf],
        may_flush: bool,
    ) -> Result<(), rocksdb::Error> {
        let links: Vec<PathBuf> = files.iter().map(|file| file.with_extension("link")).collect();
        let link = |(file, link): (&PathBuf, &PathBuf)| {
            remove_file(link).is_ok() && fs::hard_link(file, link).is_ok()
        };
        let is_linked = files.iter().zip(&links).all(link);
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(is_linked);
        options.set_allow_blocking_flush(may_flush);
        let paths = if is_linked { links } else { files.to_vec() };
        self.database.db.ingest_external_file_cf_opts(self.database.family(cf), &options, paths)
    }
}

fn remove_file(path: &Path) -> Result<(), EngineError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(EngineError::from_io("remove file", path, &error))
        }
        _ => Ok(()),
    }
}

impl Incoming for RocksIncoming {
    fn append(&self, set: u64, rows: &WriteBatch) -> Result<(), EngineError> {
        // Other sets must not wait for this one's writes.
        let mut open = self.open.lock().remove(&set).unwrap_or_default();
        self.database.separation.observe(&self.database, rows, Some(&mut open.received));
        for row in &rows.mutations {
            let Mutation::Put { cf, key, value } = row else { continue };
            let has_room = |(of, file): &(Cf, SstFileWriter<'_>)| {
                of == cf && file.file_size() < self.file_bytes
            };
            if !open.file.as_ref().is_some_and(has_room) {
                self.begin_file(set, *cf, &mut open)?;
            }
            if let Some((_, file)) = &mut open.file {
                file.put(key, value).map_err(write_error)?;
            }
        }
        self.open.lock().insert(set, open);
        Ok(())
    }

    fn finish(&self, set: u64) -> Result<Vec<(Cf, u32)>, EngineError> {
        let mut open = self.open.lock().remove(&set).unwrap_or_default();
        open.end_file()?;
        let directory = self.database.directory();
        sync_dir(&directory).map_err(|error| EngineError::from_io("sync", &directory, &error))?;
        Ok(open.counts.into_iter().collect())
    }

    fn ingest(&self, set: u64, cf: Cf, files: Range<u32>) -> Result<(), EngineError> {
        let existing = |number| {
            let path = self.path(set, cf, number);
            if exists(&path)? { Ok(path) } else { Err(missing(set, cf, number)) }
        };
        let files = files.map(existing).collect::<Result<Vec<_>, EngineError>>()?;
        // RocksDB blocks all writes while it flushes for an ingestion, but not during a flush that it is asked for.
        let ingested = match self.ingest_links(cf, &files, false) {
            Err(error) if error.kind() == rocksdb::ErrorKind::InvalidArgument => {
                let flushed = self.database.db.flush_cf(self.database.family(cf));
                flushed.and_then(|()| self.ingest_links(cf, &files, true))
            }
            ingested => ingested,
        };
        ingested.map_err(|error| EngineError::from_rocks("ingest table files", error))
    }

    fn remove(&self, set: u64) -> Result<(), EngineError> {
        let open = self.open.lock().remove(&set);
        drop(open);
        let mut files = self.list()?.into_iter().filter(|(of, _)| *of == set);
        files.try_for_each(|(_, path)| remove_file(&path))
    }

    fn sets(&self) -> Result<Vec<u64>, EngineError> {
        let sets: BTreeSet<u64> = self.list()?.into_iter().map(|(set, _)| set).collect();
        Ok(sets.into_iter().collect())
    }

    fn align_files(&self, ends: RangeEnds) {
        *self.alignment.0.write() = Some(ends);
    }
}

#[cfg(test)]
mod tests;
