//! The expiry that the lock or the commit record of a put may have.
//!
//! If bit 3 of the flags is set, 8 bytes stand before the [receipt](super::receipt), or at the end: milliseconds, in
//! big-endian. In a lock, their highest bit marks a time to live. Otherwise they are the deadline.

use bytes::Bytes;
use cribwork_types::expiry::Expiry;
use cribwork_types::{Timestamp, mutant};

use super::receipt::{self, FLAGS_AT};

pub(super) const FLAG: u8 = 1 << 3;
const IS_RELATIVE: u64 = 1 << 63;

fn is_flagged(row: &[u8]) -> bool {
    row.get(FLAGS_AT).is_some_and(|flags| flags & FLAG != 0)
}

/// The expiry of an encoded lock or record.
pub(super) fn of(row: &[u8]) -> Option<Expiry> {
    if !is_flagged(row) {
        return None;
    }
    let ms = u64::from_be_bytes(*row[..receipt::start(row)].last_chunk()?);
    Some(if ms & IS_RELATIVE == 0 { Expiry::At(ms) } else { Expiry::After(ms & !IS_RELATIVE) })
}

/// The deadline in a row of the `write` column family: the lowest timestamp that no longer sees its value.
pub fn deadline_of(record: &[u8]) -> Option<Timestamp> {
    of(record).map(|expiry| expiry.deadline(Timestamp::ZERO))
}

/// True if a read at `ts` no longer sees a value with `deadline`. A read at `MAX` has no time, and sees it.
pub(crate) fn has_expired(deadline: Option<Timestamp>, ts: Timestamp) -> bool {
    deadline.is_some_and(|it| it <= ts && ts != Timestamp::MAX && !mutant!("expired-value-read"))
}

/// Adds `expiry` to an encoded lock or record without extensions.
pub(super) fn attach(row: Bytes, expiry: Option<Expiry>) -> Bytes {
    let ms = match expiry {
        None => return row,
        Some(Expiry::At(deadline_ms)) => deadline_ms,
        Some(Expiry::After(ttl_ms)) => ttl_ms | IS_RELATIVE,
    };
    let mut row = [&row[..], &ms.to_be_bytes()].concat();
    row[FLAGS_AT] |= FLAG;
    row.into()
}

/// The length of an encoded lock or record without its extensions. It is 0 if they are cut off.
pub(super) fn start(row: &[u8]) -> usize {
    let own_bytes = if is_flagged(row) { size_of::<u64>() } else { 0 };
    receipt::start(row).saturating_sub(own_bytes)
}
