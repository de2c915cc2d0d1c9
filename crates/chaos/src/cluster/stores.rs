//! Offline checks of stopped nodes' stores: whether they are equal, and whether they are intact.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use serde::Serialize;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::verdict::Verdict;

/// The error code for detected corruption.
pub(crate) const CORRUPTION: &str = "CW-ENGINE-CORRUPTION";

/// The result of `cribwork store compare` on all stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Comparison {
    /// Its exit status: 0 all equal, 2 different, 1 not all compared.
    pub(crate) exit: Option<i32>,
    pub(crate) ranges: u64,
    pub(crate) equal: u64,
    pub(crate) different: u64,
    pub(crate) not_compared: u64,
    /// Log entries that were replayed in memory to bring replicas to the same index.
    pub(crate) replayed: u64,
    /// Keys and their versions in all ranges.
    pub(crate) rows: u64,
    /// The command's stderr, if it failed.
    #[serde(rename = "said")]
    pub(crate) message: String,
}

impl Comparison {
    fn new(exit: Option<i32>, report: &Value, message: &str) -> Self {
        let ranges = report["ranges"].as_array().map_or(&[][..], Vec::as_slice);
        let number = |field: &str| report[field].as_u64().unwrap_or_default();
        let replicas = ranges.iter().flat_map(|range| range["replicas"].as_array()).flatten();
        let replayed = replicas.filter_map(|replica| replica["replayed"].as_u64()).sum();
        let rows = ranges.iter().filter_map(|range| range["replicas"][0]["rows"].as_u64()).sum();
        Self {
            exit,
            ranges: ranges.len() as u64,
            equal: number("equal"),
            different: number("different"),
            not_compared: number("not_compared"),
            replayed,
            rows,
            message: if exit == Some(0) { String::new() } else { message.trim().to_owned() },
        }
    }

    pub(crate) fn verdict(&self) -> Verdict {
        match self.exit {
            Some(0) => Verdict::Holds,
            Some(2) => Verdict::Violated,
            _ => Verdict::Unchecked,
        }
    }

    /// A one-line summary.
    pub(crate) fn summary(&self) -> String {
        format!(
            "{} of {} ranges equal on all stopped stores, {} different, {} not compared; {} rows, {} log \
             entries replayed",
            self.equal, self.ranges, self.different, self.not_compared, self.rows, self.replayed
        )
    }
}

/// Compares the stores of all nodes, which must be stopped.
pub(crate) fn compare(cluster: &Cluster) -> anyhow::Result<Comparison> {
    let directories = cluster.nodes.iter().map(|node| node.setup.data.as_path());
    let (exit, report, message) = store_command(cluster.binary(), "compare", directories)?;
    Ok(Comparison::new(exit, &report, &message))
}

/// An SST file of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableFile {
    pub(crate) family: String,
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
}

/// Reads a whole store. Returns its SST files, or the error that `store show` reports.
pub(crate) fn show(binary: &Path, data: &Path) -> anyhow::Result<Result<Vec<TableFile>, String>> {
    let (exit, report, message) = store_command(binary, "show", [data].into_iter())?;
    if exit != Some(0) {
        return Ok(Err(message));
    }
    Ok(Ok(table_files(&report, data).context("unexpected output of `store show`")?))
}

fn table_files(report: &Value, data: &Path) -> Option<Vec<TableFile>> {
    let mut found = Vec::new();
    for family in report["families"].as_array()? {
        for file in family["files"].as_array()? {
            found.push(TableFile {
                family: family["name"].as_str()?.to_owned(),
                path: data.join("db").join(file["name"].as_str()?),
                bytes: file["bytes"].as_u64()?,
            });
        }
    }
    Some(found)
}

fn store_command<'a>(
    binary: &Path,
    what: &str,
    directories: impl Iterator<Item = &'a Path>,
) -> anyhow::Result<(Option<i32>, Value, String)> {
    let mut command = Command::new(binary);
    command.args(["store", what]).args(directories).args(["--output", "json"]);
    // Unlike a flag, an older build ignores this.
    command.env("CRIBWORK_ENCRYPTION_KEY_COMMAND", super::KEY_COMMAND);
    let output = command.stdin(Stdio::null()).output()?;
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
    Ok((output.status.code(), report, message))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reads_what_the_commands_print() {
        let replica = |rows: u64, replayed: u64| json!({"rows": rows, "replayed": replayed});
        let report = json!({
            "equal": 2, "different": 0, "not_compared": 0,
            "ranges": [
                {"replicas": [replica(5, 0), replica(5, 3)]},
                {"replicas": [replica(7, 1), replica(7, 0)]},
            ],
        });
        let compared = Comparison::new(Some(0), &report, "2 ranges are equal");
        let expected = Comparison {
            exit: Some(0),
            ranges: 2,
            equal: 2,
            replayed: 4,
            rows: 12,
            ..Comparison::default()
        };
        assert_eq!(compared, expected);
        assert_eq!(compared.verdict(), Verdict::Holds);
        assert_eq!(Comparison::new(Some(2), &report, "x").verdict(), Verdict::Violated);
        assert_eq!(Comparison::new(Some(1), &Value::Null, "x").verdict(), Verdict::Unchecked);
        assert_eq!(Comparison::new(None, &Value::Null, " x\n").message, "x");

        let report = json!({"families": [
            {"name": "raw", "files": [{"name": "000012.sst", "bytes": 9}]},
            {"name": "lock", "files": []},
        ]});
        let file = TableFile {
            family: "raw".to_owned(),
            path: PathBuf::from("d/db/000012.sst"),
            bytes: 9,
        };
        assert_eq!(table_files(&report, Path::new("d")), Some(vec![file]));
        assert_eq!(table_files(&json!({}), Path::new("d")), None);
    }
}
