//! Commit and rollback records, column family `write`, key `enc(k) ++ !commit_ts`.
//!
//! Bytes: version 1, kind (`P`, `D`, `L` or `R`), flags, start timestamp (8 bytes, big-endian), then the value if flag
//! bit 1 is set. Flag bit 0 marks an overlapped rollback: a transaction whose *start* timestamp equals this commit
//! timestamp was rolled back, and its record would need the same key. That happens only when commit timestamps do not
//! come from the timestamp oracle. An [expiry](super::expiry) and a [receipt](super::receipt) may follow.
//!
//! A one-shot transaction gives lock and rollback records a value of 8 bytes: the commit timestamp of the key's last
//! change. In a rollback record that also means that a step has failed on that version, unless a ninth byte follows.
//! Releases that do not know a length ignore the value.

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_types::{CodecError, Timestamp};

use super::{expiry, receipt};

const VERSION: u8 = 1;
const WHAT: &str = "write record";
const HEADER_BYTES: usize = 11;
const NOTE_BYTES: usize = 8;
const OVERLAPPED_ROLLBACK: u8 = 1;
const SHORT_VALUE: u8 = 1 << 1;

/// What a transaction did to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// Set a value.
    Put,
    /// Removed the key.
    Delete,
    /// Locked the key without changing it.
    Lock,
    /// Rolled back. Stored at `commit_ts == start_ts`, where it blocks a late prewrite.
    Rollback,
}

impl WriteKind {
    const fn byte(self) -> u8 {
        match self {
            WriteKind::Put => b'P',
            WriteKind::Delete => b'D',
            WriteKind::Lock => b'L',
            WriteKind::Rollback => b'R',
        }
    }
}

/// An owned write record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRecord {
    /// The kind of record.
    pub kind: WriteKind,
    /// The transaction.
    pub start_ts: Timestamp,
    /// The value of a put of at most 255 bytes. Longer values are in the `default` column family.
    pub short_value: Option<Bytes>,
    /// A transaction that started at this record's commit timestamp was rolled back.
    pub overlapped_rollback: bool,
}

impl WriteRecord {
    /// The rollback record of a transaction.
    pub const fn rollback(start_ts: Timestamp) -> Self {
        let kind = WriteKind::Rollback;
        Self { kind, start_ts, short_value: None, overlapped_rollback: false }
    }

    /// The value of a lock or rollback record that names the key's last change: the commit timestamp of the newest put
    /// or delete at the time of the record, or zero. Its writer ensures that no later commit lies below the record.
    pub(crate) fn last_change_note(commit_ts: Timestamp) -> Bytes {
        Bytes::copy_from_slice(&commit_ts.get().to_be_bytes())
    }

    /// Adds a [`Self::last_change_note`] to another transaction's lock or rollback record.
    pub(crate) fn with_last_change(self, commit_ts: Timestamp) -> Self {
        let mut note = Self::last_change_note(commit_ts).to_vec();
        if self.kind == WriteKind::Rollback {
            note.push(0);
        }
        Self { short_value: Some(note.into()), ..self }
    }

    /// For the rollback record of a failed step, the commit timestamp of the version on which it has failed.
    pub(crate) fn failed_on(&self) -> Option<Timestamp> {
        let note = self.short_value.as_deref();
        let own = note.filter(|it| it.len() == NOTE_BYTES && !self.overlapped_rollback);
        last_change(self.kind, own)
    }

    /// The bytes on disk.
    pub fn encode(&self) -> Bytes {
        let value = self.short_value.as_deref();
        let mut out = BytesMut::with_capacity(HEADER_BYTES + value.map_or(0, <[u8]>::len));
        out.put_u8(VERSION);
        out.put_u8(self.kind.byte());
        let short = if value.is_some() { SHORT_VALUE } else { 0 };
        let overlapped = if self.overlapped_rollback { OVERLAPPED_ROLLBACK } else { 0 };
        out.put_u8(short | overlapped);
        out.put_u64(self.start_ts.get());
        out.put_slice(value.unwrap_or_default());
        out.freeze()
    }
}

fn last_change(kind: WriteKind, value: Option<&[u8]>) -> Option<Timestamp> {
    let note = value.filter(|_| matches!(kind, WriteKind::Lock | WriteKind::Rollback))?;
    let (ts, rest) = note.split_first_chunk::<NOTE_BYTES>()?;
    matches!(rest, [] | [0]).then_some(Timestamp(u64::from_be_bytes(*ts)))
}

/// A write record that borrows its value from the stored bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteRef<'b> {
    /// The kind of record.
    pub kind: WriteKind,
    /// The transaction.
    pub start_ts: Timestamp,
    /// See [`WriteRecord::short_value`].
    pub short_value: Option<&'b [u8]>,
    /// See [`WriteRecord::overlapped_rollback`].
    pub overlapped_rollback: bool,
}

impl<'b> WriteRef<'b> {
    /// Reads what [`WriteRecord::encode`] wrote.
    ///
    /// # Errors
    /// [`CodecError`] if the bytes are not a record.
    pub fn decode(bytes: &'b [u8]) -> Result<Self, CodecError> {
        let malformed = |why| CodecError::Malformed { what: WHAT, why };
        let (header, rest) = bytes[..expiry::start(bytes)]
            .split_first_chunk::<HEADER_BYTES>()
            .ok_or(CodecError::Truncated { what: WHAT })?;
        let [version, kind, flags, start_ts @ ..] = *header;
        if version != VERSION {
            return Err(CodecError::UnknownVersion { what: WHAT, version });
        }
        let kind = match kind {
            b'P' => WriteKind::Put,
            b'D' => WriteKind::Delete,
            b'L' => WriteKind::Lock,
            b'R' => WriteKind::Rollback,
            _ => return Err(malformed("unknown kind")),
        };
        if flags & !(OVERLAPPED_ROLLBACK | SHORT_VALUE | receipt::FLAG | expiry::FLAG) != 0 {
            return Err(malformed("unknown flag"));
        }
        let short_value = (flags & SHORT_VALUE != 0).then_some(rest);
        if short_value.is_none() && !rest.is_empty() {
            return Err(malformed("bytes left over"));
        }
        Ok(Self {
            kind,
            start_ts: Timestamp(u64::from_be_bytes(start_ts)),
            short_value,
            overlapped_rollback: flags & OVERLAPPED_ROLLBACK != 0,
        })
    }

    /// The timestamp in a [`WriteRecord::last_change_note`].
    pub(crate) fn last_change(&self) -> Option<Timestamp> {
        last_change(self.kind, self.short_value)
    }

    /// A copy that owns its value.
    pub fn to_record(self) -> WriteRecord {
        WriteRecord {
            kind: self.kind,
            start_ts: self.start_ts,
            short_value: self.short_value.map(Bytes::copy_from_slice),
            overlapped_rollback: self.overlapped_rollback,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden() {
        let put = WriteRecord {
            kind: WriteKind::Put,
            start_ts: Timestamp(0x0102_0304_0506_0708),
            short_value: Some(Bytes::from_static(b"v")),
            overlapped_rollback: true,
        };
        assert_eq!(put.encode()[..], *b"\x01P\x03\x01\x02\x03\x04\x05\x06\x07\x08v");
        let rollback = WriteRecord::rollback(Timestamp(9));
        assert_eq!(rollback.encode()[..], *b"\x01R\x00\0\0\0\0\0\0\0\x09");
        for record in [put, rollback] {
            assert_eq!(WriteRef::decode(&record.encode()).unwrap().to_record(), record);
        }
    }

    #[test]
    fn an_empty_value_is_not_an_absent_one() {
        let mut record = WriteRecord::rollback(Timestamp(1));
        record.short_value = Some(Bytes::new());
        assert_eq!(WriteRef::decode(&record.encode()).unwrap().short_value, Some(&b""[..]));
    }

    #[test]
    fn refuses_what_this_build_does_not_know() {
        let good = WriteRecord::rollback(Timestamp(1)).encode();
        for (at, byte) in [(0, 2), (1, b'X'), (2, 4), (2, 8)] {
            let mut bad = good.to_vec();
            bad[at] = byte;
            assert!(WriteRef::decode(&bad).is_err(), "byte {at} = {byte}");
        }
    }

    proptest! {
        #[test]
        fn decoding_garbage_never_panics(bytes in proptest::collection::vec(0u8..90, 0..24)) {
            if let Ok(record) = WriteRef::decode(&bytes) {
                let row = receipt::attach(record.to_record().encode(), receipt::of(&bytes));
                prop_assert_eq!(&row[..], bytes);
            }
        }
    }
}
