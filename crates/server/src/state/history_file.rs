//! The file in which a node keeps its time series and events across restarts.
//!
//! It is a sequence of `crc32c u32, length u32, HistoryRecord`. Nothing is synced: a reader stops at the first damaged
//! record, and the node then has less history.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cribwork_proto::cribwork::inspect::HistoryRecord;
use cribwork_types::codec::{Reader, put_bytes};
use prost::Message;

/// The file's name in the data directory.
const NAME: &str = "console.history";
/// After this much has been appended, the file is rewritten without what has expired.
const APPENDED_BYTES_MAX: usize = 1 << 20;
/// No more than this is read.
const FILE_BYTES_MAX: u64 = 64 << 20;

pub(crate) struct HistoryFile {
    path: PathBuf,
    /// The time of the last save. `None` if the next must rewrite the file, whose end may be damaged.
    saved_ms: Option<u64>,
    appended_bytes: usize,
}

fn encode(record: &HistoryRecord) -> Vec<u8> {
    let body = record.encode_to_vec();
    let mut out = crc32c::crc32c(&body).to_be_bytes().to_vec();
    put_bytes(&mut out, &body);
    out
}

fn decode(content: Bytes) -> impl Iterator<Item = HistoryRecord> {
    let mut reader = Reader::new("console history", content);
    std::iter::from_fn(move || {
        let (sum, body) = (reader.u32().ok()?, reader.bytes().ok()?);
        // A crash can leave zeros, which would pass as empty records.
        let is_intact = !body.is_empty() && crc32c::crc32c(&body) == sum;
        HistoryRecord::decode(is_intact.then_some(body)?).ok()
    })
}

impl HistoryFile {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { path: data_dir.join(NAME), saved_ms: None, appended_bytes: 0 }
    }

    /// The intact records, oldest first.
    pub(crate) fn read(&self) -> io::Result<Vec<HistoryRecord>> {
        let mut content = Vec::new();
        File::open(&self.path)?.take(FILE_BYTES_MAX).read_to_end(&mut content)?;
        Ok(decode(content.into()).collect())
    }

    /// Writes the record that `since` returns for the time of the last save, or for 0 if the file is rewritten.
    pub(crate) fn save(
        &mut self,
        now_ms: u64,
        since: impl FnOnce(u64) -> HistoryRecord,
    ) -> io::Result<()> {
        let may_append = |at: &u64| *at <= now_ms && self.appended_bytes < APPENDED_BYTES_MAX;
        let saved_ms = self.saved_ms.take().filter(may_append);
        let bytes = encode(&since(saved_ms.unwrap_or(0)));
        if saved_ms.is_some() {
            File::options().append(true).open(&self.path)?.write_all(&bytes)?;
            self.appended_bytes += bytes.len();
        } else {
            let new = self.path.with_extension("history.new");
            let mut options = File::options();
            // The events name users.
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
            options.write(true).create(true).truncate(true).open(&new)?.write_all(&bytes)?;
            fs::rename(new, &self.path)?;
            self.appended_bytes = 0;
        }
        self.saved_ms = Some(now_ms);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record that shows for which time it was built.
    fn record(since_ms: u64) -> HistoryRecord {
        HistoryRecord { cluster_id: 1, store: since_ms, ..HistoryRecord::default() }
    }

    #[test]
    fn saves_are_appended_until_the_limit_or_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = HistoryFile::new(dir.path());
        (1..=3).for_each(|now_ms| file.save(now_ms, record).unwrap());
        assert_eq!(file.read().unwrap(), [0, 1, 2].map(record));
        file.appended_bytes = APPENDED_BYTES_MAX;
        (4..=5).for_each(|now_ms| file.save(now_ms, record).unwrap());
        assert_eq!(file.read().unwrap(), [0, 4].map(record));
        fs::remove_file(&file.path).unwrap();
        assert!(file.save(6, record).is_err());
        file.save(7, record).unwrap();
        assert_eq!(file.read().unwrap(), [record(0)]);
    }

    #[test]
    fn damage_loses_only_what_follows_it() {
        let (first, second) = (encode(&record(1)), encode(&record(2)));
        for at in 0..second.len() {
            let mut flipped = second.clone();
            flipped[at] ^= 1;
            for rest in [second[..at].to_vec(), flipped, vec![0; at]] {
                let read: Vec<_> = decode([first.clone(), rest].concat().into()).collect();
                assert_eq!(read, [record(1)]);
            }
        }
    }
}

#[cfg(test)]
mod fuzz {
    use cribwork_fuzz::{Shape, target};

    use super::*;

    #[test]
    fn history_files() {
        target("history_files")
            .seed(encode(&HistoryRecord { store: 1, ..HistoryRecord::default() }))
            .run(|bytes| Shape::of(&decode(Bytes::copy_from_slice(bytes)).count()));
    }
}
