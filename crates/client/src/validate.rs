//! Checks of arguments against the server's limits, made before a request is sent.

use bytes::Bytes;
use cribwork_types::limits::{BATCH_KEYS_MAX, KEY_BYTES_MAX, SCAN_LIMIT_MAX, VALUE_BYTES_MAX};

use crate::ClientError;

/// Copies a borrowed key or value.
pub(crate) fn copied(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

pub(crate) fn all_copied(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<Bytes> {
    keys.into_iter().map(copied).collect()
}

pub(crate) fn checked_key(key: impl Into<Bytes>) -> Result<Bytes, ClientError> {
    let key = key.into();
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        let why = format!("{} bytes; the length must be 1 to {KEY_BYTES_MAX}", key.len());
        return Err(ClientError::Invalid { what: "key", why });
    }
    Ok(key)
}

pub(crate) fn checked_value(value: impl Into<Bytes>) -> Result<Bytes, ClientError> {
    let value = value.into();
    if value.len() > VALUE_BYTES_MAX {
        let why = format!("{} bytes; the maximum is {VALUE_BYTES_MAX}", value.len());
        return Err(ClientError::Invalid { what: "value", why });
    }
    Ok(value)
}

pub(crate) fn checked_limit(limit: u32) -> Result<(), ClientError> {
    if limit > SCAN_LIMIT_MAX {
        let why = format!("{limit} rows; the maximum is {SCAN_LIMIT_MAX}");
        return Err(ClientError::Invalid { what: "limit", why });
    }
    Ok(())
}

pub(crate) fn checked_count(count: usize) -> Result<(), ClientError> {
    if count > BATCH_KEYS_MAX {
        let why = format!("{count} keys; the maximum is {BATCH_KEYS_MAX} per call");
        return Err(ClientError::Invalid { what: "batch", why });
    }
    Ok(())
}
