//! `store compare`: an offline consistency check of the replicas on several stores.

use std::path::PathBuf;

use comfy_table::Table;
use cribwork_encryption::MasterKey;
use cribwork_multiraft::{Comparison, Outcome, RangeComparison, StoreView, compare};
use cribwork_types::{CodedError, RangeId};
use serde::Serialize;

use super::open::{OpenedStore, check_same_cluster, name};
use crate::args::Format;
use crate::output::failure::{Failure, exit};
use crate::output::{print, stderr_line, table};

/// Maximum number of differences in the error message. stdout lists all of them.
const EVIDENCE_MAX: usize = 3;

/// The output of `store compare`.
#[derive(Debug, Serialize)]
struct Compared {
    verdict: &'static str,
    equal: usize,
    different: usize,
    not_compared: usize,
    stores: Vec<ComparedStore>,
    ranges: Vec<ComparedRange>,
}

#[derive(Debug, Serialize)]
struct ComparedStore {
    store: u64,
    dir: PathBuf,
}

#[derive(Debug, Serialize)]
struct ComparedRange {
    id: u64,
    /// The log index at which the replicas are compared.
    index: u64,
    result: &'static str,
    /// What differs, or why the range was not compared; null if the replicas are equal.
    why: Option<String>,
    replicas: Vec<ComparedReplica>,
}

#[derive(Debug, Serialize)]
struct ComparedReplica {
    store: u64,
    /// The applied index on disk; null if this store has not applied the split that creates the replica.
    applied_index: Option<u64>,
    /// Log entries that were applied in memory.
    replayed: u64,
    rows: u32,
    fingerprint: String,
}

impl From<&RangeComparison> for ComparedRange {
    fn from(range: &RangeComparison) -> Self {
        let (result, why) = match &range.outcome {
            Outcome::Equal => ("equal", None),
            Outcome::Different(why) => ("different", Some(why.clone())),
            Outcome::NotCompared(why) => ("not compared", Some(why.clone())),
        };
        let replicas = range.replicas.iter().map(|replica| ComparedReplica {
            store: replica.store.get(),
            applied_index: replica.applied_index,
            replayed: replica.replayed,
            rows: replica.fingerprint.rows(),
            fingerprint: format!("{:016x}", replica.fingerprint.hash),
        });
        let replicas = replicas.collect();
        Self { id: range.range.get(), index: range.index, result, why, replicas }
    }
}

impl Compared {
    fn new(comparison: &Comparison, stores: Vec<ComparedStore>) -> Self {
        let ranges: Vec<ComparedRange> =
            comparison.ranges.iter().map(ComparedRange::from).collect();
        let of = |result| ranges.iter().filter(|range| range.result == result).count();
        let (equal, different, not_compared) = (of("equal"), of("different"), of("not compared"));
        let verdict = match (equal, different, not_compared) {
            (_, 1.., _) => "different",
            (1.., 0, 0) => "equal",
            _ => "incomplete",
        };
        Self { verdict, equal, different, not_compared, stores, ranges }
    }

    /// Describes the first few ranges that have this result.
    fn evidence(&self, result: &str) -> String {
        let wrong = self.ranges.iter().filter(|range| range.result == result);
        let descriptions = wrong.take(EVIDENCE_MAX).map(|range| {
            let why = range.why.as_deref().unwrap_or_default();
            format!("{} at index {}: {why}", name(RangeId(range.id)), range.index)
        });
        descriptions.collect::<Vec<_>>().join("; ")
    }

    fn check(&self) -> Result<(), Failure> {
        let all = self.ranges.len();
        match self.verdict {
            "equal" => Ok(()),
            "different" => Err(Failure {
                exit: exit::VIOLATED,
                ..Failure::new(
                    "CW-CLI-VIOLATED",
                    format!(
                        "{} of {all} ranges differ: {}",
                        self.different,
                        self.evidence("different")
                    ),
                    "do not start these nodes; keep their directories and logs, and report this",
                )
            }),
            _ => Err(Failure::new(
                "CW-CLI-UNCHECKED",
                format!(
                    "{} of {all} ranges could not be compared; the others are equal: {}",
                    self.not_compared,
                    self.evidence("not compared")
                ),
                "pass the directories of all nodes; or start the nodes, wait until they have caught \
                 up, and stop them again",
            )),
        }
    }
}

pub(super) fn compare_all(
    format: Format,
    dirs: &[PathBuf],
    keys: &[MasterKey],
) -> Result<(), Failure> {
    let opened =
        dirs.iter().map(|dir| OpenedStore::new(dir, keys)).collect::<Result<Vec<_>, _>>()?;
    check_same_cluster(&opened)?;
    let views: Vec<_> = opened.iter().map(|it| it.store.view()).collect();
    let stores: Vec<_> = opened
        .iter()
        .zip(&views)
        .map(|(it, view)| StoreView { store: it.identity.store, snapshot: &**view })
        .collect();
    let comparison = compare(&stores).map_err(|error| {
        Failure::new(error.code(), error.to_string(), "run `cribwork store show` on each directory")
    })?;
    let stores = opened
        .iter()
        .map(|it| ComparedStore { store: it.identity.store.get(), dir: it.dir.clone() });
    let compared = Compared::new(&comparison, stores.collect());
    print(format, &compared, compared_table)?;
    compared.check()?;
    let replayed: u64 =
        compared.ranges.iter().flat_map(|it| &it.replicas).map(|it| it.replayed).sum();
    stderr_line(&format!(
        "{} ranges are equal on all stores ({replayed} log entries replayed in memory)",
        compared.equal
    ));
    Ok(())
}

fn compared_table(compared: &Compared) -> Table {
    let mut rows = table(["RANGE", "INDEX", "ON DISK", "ROWS", "FINGERPRINT", "RESULT", "REASON"]);
    for range in &compared.ranges {
        let replicas = range.replicas.iter().map(|replica| {
            let on_disk = replica.applied_index.map_or("-".to_owned(), |index| index.to_string());
            format!("{}:{on_disk}", replica.store)
        });
        let replicas: Vec<String> = replicas.collect();
        let first = range.replicas.first();
        let same = first.filter(|first| {
            range.replicas.iter().all(|replica| replica.fingerprint == first.fingerprint)
        });
        rows.add_row(vec![
            name(RangeId(range.id)).trim_start_matches("range ").to_owned(),
            range.index.to_string(),
            replicas.join(" "),
            same.map_or("-".to_owned(), |replica| replica.rows.to_string()),
            same.map_or("-".to_owned(), |replica| replica.fingerprint.clone()),
            range.result.to_owned(),
            range.why.clone().unwrap_or_default(),
        ]);
    }
    rows
}

#[cfg(test)]
mod tests {
    use cribwork_multiraft::Checksum;
    use cribwork_types::{RangeDescriptor, StoreId};

    use super::*;

    fn range(outcome: Outcome) -> RangeComparison {
        RangeComparison { range: RangeId(7), index: 12, replicas: Vec::new(), outcome }
    }

    fn compared(outcomes: &[Outcome]) -> Compared {
        let ranges = outcomes.iter().cloned().map(range).collect();
        Compared::new(&Comparison { ranges }, Vec::new())
    }

    #[test]
    fn success_requires_every_range_to_be_compared_and_equal() {
        let different = || Outcome::Different("key 0x61".to_owned());
        let skipped = || Outcome::NotCompared("store 2 is late".to_owned());
        assert_eq!(compared(&[Outcome::Equal]).check(), Ok(()));
        let failure = compared(&[Outcome::Equal, skipped(), different()]).check().unwrap_err();
        assert_eq!(failure.exit, exit::VIOLATED);
        assert!(failure.message.contains("range 7 at index 12: key 0x61"), "{failure:?}");
        for outcomes in [&[Outcome::Equal, skipped()][..], &[]] {
            assert_eq!(compared(outcomes).check().unwrap_err().exit, exit::FAILED);
        }
    }

    #[test]
    fn the_json_has_the_documented_shape() {
        let fingerprint = Checksum {
            descriptor: RangeDescriptor::default(),
            replica: cribwork_types::ReplicaId(9),
            applied_index: 12,
            applied_term: 2,
            hash: 3 << 32 | 0xab,
        };
        let replica = cribwork_multiraft::ReplicaComparison {
            store: StoreId(1),
            applied_index: None,
            replayed: 2,
            fingerprint,
        };
        let range = RangeComparison { replicas: vec![replica], ..range(Outcome::Equal) };
        assert_eq!(
            serde_json::to_string(&Compared::new(&Comparison { ranges: vec![range] }, Vec::new()))
                .unwrap(),
            r#"{"verdict":"equal","equal":1,"different":0,"not_compared":0,"stores":[],"ranges":[{"id":7,"index":12,"result":"equal","why":null,"replicas":[{"store":1,"applied_index":null,"replayed":2,"rows":3,"fingerprint":"00000003000000ab"}]}]}"#
        );
    }
}
