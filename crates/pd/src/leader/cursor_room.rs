//! Makes room for a new cursor by dropping an expired one.
//!
//! A consumer that found no cursor would start at the present, and miss changes without an error. So the names of
//! dropped cursors go into a Bloom filter, and such a name is created again only deliberately. A backup records its own
//! position, so its cursor needs no such record, and is dropped first.
//!
//! If none has expired, a backup's cursor may exceed the limit, so that applications cannot keep it out.

use cribwork_rpc::ServerError;
use cribwork_types::FeatureLevel;

use super::cursors::is_of_backup;
use super::meta_storage::{self, Row};
use super::state::LeaderState;

/// Maximum number of cursors, apart from [`BACKUP_CURSORS_EXTRA`].
pub(super) const CURSORS_MAX: usize = 1024;
/// Further cursors that only backups get. A chain has one, and so has a running backup.
pub(super) const BACKUP_CURSORS_EXTRA: usize = 64;
/// The size of the filter. With 10,000 names in it, it wrongly contains one other name in 5,000.
const FILTER_BYTES: usize = 32 << 10;
/// How many bits each name sets. The stored filter depends on this, and on the hash.
const BITS_PER_NAME: usize = 5;
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

/// A set of names that has a fixed size. It may contain names that were never added, but lacks none that was.
#[derive(Clone, Debug, Default)]
pub(super) struct NameFilter(Vec<u8>);

impl NameFilter {
    pub(super) fn from_bits(bits: Vec<u8>) -> Self {
        Self(bits)
    }

    pub(super) fn bits(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn may_contain(&self, name: &str) -> bool {
        !self.0.is_empty() && self.places(name).iter().all(|(at, bit)| self.0[*at] & bit != 0)
    }

    fn with(&self, name: &str) -> Self {
        let mut filter = if self.0.is_empty() { Self(vec![0; FILTER_BYTES]) } else { self.clone() };
        for (at, bit) in filter.places(name) {
            filter.0[at] |= bit;
        }
        filter
    }

    /// The index and the mask of each bit of `name`. Each comes from one more round of FNV-1a over the name.
    fn places(&self, name: &str) -> [(usize, u8); BITS_PER_NAME] {
        let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
        let mut hash = FNV_OFFSET;
        std::array::from_fn(|_| {
            hash = name.bytes().fold(hash, step);
            // FNV mixes only towards the high bits.
            hash ^= hash >> 32;
            ((hash / 8 % self.0.len() as u64) as usize, 1 << (hash % 8))
        })
    }
}

/// The expired cursor that gives way to a new one.
pub(super) struct DroppedCursor {
    name: String,
    /// The filter with its name, unless it belongs to a backup.
    names: Option<NameFilter>,
}

impl DroppedCursor {
    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        let names = self.names.iter().map(meta_storage::dropped_cursors);
        names.chain([meta_storage::cursor(&self.name, None)])
    }

    pub(super) fn apply(&self, state: &mut LeaderState) {
        state.cursors.remove(&self.name);
        if let Some(names) = &self.names {
            state.dropped_cursors = names.clone();
        }
    }
}

impl LeaderState {
    /// The cursor to drop before the cursor `name` is stored, if any. Fails if there is no room, and none has expired.
    pub(super) fn room_for_cursor(&self, name: &str) -> Result<Option<DroppedCursor>, ServerError> {
        if self.cursors.len() < CURSORS_MAX || self.cursors.contains_key(name) {
            return Ok(None);
        }
        let has_filter = self.features >= FeatureLevel::HISTORY;
        let is_for_backup = is_of_backup(name);
        let of_applications = self.cursors.keys().filter(|name| !is_of_backup(name)).count();
        // Otherwise applications would take over the further cursors as these expire.
        let may_replace_backup = is_for_backup || of_applications < CURSORS_MAX;
        let expired = self.cursors.iter().filter(|(name, row)| self.has_expired(name, row));
        let oldest = expired
            .filter(|(name, _)| if is_of_backup(name) { may_replace_backup } else { has_filter })
            .min_by_key(|(name, row)| (!is_of_backup(name), row.position.ts));
        let count = self.cursors.len();
        match oldest {
            Some((name, _)) => {
                let names = (!is_of_backup(name)).then(|| self.dropped_cursors.with(name));
                Ok(Some(DroppedCursor { name: name.clone(), names }))
            }
            None if is_for_backup && count < CURSORS_MAX + BACKUP_CURSORS_EXTRA => Ok(None),
            None => {
                Err(ServerError::Invalid(format!("there are already {count} cursors; delete one")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filter_contains_every_added_name_and_few_others() {
        let names = |prefix: &'static str| (0..10_000).map(move |at| format!("{prefix}-{at}"));
        let filter = names("old").fold(NameFilter::default(), |filter, name| filter.with(&name));
        assert!(names("old").all(|name| filter.may_contain(&name)));
        assert!(names("new").filter(|name| filter.may_contain(name)).count() < 10);
    }
}
