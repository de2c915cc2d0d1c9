//! Deleting many keys in one revision.
//!
//! An ordinary deletion writes four rows for each key. A *packed* one writes only the superseded version. Hundreds of
//! its changes share one log row, and range deletions remove the current rows.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use cribwork_proto::etcd::cribwork::rows::{Deletion, Deletions};
use cribwork_types::{Cf, KeyRange, Mutation, mutant};
use prost::Message;

use crate::draft::{Draft, Stop};
use crate::interval::successor;
use crate::limits::many_keys;
use crate::range::Found;
use crate::write::sizes;
use crate::{Change, Failure, Version, keys};

/// The keys in a packed log row take at most this much, or one key more.
const PACK_KEY_BYTES: usize = 16 << 10;
/// What an ordinary deletion writes besides four copies of its key, and a packed one besides two.
const OVERHEAD_BYTES: usize = 320;
const PACKED_OVERHEAD_BYTES: usize = 160;

/// The changes that a log row stands for, if it is packed. They all have the row's position.
///
/// # Errors
/// If the row is damaged.
pub fn unpack(row: &Change) -> Result<Option<Vec<Change>>, Failure> {
    let Some(version) = row.version.filter(|it| it.version == 0 && it.value_bytes > 0) else {
        return Ok(None);
    };
    let (version, time_ms) = (Some(Version { value_bytes: 0, ..version }), row.time_ms);
    let change = |Deletion { key, previous }| Change {
        key,
        value: Bytes::new(),
        version,
        previous,
        time_ms,
    };
    Ok(Some(Deletions::decode(row.value.clone())?.deletions.into_iter().map(change).collect()))
}

impl Draft {
    /// Allows packed log rows, which all nodes must be able to read. They also appear in
    /// [`Commit::changes`](crate::Commit::changes).
    #[doc(hidden)]
    pub fn allow_packing(&mut self) {
        self.may_pack = true;
    }

    /// What the deletion of `key` counts towards [`DELETION_BYTES_MAX`](crate::limits::DELETION_BYTES_MAX).
    pub(crate) fn deletion_bytes(&self, key: &[u8]) -> usize {
        match self.may_pack {
            true => 2 * key.len() + PACKED_OVERHEAD_BYTES,
            false => 4 * key.len() + OVERHEAD_BYTES,
        }
    }

    /// Deletes the keys of a lease, which are in order.
    pub(crate) fn delete_attached(&mut self, attached: Vec<Bytes>) -> Result<(), Stop> {
        let (mut found, mut is_contiguous) = (Vec::with_capacity(attached.len()), false);
        match &attached[..] {
            [first, .., last] if attached.len() >= many_keys() => {
                let wanted = KeyRange::new(first.clone(), successor(last));
                let mut scan = self.scan(keys::current_span(&self.name, &wanted))?;
                is_contiguous = true;
                for key in attached {
                    let is_wanted = |(row, _): &(&[u8], &[u8])| keys::rest(&self.name, row) == key;
                    if scan.row().filter(is_wanted).is_none() {
                        is_contiguous = mutant!("etcd-revoke-spans-others");
                        scan.seek(&keys::current(&self.name, &key))?;
                    }
                    if let Some((_, value)) = scan.row().filter(is_wanted) {
                        found.push((key, Version::decode(value)?));
                        scan.advance()?;
                    }
                }
            }
            _ => {
                for key in attached {
                    found.extend(self.current(&key)?.map(|version| (key, version)));
                }
            }
        }
        self.delete_all(found, is_contiguous);
        Ok(())
    }

    /// Deletes keys that are in order. No other key of their leases lies between them, and with `is_contiguous` no other
    /// key at all.
    pub(crate) fn delete_all(&mut self, found: Vec<Found>, is_contiguous: bool) {
        if !self.may_pack || found.len() < many_keys() {
            for (key, version) in found {
                self.change(key, Bytes::new(), Version::default(), Some(version));
            }
            return;
        }
        // In this order, any prefix of the rows keeps earlier revisions readable, and can be undone from the log.
        self.log_packed(&found);
        self.supersede(&found);
        self.state.keys -= found.len() as u64;
        let name = self.name.clone();
        let all: Vec<&Bytes> = found.iter().map(|(key, _)| key).collect();
        self.remove_rows(&all, is_contiguous, |key| keys::current(&name, key));
        let mut by_lease = BTreeMap::<i64, Vec<&Bytes>>::new();
        for (key, version) in found.iter().filter(|(_, version)| version.lease != 0) {
            by_lease.entry(version.lease).or_default().push(key);
        }
        for (lease, attached) in by_lease {
            self.remove_rows(&attached, true, |key| keys::attached(&name, lease, key));
        }
    }

    /// Writes the log rows. Each counts as a deletion of its first key, by whose superseded row the purge finds it.
    fn log_packed(&mut self, found: &[Found]) {
        let (mut pack, mut bytes, keys_max) = (Deletions::default(), 0, many_keys());
        for (at, (key, previous)) in found.iter().enumerate() {
            pack.deletions.push(Deletion { key: key.clone(), previous: Some(*previous) });
            bytes += key.len();
            if bytes >= PACK_KEY_BYTES || pack.deletions.len() == keys_max || at + 1 == found.len()
            {
                let value = Bytes::from(pack.encode_to_vec());
                let version = Version { value_bytes: value.len() as u32, ..Version::default() };
                self.log_change(&pack.deletions[0].key, &value, version, None);
                pack.deletions.clear();
                bytes = 0;
            }
        }
    }

    fn supersede(&mut self, found: &[Found]) {
        // Many rows share each allocation.
        let (mut arena, mut row) = (BytesMut::with_capacity(PACK_KEY_BYTES), Vec::new());
        self.change_writes.reserve(found.len());
        for (key, previous) in found {
            let ended = Version { ended: self.revision(), ..*previous };
            self.state.ended_bytes += sizes(key.len(), &ended).0;
            row.clear();
            keys::write_superseded(&self.name, key, &ended, &mut row);
            let key_bytes = row.len();
            // A `Vec` always has room.
            _ = ended.encode(&mut row);
            arena.extend_from_slice(&row);
            let (key, value) = (arena.split_to(key_bytes).freeze(), arena.split().freeze());
            self.write_unindexed(Mutation::Put { cf: Cf::Meta, key, value });
        }
    }

    fn remove_rows(&mut self, of: &[&Bytes], is_contiguous: bool, row: impl Fn(&[u8]) -> Bytes) {
        match of {
            // Each range deletion slows the engine's reads a little, so it must replace many rows.
            [first, .., last] if is_contiguous && of.len() >= many_keys() => {
                let range = KeyRange::new(row(first), successor(&row(last)));
                self.write_unindexed(Mutation::DeleteRange { cf: Cf::Meta, range });
            }
            _ => {
                for key in of {
                    self.write_unindexed(Mutation::Delete { cf: Cf::Meta, key: row(key) });
                }
            }
        }
    }
}
