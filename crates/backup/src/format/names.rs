//! The names of the files in a repository. Files with other names are never read or deleted.

use cribwork_types::feed::{BACKUP_CURSOR_PREFIX, RUN_CURSOR_PREFIX};
pub(crate) use cribwork_types::feed::{is_backup_run as is_run, is_chain_cursor, run_of_cursor};

/// The directory of manifests and their checksum files.
pub(crate) const CHAIN: &str = "chain";
/// The directory with one subdirectory of data files for each backup.
pub(crate) const DATA: &str = "data";

const NUMBER_DIGITS: usize = 10;
pub(crate) const NUMBER_MAX: u64 = 10_u64.pow(NUMBER_DIGITS as u32) - 1;
const PROBE: &str = "probe";
const START: &str = "start";
const CLAIM: &str = "claim";
const DATA_SUFFIX: &str = ".crib";
const ENTRY_SUFFIX: &str = ".done";
const INDEX_SUFFIX: &str = ".index";

pub(crate) fn manifest(number: u64) -> String {
    format!("{CHAIN}/{number:0NUMBER_DIGITS$}.json")
}

/// The file that is written after a manifest. It shows that the manifest existed, should that be lost.
pub(crate) fn checksum(number: u64) -> String {
    format!("{CHAIN}/{number:0NUMBER_DIGITS$}.sha256")
}

/// The content of a checksum file, in the format of `sha256sum`.
pub(crate) fn checksum_line(number: u64, manifest: &[u8]) -> String {
    format!("{}  {number:0NUMBER_DIGITS$}.json\n", super::sha256(manifest))
}

pub(crate) fn run(ts: u64, random: u32) -> String {
    format!("{ts}-{random:08x}")
}

/// The name of the cursor that `run` creates in the cluster.
pub(crate) fn cursor(run: &str) -> String {
    format!("{BACKUP_CURSOR_PREFIX}{run}")
}

pub(crate) fn run_directory(run: &str) -> String {
    format!("{DATA}/{run}")
}

pub(crate) fn data_file(run: &str, index: u64) -> String {
    format!("{DATA}/{run}/{index:06}{DATA_SUFFIX}")
}

/// An index file is named after its hash, so that no two processes of one run need the same name for different contents.
pub(crate) fn index_file(run: &str, sha256: &str) -> String {
    format!("{DATA}/{run}/{sha256}{INDEX_SUFFIX}")
}

/// The cursor that keeps the snapshot of `run`, so that the run can be resumed.
pub(crate) fn run_cursor(run: &str) -> String {
    format!("{RUN_CURSOR_PREFIX}{run}")
}

/// The first file of a run's journal.
pub(crate) fn start(run: &str) -> String {
    format!("{DATA}/{run}/{START}")
}

/// The journal's entry about a data file.
pub(crate) fn entry(data_file: &str) -> String {
    format!("{}{ENTRY_SUFFIX}", data_file.trim_end_matches(DATA_SUFFIX))
}

pub(crate) fn is_entry(name: &str) -> bool {
    name.ends_with(ENTRY_SUFFIX)
}

/// The file that decides between a process that resumes `run` and one that deletes it.
pub(crate) fn claim(run: &str) -> String {
    format!("{DATA}/{run}/{CLAIM}")
}

/// The file with which a run tests that the storage refuses to overwrite.
pub(crate) fn probe(run: &str) -> String {
    format!("{DATA}/{run}/{PROBE}")
}

/// The number of the backup that a manifest or a checksum file belongs to.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    let (digits, extension) = name.strip_prefix(CHAIN)?.strip_prefix('/')?.split_once('.')?;
    let is_ours = digits.len() == NUMBER_DIGITS && is_digits(digits);
    (is_ours && matches!(extension, "json" | "sha256")).then(|| digits.parse().ok())?
}

/// The run that wrote a file. A file system's temporary suffix, `#` and digits, is allowed.
pub(crate) fn run_of(name: &str) -> Option<&str> {
    let whole = name.split_once('#').filter(|(_, suffix)| is_digits(suffix));
    let (run, file) = split_data(whole.map_or(name, |(name, _)| name))?;
    let is_entry = file.strip_suffix(ENTRY_SUFFIX).is_some_and(is_digits);
    let is_listed = is_data_file(file) || is_index_file(file);
    ([PROBE, START, CLAIM].contains(&file) || is_entry || is_listed).then_some(run)
}

/// True if `name` is a data file of `run`. Such a name cannot lead out of the repository.
pub(crate) fn is_data_file_of(run: &str, name: &str) -> bool {
    split_data(name).is_some_and(|(found, file)| found == run && is_data_file(file))
}

/// As [`is_data_file_of`], for an index file.
pub(crate) fn is_index_file_of(run: &str, name: &str) -> bool {
    split_data(name).is_some_and(|(found, file)| found == run && is_index_file(file))
}

fn is_index_file(file: &str) -> bool {
    let is_hash = |it: &str| it.len() == 64 && it.bytes().all(|byte| byte.is_ascii_hexdigit());
    file.strip_suffix(INDEX_SUFFIX).is_some_and(is_hash)
}

fn split_data(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix(DATA)?.strip_prefix('/')?.split_once('/').filter(|(run, _)| is_run(run))
}

fn is_data_file(file: &str) -> bool {
    file.strip_suffix(DATA_SUFFIX).is_some_and(is_digits)
}

fn is_digits(text: &str) -> bool {
    (1..=20).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_names_are_recognised() {
        let run = run(7, 0xAB);
        assert_eq!([manifest(42), checksum(42)].map(|name| number_of(&name)), [Some(42); 2]);
        for name in ["chain/42.json", "chain/0000000042.json.bak", "chain/+000000042.json"] {
            assert_eq!(number_of(name), None, "{name}");
        }
        let file = data_file(&run, 3);
        for name in [entry(&file), start(&run), claim(&run), probe(&run), file.clone() + "#1", file]
        {
            assert_eq!(run_of(&name), Some("7-000000ab"), "{name}");
        }
        for name in ["data/photos/000001.crib", "data/7-000000ab/notes.txt", "data/db/000020.log"] {
            assert_eq!(run_of(name), None, "{name}");
        }
    }
}
