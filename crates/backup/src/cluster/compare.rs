//! Compares a span of a cluster with what a backup holds for it.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_types::{KeyRange, Timestamp};

use super::{Cluster, Scan};
use crate::error::BackupError;
use crate::format::rows::Totals;
use crate::format::{Digest, KeyKind, Row};

/// How far a key's expiry may be off. The clocks of nodes differ, and a TTL counts from when its write arrives.
const EXPIRY_SLACK_S: u64 = 60;

/// What a span should hold.
#[derive(Debug, Default)]
pub(crate) struct Expected {
    /// The digest of the rows that never expire.
    pub(crate) digest: Digest,
    /// The other rows. They are compared one by one, because any of them may be gone.
    expiring: BTreeMap<Bytes, Row>,
}

impl Expected {
    pub(crate) fn of_digest(digest: Digest) -> Self {
        Self { digest, expiring: BTreeMap::new() }
    }

    pub(crate) fn of_rows(rows: &[Row]) -> Self {
        let expiring = rows.iter().filter(|row| row.expires_s.is_some());
        let expiring = expiring.map(|row| (row.key.clone(), row.clone())).collect();
        Self { digest: Totals::of(rows).digest, expiring }
    }
}

/// The state of a comparison.
struct Comparison {
    expected: Expected,
    found: Digest,
}

impl Comparison {
    fn add(&mut self, row: &Row) -> Result<(), String> {
        let Some(expires_s) = row.expires_s else {
            self.found.add(&row.key, &row.value);
            return Ok(());
        };
        let is_near = |at: u64| at.abs_diff(expires_s) <= EXPIRY_SLACK_S;
        match self.expected.expiring.remove(&row.key) {
            Some(it) if it.value == row.value && it.expires_s.is_some_and(is_near) => Ok(()),
            _ => {
                Err(format!("the key \"{}\" has a different value or TTL", row.key.escape_ascii()))
            }
        }
    }

    fn finish(self, now_s: u64) -> Result<(), String> {
        let Self { expected, found } = self;
        if found != expected.digest {
            return Err(format!("the cluster has {found}, and the backup {}", expected.digest));
        }
        let is_alive = |row: &&Row| row.expires_s > Some(now_s + EXPIRY_SLACK_S);
        match expected.expiring.values().find(is_alive) {
            Some(row) => Err(format!("the key \"{}\" is missing", row.key.escape_ascii())),
            None => Ok(()),
        }
    }
}

impl Cluster {
    /// Reads `span` at `ts`, and fails with [`BackupError::Mismatch`] unless it holds what is `expected`.
    pub(crate) async fn compare(
        &self,
        keyspace: KeyKind,
        span: &KeyRange,
        ts: Timestamp,
        expected: Expected,
    ) -> Result<(), BackupError> {
        let mismatch = |why| BackupError::Mismatch { keyspace, span: span.clone(), why };
        let mut comparison = Comparison { expected, found: Digest::default() };
        let mut scan = Scan::new(self, keyspace, span.clone(), ts);
        while let Some(rows) = scan.next().await? {
            rows.iter().try_for_each(|row| comparison.add(row)).map_err(mismatch)?;
        }
        let now_s = if comparison.expected.expiring.is_empty() { 0 } else { self.now_s().await? };
        comparison.finish(now_s).map_err(mismatch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: &'static str, value: &'static str, expires_s: Option<u64>) -> Row {
        Row { key: key.into(), value: value.into(), expires_s }
    }

    #[test]
    fn only_a_row_that_has_expired_may_be_absent() {
        let (lasting, expiring) = (row("a", "1", None), row("b", "2", Some(1000)));
        let matches = |found: &[&Row], now_s| {
            let expected = Expected::of_rows(&[lasting.clone(), expiring.clone()]);
            let mut comparison = Comparison { expected, found: Digest::default() };
            found.iter().all(|row| comparison.add(row).is_ok()) && comparison.finish(now_s).is_ok()
        };
        assert!(matches(&[&lasting, &expiring], 0) && matches(&[&lasting], 1000));
        assert!(!matches(&[&lasting], 900) && !matches(&[&expiring], 1000));
        for wrong in [
            row("b", "3", Some(1000)),
            row("b", "2", None),
            row("b", "2", Some(2000)),
            row("c", "2", Some(1000)),
        ] {
            assert!(!matches(&[&lasting, &wrong], 1000), "{wrong:?}");
        }
    }
}
