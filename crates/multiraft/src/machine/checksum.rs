//! A checksum over what a replica holds, to be compared with that of another replica of the range at
//! the same applied index.
//!
//! Replicas apply the same commands in the same order, so at equal indexes they hold equal bytes.
//! etcd calls the comparison a corruption check.

use bytes::Bytes;
use cribwork_engine::EngineSnapshot;
use cribwork_types::{Cf, RangeDescriptor, RangeId, ReplicaId};

use crate::error::RaftError;
use crate::format::keys;
use crate::format::keys::data_spans;
use crate::format::records::{AppliedRecord, ReplicaRecord};
use crate::machine::overlay::Overlay;

/// A running sum over rows, which come in order.
#[derive(Default)]
pub(crate) struct RowChecksum {
    sum: u32,
    count: u32,
}

impl RowChecksum {
    pub(crate) fn row(&mut self, key: &[u8], value: &[u8]) {
        for part in [key, value] {
            self.sum = crc32c::crc32c_append(self.sum, &(part.len() as u64).to_be_bytes());
            self.sum = crc32c::crc32c_append(self.sum, part);
        }
        self.count = self.count.wrapping_add(1);
    }

    /// CRC-32C over every key and value, and their number in the upper half.
    pub(crate) fn value(&self) -> u64 {
        u64::from(self.count) << 32 | u64::from(self.sum)
    }
}

/// What one replica holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checksum {
    /// Its range, as this replica knows it.
    pub descriptor: RangeDescriptor,
    /// The replica.
    pub replica: ReplicaId,
    /// Index of the last command that is in it; 0 if none is.
    pub applied_index: u64,
    /// Term of that command.
    pub applied_term: u64,
    /// CRC-32C over every key and value of the data families, and their number in the upper half.
    pub hash: u64,
}

impl Checksum {
    /// The range.
    pub fn range(&self) -> RangeId {
        self.descriptor.id
    }

    /// How many keys it has, modulo 2^32.
    pub fn rows(&self) -> u32 {
        (self.hash >> 32) as u32
    }
}

/// Fingerprints of all replicas with data in one view of a store. Reads everything: take your time.
///
/// # Errors
/// [`RaftError::Engine`] if the store cannot be read or a record in it is damaged.
pub fn checksums(snapshot: &dyn EngineSnapshot) -> Result<Vec<Checksum>, RaftError> {
    let view = Overlay::over(snapshot);
    let records = all_records(snapshot)?.into_iter().filter(|record| record.initialised);
    records.map(|record| checksum(&view, record)).collect()
}

/// Records of all replicas of a store, with data or without.
pub(crate) fn all_records(snapshot: &dyn EngineSnapshot) -> Result<Vec<ReplicaRecord>, RaftError> {
    let mut all = Vec::new();
    let mut cursor = snapshot.cursor(Cf::State, &keys::all_replicas());
    let mut found = cursor.seek_to_first()?;
    while found {
        all.push(ReplicaRecord::decode(Bytes::copy_from_slice(cursor.value()))?);
        found = cursor.next()?;
    }
    Ok(all)
}

/// How far a range is applied.
pub(crate) fn applied(view: &Overlay<'_>, range: RangeId) -> Result<AppliedRecord, RaftError> {
    let applied = view.get(Cf::State, &keys::applied(range))?;
    Ok(applied.map(AppliedRecord::decode).transpose()?.unwrap_or_default())
}

pub(crate) fn checksum(view: &Overlay<'_>, record: ReplicaRecord) -> Result<Checksum, RaftError> {
    let at = applied(view, record.descriptor.id)?.position.unwrap_or_default();
    let mut sum = RowChecksum::default();
    for (cf, span) in data_spans(&record.descriptor) {
        let mut rows = view.rows(cf, &span);
        while let Some((key, value)) = rows.next()? {
            sum.row(key, value);
        }
    }
    Ok(Checksum {
        descriptor: record.descriptor,
        replica: record.id,
        applied_index: at.index,
        applied_term: at.term,
        hash: sum.value(),
    })
}
