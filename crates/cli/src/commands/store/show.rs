//! `store show`: reads a whole store, and lists its column families, files and ranges.

use std::collections::BTreeMap;
use std::path::Path;

use comfy_table::Table;
use cribwork_encryption::MasterKey;
use cribwork_engine::{EngineError, EngineSnapshot, TableFile};
use cribwork_multiraft::{Checksum, checksums};
use cribwork_types::{Cf, KeyRange, RangeId};
use serde::Serialize;

use super::open::{OpenedStore, dir_failure, name};
use crate::args::Format;
use crate::output::failure::Failure;
use crate::output::{hex, print, stderr_line, table};

/// The output of `store show`.
#[derive(Debug, Serialize)]
struct Shown {
    store: u64,
    cluster_id: u64,
    boot_count: u64,
    log_bytes: u64,
    families: Vec<Family>,
    ranges: Vec<ShownRange>,
}

#[derive(Debug, Serialize)]
struct Family {
    name: &'static str,
    rows: u64,
    bytes: u64,
    files: Vec<File>,
}

#[derive(Debug, Serialize)]
struct File {
    name: String,
    bytes: u64,
}

#[derive(Debug, Serialize)]
struct ShownRange {
    id: u64,
    replica: u64,
    start_hex: String,
    end_hex: String,
    conf_ver: u64,
    version: u64,
    applied_index: u64,
    applied_term: u64,
    rows: u32,
    fingerprint: String,
}

impl From<Checksum> for ShownRange {
    fn from(checksum: Checksum) -> Self {
        Self {
            id: checksum.range().get(),
            replica: checksum.replica.get(),
            start_hex: hex(&checksum.descriptor.span.start),
            end_hex: hex(&checksum.descriptor.span.end),
            conf_ver: checksum.descriptor.epoch.conf_ver,
            version: checksum.descriptor.epoch.version,
            applied_index: checksum.applied_index,
            applied_term: checksum.applied_term,
            rows: checksum.rows(),
            fingerprint: format!("{:016x}", checksum.hash),
        }
    }
}

pub(super) fn show(format: Format, dir: &Path, keys: &[MasterKey]) -> Result<(), Failure> {
    let OpenedStore { identity, store, .. } = OpenedStore::new(dir, keys)?;
    let view = store.view();
    let mut files: BTreeMap<Cf, Vec<TableFile>> = BTreeMap::new();
    for file in store.table_files().map_err(|error| dir_failure(dir, &error))? {
        files.entry(file.cf).or_default().push(file);
    }
    let mut families = Vec::new();
    for cf in Cf::ALL {
        let files = files.remove(&cf).unwrap_or_default().into_iter();
        let (rows, bytes) = count(&*view, cf).map_err(|error| dir_failure(dir, &error))?;
        families.push(Family {
            name: cf.name(),
            rows,
            bytes,
            files: files.map(|file| File { name: file.name, bytes: file.bytes }).collect(),
        });
    }
    let checksums = checksums(&*view).map_err(|error| dir_failure(dir, &error))?;
    let shown = Shown {
        store: identity.store.get(),
        cluster_id: identity.cluster.get(),
        boot_count: identity.boot_count,
        log_bytes: store.log_bytes(),
        families,
        ranges: checksums.into_iter().map(ShownRange::from).collect(),
    };
    let (store, cluster) = (identity.store, identity.cluster);
    stderr_line(&format!("store {store} of cluster {cluster}: all rows read, all checksums valid"));
    print(format, &shown, shown_table)
}

/// Reads a whole column family. Returns the number of rows and the total bytes of keys and values.
fn count(view: &dyn EngineSnapshot, cf: Cf) -> Result<(u64, u64), EngineError> {
    let mut cursor = view.cursor(cf, &KeyRange::all());
    let (mut rows, mut bytes) = (0, 0);
    let mut found = cursor.seek_to_first()?;
    while found {
        rows += 1;
        bytes += (cursor.key().len() + cursor.value().len()) as u64;
        found = cursor.next()?;
    }
    Ok((rows, bytes))
}

fn shown_table(shown: &Shown) -> Table {
    let mut rows = table(["NAME", "APPLIED", "TERM", "ROWS", "BYTES", "FILES", "FINGERPRINT"]);
    for family in &shown.families {
        rows.add_row(vec![
            family.name.to_owned(),
            String::new(),
            String::new(),
            family.rows.to_string(),
            family.bytes.to_string(),
            family.files.len().to_string(),
        ]);
    }
    for range in &shown.ranges {
        rows.add_row(vec![
            name(RangeId(range.id)),
            range.applied_index.to_string(),
            range.applied_term.to_string(),
            range.rows.to_string(),
            String::new(),
            String::new(),
            range.fingerprint.clone(),
        ]);
    }
    rows
}
