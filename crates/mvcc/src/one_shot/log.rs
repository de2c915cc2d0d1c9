//! The entries that a step appends to a log.
//!
//! The step's key is the log's counter. The keys of its entries are known only once that is read, but have to be latched
//! before. So the caller latches the keys that it expects, and an append that needs others is postponed.

use std::collections::BTreeSet;

use bytes::Bytes;
use cribwork_types::{KeyRange, log_key};

use super::step::{Change, Step, Value, Version};

/// The keys that a group may give to the entries of logs.
#[derive(Clone, Debug)]
pub struct EntryKeys {
    /// Plain keys that the caller has latched, besides those of the steps.
    pub latched: BTreeSet<Bytes>,
    /// The plain keys of the range.
    pub range: KeyRange,
}

impl Default for EntryKeys {
    fn default() -> Self {
        Self { latched: BTreeSet::new(), range: KeyRange::all() }
    }
}

impl Step {
    /// How many entries it appends.
    pub fn appends(&self) -> u64 {
        self.changes.iter().filter(|it| matches!(it.parts().0, Change::Append(_))).count() as u64
    }

    /// The keys and values of its entries, if the log has `count` before.
    pub(super) fn entries(&self, count: u64) -> impl Iterator<Item = (Bytes, Version)> {
        let prefix = log_key::prefix_of_counter(&self.key).unwrap_or(&self.key);
        let versions = self.changes.iter().filter_map(|change| match change.parts() {
            (Change::Append(value), expiry) => {
                Some(Version { value: Value::Known(value.clone()), expiry, ..Version::default() })
            }
            _ => None,
        });
        (count + 1..).map(|number| log_key::entry(prefix, number)).zip(versions)
    }
}
