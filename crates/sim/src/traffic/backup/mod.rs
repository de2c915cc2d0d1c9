//! Backups and restores, by commands that are killed or paused at random, on a storage that fails.
//!
//! - `storage`: the faulty storage.
//! - `chain`: backs up the bank, prunes, and checks the chain after each step.
//! - `history`: follows changes of keys of its own, and restores them to a random timestamp.
//! - `restore`: backs up, deletes and restores keys of its own.

mod chain;
mod history;
mod restore;
mod storage;

use std::collections::BTreeMap;

pub(super) use self::chain::back_up_bank;
pub(super) use self::restore::restore_own_keys;
use crate::report::Found;

/// What the workers have checked and found.
#[derive(Default)]
pub(crate) struct Results {
    counts: BTreeMap<&'static str, u64>,
    violations: Vec<Found>,
}

impl Results {
    fn count(&mut self, event: &'static str, count: usize) {
        *self.counts.entry(event).or_default() += count as u64;
    }

    fn violation(&mut self, checker: &str, what: String) {
        self.violations.push(Found { checker: checker.to_owned(), what });
    }

    /// Adds the counts to `checked`, and takes the violations.
    pub(crate) fn report(&mut self, checked: &mut BTreeMap<String, u64>) -> Vec<Found> {
        checked.extend(self.counts.iter().map(|(event, count)| ((*event).to_owned(), *count)));
        std::mem::take(&mut self.violations)
    }
}
