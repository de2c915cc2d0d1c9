//! Decides whether a column family separates its large values from their keys (docs/decisions/0107).
//!
//! A separated value is written once, to a blob file, and compactions rewrite only a pointer to it. A pointer shows the
//! value's stored size and nothing else. So blob files are not compressed, and must hold no value with an expiry.
//! RocksDB separates either all large values of a family or none. A family therefore stops once it gets unsuitable
//! ones, and does not start again before the next open.

use std::collections::BTreeSet;

use cribwork_types::{Cf, FeatureLevel, KeyRange, Mutation, WriteBatch, mutant};
use parking_lot::Mutex;

use super::database::Database;
use super::properties::File;
use super::summaries;
use crate::summary::large::{LARGE_BYTES_MIN, LargeValues, Sampler};
use crate::summary::part::Summary;

/// The column families that may have blob files.
pub(super) const FAMILIES: [Cf; 2] = [Cf::Default, Cf::Raw];
/// The count of written values is halved at this size, so that it follows a change of the load.
const RECENT_BYTES: u64 = 256 << 20;
/// How often one check lists the table files, while compactions keep replacing them.
const LISTINGS_MAX: usize = 4;
/// The table files whose summaries a check holds at once.
const CHECKED_FILES_MAX: usize = 64;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    /// The table files of earlier processes have not been checked yet.
    #[default]
    Waiting,
    Separating,
    Stopped,
}

#[derive(Default)]
struct Family {
    stage: Stage,
    sampler: Sampler,
    recent: LargeValues,
}

/// The large values of one incoming replica, for each of [`FAMILIES`].
#[derive(Default)]
pub(super) struct Received([LargeValues; FAMILIES.len()]);

/// The state of each of [`FAMILIES`].
#[derive(Default)]
pub(super) struct Separation([Mutex<Family>; FAMILIES.len()]);

impl Separation {
    /// Looks at the large values of `batch`. It must run before they reach a memtable or a table file.
    ///
    /// The values that were `received` for one replica must be suitable by themselves. They lie together in compressed
    /// files, so one compaction could expand them all.
    pub(super) fn observe(
        &self,
        database: &Database,
        batch: &WriteBatch,
        mut received: Option<&mut Received>,
    ) {
        for mutation in &batch.mutations {
            if let Mutation::Put { cf, key, value } = mutation
                && value.len() >= LARGE_BYTES_MIN
                && let Some(at) = FAMILIES.iter().position(|it| it == cf)
            {
                let received = received.as_mut().map(|it| &mut it.0[at]);
                self.0[at].lock().observe(database, *cf, key, value, received);
            }
        }
    }

    /// True if compactions of `cf` move large values to blob files.
    pub(super) fn is_separating(&self, cf: Cf) -> bool {
        let mut families = FAMILIES.into_iter().zip(&self.0);
        families.any(|(of, family)| of == cf && family.lock().stage == Stage::Separating)
    }

    /// True if a family may still start.
    pub(super) fn is_waiting(&self) -> bool {
        self.0.iter().any(|family| family.lock().stage == Stage::Waiting)
    }

    /// Starts each waiting family whose table files allow it. No incoming file of an earlier process may be left.
    pub(super) fn start(&self, database: &Database) {
        if database.dir.level() < FeatureLevel::SAFEGUARDS && !mutant!("blob-files-before-level") {
            return;
        }
        for (cf, family) in FAMILIES.into_iter().zip(&self.0) {
            if family.lock().stage != Stage::Waiting {
                continue;
            }
            // The check runs without the lock, so that writes go on. They may stop the family meanwhile.
            let checked = check_files(database, cf);
            let mut family = family.lock();
            if family.stage == Stage::Waiting {
                family.enter(database, cf, checked);
            }
        }
    }
}

impl Family {
    fn observe(
        &mut self,
        database: &Database,
        cf: Cf,
        key: &[u8],
        value: &[u8],
        received: Option<&mut LargeValues>,
    ) {
        if self.stage == Stage::Stopped {
            return;
        }
        if self.recent.bytes > RECENT_BYTES {
            self.recent.bytes /= 2;
            self.recent.saved_bytes /= 2;
        }
        let counted = self.sampler.count(cf, key, value);
        self.recent.add(counted);
        let of_replica = received.map(|received| {
            received.add(counted);
            *received
        });
        if is_unsuitable(self.recent) || of_replica.is_some_and(is_unsuitable) {
            self.enter(database, cf, Stage::Stopped);
        }
    }

    fn enter(&mut self, database: &Database, cf: Cf, stage: Stage) {
        let family = cf.name();
        let before = std::mem::replace(&mut self.stage, stage);
        if stage == Stage::Stopped {
            tracing::info!(family, "large values expire or compress, so they stay in table files");
        }
        if before == Stage::Separating || stage == Stage::Separating {
            database.set_flag(cf, "enable_blob_files", stage == Stage::Separating);
        }
    }
}

fn is_unsuitable(values: LargeValues) -> bool {
    (values.expiring > 0 && !mutant!("expiry-in-blob-file")) || values.are_compressible()
}

/// The stage that the table files of `cf` allow. A compaction would move their large values to blob files too.
fn check_files(database: &Database, cf: Cf) -> Stage {
    let mut checked = BTreeSet::new();
    let mut all = LargeValues::default();
    for _ in 0..LISTINGS_MAX {
        let mut files = summaries::list(database, cf, &KeyRange::all());
        files.retain(|file| !checked.contains(&file.number));
        let expected = checked.len() + files.len();
        for files in files.rchunks(CHECKED_FILES_MAX) {
            for (file, summary) in files.iter().zip(summaries::of_files(database, cf, files)) {
                if summary.is_known {
                    // A single file counts too, because its compaction must fit into the disk's reserve.
                    let large = large_values(file, &summary);
                    if is_unsuitable(large) {
                        return Stage::Stopped;
                    }
                    all.add(large);
                    checked.insert(file.number);
                } else if summaries::files_of(database, cf).is_live(file) {
                    // The store will rewrite it with a summary.
                    return Stage::Waiting;
                }
            }
        }
        if checked.len() == expected {
            return if is_unsuitable(all) { Stage::Stopped } else { Stage::Separating };
        }
    }
    Stage::Waiting
}

/// The large values of a file. If an older release has written it, and it has any, all its rows count.
fn large_values(file: &File, summary: &Summary) -> LargeValues {
    if summary.large.is_some() || summary.row_bytes_max < LARGE_BYTES_MIN as u64 {
        let mut large = summary.large.unwrap_or_default();
        // The samples of an older release were too short to find all repeats.
        if !file.has_blobs() {
            large.saved_bytes = large.saved_bytes.max(large.bytes.saturating_sub(file.file_bytes));
        }
        return large;
    }
    let bytes: u64 = summary.parts.iter().map(|part| part.size.bytes).sum();
    let expiring = summary.parts.iter().filter(|part| !part.times.is_none()).count() as u64;
    LargeValues { bytes, saved_bytes: bytes.saturating_sub(file.file_bytes), expiring }
}

#[cfg(test)]
mod tests;
