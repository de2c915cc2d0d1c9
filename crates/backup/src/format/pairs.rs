//! The pairs, changes and leases of an etcd namespace, as rows of data files.

use bytes::{BufMut, Bytes};
use cribwork_client::proto::namespaces::{Change, Lease, Pair};
use cribwork_types::CodecError;
use cribwork_types::codec::{Reader, put_bytes};

use super::{Digest, Row};

/// The bytes of a pair's five numbers.
const NUMBERS_BYTES: usize = 5 * 8;

/// The numbers of `pair`, followed by its value.
pub(crate) fn encode_pair(pair: &Pair) -> Bytes {
    let mut out = Vec::with_capacity(NUMBERS_BYTES + pair.value.len());
    put_pair(&mut out, pair);
    out.into()
}

fn put_pair(out: &mut Vec<u8>, pair: &Pair) {
    for number in
        [pair.create_revision, pair.mod_revision, pair.version, pair.lease, pair.lease_ttl]
    {
        out.put_i64(number);
    }
    out.put_slice(&pair.value);
}

/// The inverse of [`encode_pair`].
pub(crate) fn decode_pair(key: Bytes, encoded: Bytes) -> Result<Pair, CodecError> {
    let mut reader = Reader::new("pair", encoded);
    let mut numbers = [0_i64; 5];
    for number in &mut numbers {
        *number = reader.u64()? as i64;
    }
    let [create_revision, mod_revision, version, lease, lease_ttl] = numbers;
    if key.is_empty() || version < 1 || !(1..=mod_revision).contains(&create_revision) {
        return Err(reader.malformed("an impossible key, version or revision"));
    }
    Ok(Pair { key, value: reader.rest(), create_revision, mod_revision, version, lease, lease_ttl })
}

/// The time to live is left out, because a lease of a running etcd may expire before an import is resumed.
pub(crate) fn add_to_digest(digest: &mut Digest, pair: &Pair) {
    digest.add(&pair.key, &encode_pair(&Pair { lease_ttl: 0, ..pair.clone() }));
}

pub(crate) fn pair_row(pair: &Pair) -> Row {
    Row::new(pair.key.clone(), encode_pair(pair))
}

pub(crate) fn parse_pair(row: Row) -> Result<Pair, CodecError> {
    decode_pair(row.key, row.value)
}

/// A row whose key is its position, which keeps the rows in the order in which they were read.
fn numbered(index: u64, value: Vec<u8>) -> Row {
    Row::new(Bytes::copy_from_slice(&index.to_be_bytes()), value.into())
}

/// A put or a deletion in a namespace.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Event {
    pub(crate) revision: i64,
    pub(crate) time_ms: u64,
    pub(crate) key: Bytes,
    /// `None` for a deletion.
    pub(crate) pair: Option<Pair>,
}

impl From<Change> for Event {
    fn from(Change { pair, deleted, time_ms }: Change) -> Self {
        let pair = pair.unwrap_or_default();
        let (revision, key) = (pair.mod_revision, pair.key.clone());
        Self { revision, time_ms, key, pair: (!deleted).then_some(pair) }
    }
}

pub(crate) fn event_row(index: u64, event: &Event) -> Row {
    let mut value = Vec::new();
    value.put_i64(event.revision);
    value.put_u64(event.time_ms);
    put_bytes(&mut value, &event.key);
    if let Some(pair) = &event.pair {
        put_pair(&mut value, pair);
    }
    numbered(index, value)
}

pub(crate) fn parse_event(row: Row) -> Result<Event, CodecError> {
    let mut reader = Reader::new("change", row.value);
    let (revision, time_ms, key) = (reader.u64()? as i64, reader.u64()?, reader.bytes()?);
    let other_revision = reader.malformed("its pair has another revision");
    let rest = Some(reader.rest()).filter(|rest| !rest.is_empty());
    let pair = rest.map(|rest| decode_pair(key.clone(), rest)).transpose()?;
    if pair.as_ref().is_some_and(|pair| pair.mod_revision != revision) {
        return Err(other_revision);
    }
    Ok(Event { revision, time_ms, key, pair })
}

pub(crate) fn lease_row(index: u64, lease: &Lease) -> Row {
    numbered(index, [lease.id.to_be_bytes(), lease.ttl.to_be_bytes()].concat())
}

pub(crate) fn parse_lease(row: Row) -> Result<Lease, CodecError> {
    let mut reader = Reader::new("lease", row.value);
    let lease = Lease { id: reader.u64()? as i64, ttl: reader.u64()? as i64 };
    reader.finish().map(|()| lease)
}

/// Checks that a sequence of changes has every revision of an interval, in order. Each revision changes some key.
pub(crate) struct Revisions {
    /// Exclusive.
    from: i64,
    /// Inclusive.
    to: i64,
    last: i64,
}

impl Revisions {
    pub(crate) fn new(from: i64, to: i64) -> Self {
        Self { from, to, last: from }
    }

    pub(crate) fn add(&mut self, revision: i64) -> Result<(), String> {
        let Self { from, to, last } = *self;
        if !(last.max(from + 1)..=to.min(last + 1)).contains(&revision) {
            return Err(format!("revision {revision} follows {last}, in the changes up to {to}"));
        }
        self.last = revision;
        Ok(())
    }

    pub(crate) fn finish(&self) -> Result<(), String> {
        match self.last == self.to {
            true => Ok(()),
            false => Err(format!("the changes end at revision {}, not {}", self.last, self.to)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_of_an_empty_value_is_not_a_deletion() {
        let numbers = Pair { create_revision: 2, mod_revision: 7, version: 3, ..Pair::default() };
        let pair = Pair { key: "k".into(), lease: -5, lease_ttl: 60, ..numbers };
        for pair in [Some(pair), None] {
            let event = Event { revision: 7, time_ms: 9, key: "k".into(), pair };
            assert_eq!(parse_event(event_row(0, &event)).unwrap(), event);
            let moved = Event { revision: 8, ..event };
            assert_eq!(parse_event(event_row(0, &moved)).is_ok(), moved.pair.is_none());
        }
    }

    #[test]
    fn no_revision_may_be_missing() {
        let is_complete = |found: &[i64]| {
            let mut revisions = Revisions::new(4, 6);
            found.iter().all(|it| revisions.add(*it).is_ok()) && revisions.finish().is_ok()
        };
        assert!(is_complete(&[5, 6]) && is_complete(&[5, 5, 6, 6]));
        for found in [&[][..], &[5], &[6], &[4, 5, 6], &[5, 6, 5, 6], &[5, 6, 7]] {
            assert!(!is_complete(found), "{found:?}");
        }
    }
}
