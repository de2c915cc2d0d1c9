//! [`RawKv`]: reads and writes without transactions.

use std::time::Duration;

use bytes::Bytes;

use super::range::IntoKeyRange;
use super::scan::{Scan, Source};
use crate::validate::{all_copied, copied};
use crate::{CasOutcome, ClientError, KvPair, RawClient};

/// The raw keys, which are separate from the transactional ones. Cheap to clone.
///
/// Every operation on one key is linearizable. Batches and scans are not atomic across ranges. A write whose response
/// was lost is not retried, and returns [`ClientError::Unknown`].
#[derive(Clone)]
pub struct RawKv {
    inner: RawClient,
    timeout: Option<Duration>,
}

impl RawKv {
    pub(super) fn new(inner: RawClient, timeout: Option<Duration>) -> Self {
        Self { inner, timeout }
    }

    fn for_call(&self) -> RawClient {
        self.inner.within(self.timeout)
    }

    /// Returns a handle for another column family: `default`, `lock` or `write`.
    pub fn with_cf(&self, cf: impl Into<String>) -> Self {
        Self::new(self.inner.with_cf(cf), self.timeout)
    }

    /// Returns a handle for writing keys that others compare and swap. See [`RawClient::atomic`].
    pub fn atomic(&self) -> Self {
        Self::new(self.inner.atomic(), self.timeout)
    }

    /// Returns the value of a key; `None` if it is absent.
    ///
    /// # Errors
    /// As [`RawClient::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, ClientError> {
        self.for_call().get(copied(key)).await
    }

    /// Returns the given keys that exist, with their values, in key order.
    ///
    /// # Errors
    /// As [`RawClient::batch_get`].
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<KvPair>, ClientError> {
        self.for_call().batch_get(all_copied(keys)).await
    }

    /// Returns the time until a key expires: `None` if the key is absent, zero if it never expires.
    ///
    /// # Errors
    /// As [`RawClient::get_ttl`].
    pub async fn get_ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<Duration>, ClientError> {
        self.for_call().get_ttl(copied(key)).await
    }

    /// Scans `range`. The result is not a snapshot: each page is read when it is needed.
    pub fn scan(&self, range: impl IntoKeyRange) -> Scan {
        Scan::new(Source::Raw(self.for_call()), range.into_key_range())
    }

    /// Writes a key.
    ///
    /// # Errors
    /// As [`RawClient::put`].
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<(), ClientError> {
        self.for_call().put(copied(key), copied(value)).await
    }

    /// Writes a key that expires after `ttl` (whole seconds, rounded up; zero: never).
    ///
    /// # Errors
    /// As [`RawClient::put_with_ttl`].
    pub async fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<(), ClientError> {
        self.for_call().put_with_ttl(copied(key), copied(value), ttl).await
    }

    /// Writes many keys.
    ///
    /// # Errors
    /// As [`RawClient::batch_put`].
    pub async fn batch_put(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> Result<(), ClientError> {
        let pairs: Vec<_> =
            pairs.into_iter().map(|(key, value)| (copied(key), copied(value))).collect();
        self.for_call().batch_put(pairs).await
    }

    /// Writes `value` if the key's current value is `expected` (`None`: if the key is absent).
    ///
    /// # Errors
    /// As [`RawClient::compare_and_swap`].
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<CasOutcome, ClientError> {
        let expected = expected.map(copied);
        self.for_call().compare_and_swap(copied(key), expected, copied(value)).await
    }

    /// Deletes a key. Deleting an absent key succeeds.
    ///
    /// # Errors
    /// As [`RawClient::delete`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<(), ClientError> {
        self.for_call().delete(copied(key)).await
    }

    /// Deletes many keys.
    ///
    /// # Errors
    /// As [`RawClient::batch_delete`].
    pub async fn batch_delete(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<(), ClientError> {
        self.for_call().batch_delete(all_copied(keys)).await
    }

    /// Deletes every key in `range`. After an error, some of them may have been deleted.
    ///
    /// # Errors
    /// As [`RawClient::delete_range`].
    pub async fn delete_range(&self, range: impl IntoKeyRange) -> Result<(), ClientError> {
        self.for_call().delete_range(range.into_key_range()).await
    }
}
