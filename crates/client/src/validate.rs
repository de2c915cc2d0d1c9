//! Checks of arguments against the server's limits, made before a request is sent.

use bytes::Bytes;
use cribwork_proto::cribwork::coordinator::Span;
use cribwork_types::KeyRange;
use cribwork_types::expiry::Expiry;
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
    check_at_most("value", value.len(), VALUE_BYTES_MAX, "bytes")?;
    Ok(value)
}

pub(crate) fn checked_limit(limit: u32) -> Result<(), ClientError> {
    check_at_most("limit", limit as usize, SCAN_LIMIT_MAX as usize, "rows")
}

pub(crate) fn checked_count(count: usize) -> Result<(), ClientError> {
    if count > BATCH_KEYS_MAX {
        let why = format!("{count} keys; the maximum is {BATCH_KEYS_MAX} per call");
        return Err(ClientError::Invalid { what: "batch", why });
    }
    Ok(())
}

/// A bound may be the successor of the longest key.
pub(crate) fn checked_span(Span { start, end }: Span) -> Result<KeyRange, ClientError> {
    check_at_most("span", start.len().max(end.len()), KEY_BYTES_MAX + 1, "bytes in a bound")?;
    Ok(KeyRange { start, end })
}

pub(crate) fn check_at_most(
    what: &'static str,
    count: usize,
    max: usize,
    unit: &str,
) -> Result<(), ClientError> {
    let why = || format!("{count} {unit}; the maximum is {max}");
    if count <= max { Ok(()) } else { Err(ClientError::Invalid { what, why: why() }) }
}

/// A time to live in milliseconds, rounded up.
pub(crate) fn ttl_millis(ttl: std::time::Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

pub(crate) fn checked_expiry(expiry: Expiry) -> Result<Expiry, ClientError> {
    expiry.checked().map_err(|why| ClientError::Invalid { what: "ttl", why })
}

pub(crate) fn checked_ttl_ms(ttl_ms: u64) -> Result<u64, ClientError> {
    checked_expiry(Expiry::After(ttl_ms)).map(|_| ttl_ms)
}
