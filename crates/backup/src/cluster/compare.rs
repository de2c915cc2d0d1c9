//! Compares a span of a cluster with what a backup holds for it.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_types::tuple_text::Quoted;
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
        let expiring = rows.iter().filter(|row| row.expires());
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
        if !row.expires() {
            self.found.add(&row.key, &row.value);
            return Ok(());
        }
        let expires_alike = |it: &Row| match (it.expires_s, row.expires_s) {
            (Some(one), Some(other)) => one.abs_diff(other) <= EXPIRY_SLACK_S,
            _ => it.deadline_ms == row.deadline_ms,
        };
        match self.expected.expiring.remove(&row.key) {
            Some(it) if it.value == row.value && expires_alike(&it) => Ok(()),
            _ => Err(format!("the key {} has a different value or TTL", Quoted(&row.key))),
        }
    }

    /// Transactional keys were read at `ts`, and raw keys until `now_s`.
    fn finish(self, ts: Timestamp, now_s: u64) -> Result<(), String> {
        let Self { expected, found } = self;
        if found != expected.digest {
            return Err(format!("the cluster has {found}, and the backup {}", expected.digest));
        }
        let is_alive = |row: &&Row| match row.expires_s {
            Some(at) => at > now_s + EXPIRY_SLACK_S,
            None => !row.is_expired_at(ts),
        };
        match expected.expiring.values().find(is_alive) {
            Some(row) => Err(format!("the key {} is missing", Quoted(&row.key))),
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
        comparison.finish(ts, now_s).map_err(mismatch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: &'static str, value: &'static str, expires_s: Option<u64>) -> Row {
        Row { expires_s, ..Row::new(key.into(), value.into()) }
    }

    #[test]
    fn only_a_row_that_has_expired_may_be_absent() {
        let (lasting, expiring) = (row("a", "1", None), row("b", "2", Some(1000)));
        let matches = |found: &[&Row], now_s| {
            let expected = Expected::of_rows(&[lasting.clone(), expiring.clone()]);
            let mut comparison = Comparison { expected, found: Digest::default() };
            found.iter().all(|row| comparison.add(row).is_ok())
                && comparison.finish(Timestamp::ZERO, now_s).is_ok()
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

    #[test]
    fn a_deadline_is_compared_exactly() {
        let until = |deadline_ms| Row { deadline_ms, ..row("a", "1", None) };
        let matches = |found: &[Row], ts| {
            let expected = Expected::of_rows(&[until(Some(1000))]);
            let mut comparison = Comparison { expected, found: Digest::default() };
            found.iter().all(|row| comparison.add(row).is_ok()) && comparison.finish(ts, 0).is_ok()
        };
        let before = Timestamp::new(999, 7);
        assert!(matches(&[until(Some(1000))], before) && matches(&[], Timestamp::new(1000, 0)));
        for wrong in [&[][..], &[until(None)], &[until(Some(1001))]] {
            assert!(!matches(wrong, before), "{wrong:?}");
        }
    }
}
