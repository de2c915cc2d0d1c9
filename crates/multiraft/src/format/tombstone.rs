//! Tombstones: the highest replica id of each range that this store has destroyed.
//!
//! A tombstone is never deleted, and no replica with that id or a lower one is created again. So no replica id ever
//! votes after losing its state.

#[cfg(test)]
mod fuzz;

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_engine::{Engine, EngineSnapshot};
use cribwork_types::codec::Reader;
use cribwork_types::mutant;
use cribwork_types::{Cf, CodecError, RangeId, ReplicaId, WriteBatch};

use crate::error::RaftError;
use crate::format::{keys, records};

/// The highest replica id of `range` that this store has destroyed.
pub(crate) fn read(engine: &dyn Engine, range: RangeId) -> Result<Option<ReplicaId>, RaftError> {
    let stored = engine.get(Cf::State, &keys::tombstone(range))?;
    Ok(stored.map(decode).transpose()?)
}

/// The highest destroyed replica id of each range, in one engine snapshot of a store.
///
/// # Errors
/// [`RaftError::Engine`] or [`RaftError::Codec`] if the store cannot be read or a record is damaged.
pub fn tombstones(
    snapshot: &dyn EngineSnapshot,
) -> Result<BTreeMap<RangeId, ReplicaId>, RaftError> {
    let mut all = BTreeMap::new();
    let mut cursor = snapshot.cursor(Cf::State, &keys::all_tombstones());
    let mut found = cursor.seek_to_first()?;
    while found {
        let gone = decode(Bytes::copy_from_slice(cursor.value()))?;
        if let Some(range) = keys::state_range(cursor.key()) {
            all.insert(range, gone);
        }
        found = cursor.next()?;
    }
    Ok(all)
}

fn encode(id: ReplicaId) -> Bytes {
    let mut body = BytesMut::with_capacity(8);
    body.put_u64(id.get());
    records::seal(&body)
}

fn decode(bytes: Bytes) -> Result<ReplicaId, CodecError> {
    let mut reader: Reader = records::open("tombstone", bytes)?;
    let id = ReplicaId(reader.u64()?);
    reader.finish()?;
    Ok(id)
}

/// Deletes what is left of the log of a destroyed replica.
pub(crate) fn delete_log(engine: &dyn Engine, range: RangeId) -> Result<(), RaftError> {
    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Raft, keys::whole_group(range));
    Ok(engine.write(&batch)?)
}

/// Deletes the log and records of a replica, but not its data, and writes its tombstone.
pub(crate) fn write_tombstone(batch: &mut WriteBatch, range: RangeId, id: ReplicaId) {
    if !mutant!("removal-leaves-log") {
        batch.delete_range(Cf::Raft, keys::whole_group(range));
    }
    batch.delete(Cf::State, keys::applied(range));
    batch.delete(Cf::State, keys::replica(range));
    batch.put(Cf::State, keys::tombstone(range), encode(id));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_round_trip_and_notice_damage() {
        let bytes = encode(ReplicaId(77));
        assert_eq!(decode(bytes.clone()).unwrap(), ReplicaId(77));
        let mut damaged = bytes.to_vec();
        damaged[9] ^= 1;
        assert!(decode(Bytes::from(damaged)).is_err());
    }
}
