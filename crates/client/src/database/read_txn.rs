//! [`ReadTxn`]: a transaction that only reads.

use bytes::Bytes;
use cribwork_types::Timestamp;

use super::range::IntoKeyRange;
use super::scan::{Scan, Source};
use crate::validate::{all_copied, copied};
use crate::{ClientError, KvPair, ReadFrom, Snapshot};

/// A read-only transaction: everything committed at or before one timestamp. It never conflicts and needs no commit.
/// Cheap to clone.
#[derive(Clone)]
pub struct ReadTxn {
    inner: Snapshot,
}

impl From<Snapshot> for ReadTxn {
    fn from(inner: Snapshot) -> Self {
        Self { inner }
    }
}

impl ReadTxn {
    /// Returns the timestamp at which it reads.
    pub fn ts(&self) -> Timestamp {
        self.inner.ts()
    }

    /// Reads from the replicas that `from` selects.
    pub fn read_from(self, from: ReadFrom) -> Self {
        self.inner.read_from(from).into()
    }

    /// Returns the value of a key; `None` if it is absent.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, ClientError> {
        self.inner.get(copied(key)).await
    }

    /// Returns when the value of a key expires; `None` if it is absent, or does not.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    pub async fn deadline(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<std::time::SystemTime>, ClientError> {
        Ok(self.inner.get_with_deadline(copied(key)).await?.and_then(|(_, deadline)| deadline))
    }

    /// Returns the given keys that exist, with their values, in key order.
    ///
    /// # Errors
    /// As [`Snapshot::batch_get`].
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<KvPair>, ClientError> {
        self.inner.batch_get(all_copied(keys)).await
    }

    /// Scans `range`.
    pub fn scan(&self, range: impl IntoKeyRange) -> Scan {
        Scan::new(Source::Snapshot(self.inner.clone()), range.into_key_range())
    }
}
