//! Checksums over the data of a replica, for comparison with another replica at the same applied index.
//!
//! Replicas apply the same commands in the same order, so at equal indexes they hold equal bytes. etcd calls the
//! comparison a corruption check.

use bytes::Bytes;
use cribwork_engine::EngineSnapshot;
use cribwork_types::{Cf, RangeDescriptor, RangeId, ReplicaId};

use crate::error::RaftError;
use crate::format::keys;
use crate::format::keys::data_spans;
use crate::format::records::{AppliedRecord, ReplicaRecord};
use crate::machine::overlay::Overlay;

/// A running checksum over rows in key order.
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

    /// A CRC-32C over all keys and values, with the row count in the upper 32 bits.
    pub(crate) fn value(&self) -> u64 {
        u64::from(self.count) << 32 | u64::from(self.sum)
    }
}

/// The checksum of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checksum {
    /// Its range, as this replica knows it.
    pub descriptor: RangeDescriptor,
    /// The replica.
    pub replica: ReplicaId,
    /// The index of its last applied entry; 0 for none.
    pub applied_index: u64,
    /// The term of that entry.
    pub applied_term: u64,
    /// A CRC-32C over all keys and values of the data column families, with the row count in the upper 32 bits.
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

/// The checksums of all initialised replicas in one engine snapshot. Reads all data, so it may take long.
///
/// # Errors
/// [`RaftError::Engine`] if the store cannot be read or a record in it is damaged.
pub fn checksums(snapshot: &dyn EngineSnapshot) -> Result<Vec<Checksum>, RaftError> {
    let view = Overlay::over(snapshot);
    let records = all_records(snapshot)?.into_iter().filter(|record| record.initialised);
    records.map(|record| checksum(&view, record)).collect()
}

/// The records of all replicas of a store, initialised or not.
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

/// The applied record of a range.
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
