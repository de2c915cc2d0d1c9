//! Checks that the blob files of an open database are there. RocksDB checks only its table files.

use std::io::ErrorKind;

use super::database::Database;
use super::{separation, summaries};
use crate::EngineError;
use crate::encryption::reader::content_bytes;

/// Fails if a blob file is missing, or has another size than the manifest says.
pub(super) fn check_blob_files(database: &Database) -> Result<(), EngineError> {
    for files in separation::FAMILIES.map(|cf| summaries::files_of(database, cf)) {
        for file in files.list_blobs() {
            let path = database.directory().join(&file.name);
            let found = match database.files {
                Some(_) => content_bytes(&path),
                None => std::fs::metadata(&path).map(|found| found.len()),
            };
            let problem = match found {
                Ok(found) if found == file.bytes => continue,
                Ok(found) => format!("has {found} bytes instead of {}", file.bytes),
                Err(error) if error.kind() == ErrorKind::NotFound => "is missing".to_owned(),
                Err(error) => return Err(EngineError::from_io("check blob file", &path, &error)),
            };
            // A compaction may have made the file obsolete since it was listed.
            if files.list_blobs().iter().any(|listed| listed.number == file.number) {
                let detail = format!("{} {problem}", path.display());
                return Err(EngineError::Corruption { what: "open database", detail });
            }
        }
    }
    Ok(())
}
