//! Conditional deletes: a row is deleted only if it is unchanged when the entry is applied.
//!
//! Raw writes take no latch and read nothing, so a row may change between the leader's read and the apply of its
//! deletion. At that point all replicas hold the same data, so each reaches the same decision by itself.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_engine::EngineError;
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::{Cf, CodecError, Mutation, WriteBatch};

/// The column family and two lengths.
const ROW_BYTES_MIN: usize = 9;

/// A row to delete if it is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConditionalDelete {
    /// Column family.
    pub cf: Cf,
    /// Full key as stored.
    pub key: Bytes,
    /// The prefix that its value must still have.
    pub head: Bytes,
}

/// Bytes of the rows once they are encoded.
pub(crate) fn size_bytes(rows: &[ConditionalDelete]) -> usize {
    rows.iter().map(|row| ROW_BYTES_MIN + row.key.len() + row.head.len()).sum()
}

/// Appends `count u32`, then each row as `cf u8, key, head`.
pub(crate) fn encode_into(rows: &[ConditionalDelete], out: &mut BytesMut) {
    out.put_u32(rows.len() as u32);
    for row in rows {
        out.put_u8(row.cf as u8);
        put_bytes(out, &row.key);
        put_bytes(out, &row.head);
    }
}

/// Reads what [`encode_into`] wrote.
pub(crate) fn decode(reader: &mut Reader) -> Result<Vec<ConditionalDelete>, CodecError> {
    let count = reader.count(ROW_BYTES_MIN)?;
    let mut rows = Vec::with_capacity(count);
    for _ in 0..count {
        let cf = Cf::from_number(reader.u8()?).ok_or(reader.malformed("unknown column family"))?;
        rows.push(ConditionalDelete { cf, key: reader.bytes()?, head: reader.bytes()? });
    }
    Ok(rows)
}

/// Returns the deletions of those `rows` whose values still have their prefix. `below` reads the engine, and `written`
/// holds the writes that precede the deletions.
pub(crate) fn unchanged(
    rows: &[ConditionalDelete],
    written: &WriteBatch,
    below: impl Fn(Cf, &[u8]) -> Result<Option<Bytes>, EngineError>,
) -> Result<WriteBatch, EngineError> {
    // The batch's effect on each row: none, a new value, or a deletion.
    let mut made: BTreeMap<(Cf, &[u8]), Option<Option<&Bytes>>> =
        rows.iter().map(|row| ((row.cf, &row.key[..]), None)).collect();
    for mutation in &written.mutations {
        match mutation {
            Mutation::Put { cf, key, value } => {
                made.get_mut(&(*cf, &key[..])).into_iter().for_each(|now| *now = Some(Some(value)));
            }
            Mutation::Delete { cf, key } => {
                made.get_mut(&(*cf, &key[..])).into_iter().for_each(|now| *now = Some(None));
            }
            Mutation::DeleteRange { cf, range } => {
                let within =
                    made.iter_mut().filter(|((of, key), _)| of == cf && range.contains(key));
                within.for_each(|(_, now)| *now = Some(None));
            }
        }
    }
    let mut gone = WriteBatch::new();
    for row in rows {
        let now = match made.get(&(row.cf, &row.key[..])).copied().flatten() {
            Some(now) => now.cloned(),
            None => below(row.cf, &row.key)?,
        };
        if now.is_some_and(|now| now.starts_with(&row.head)) {
            gone.delete(row.cf, row.key.clone());
        }
    }
    Ok(gone)
}

#[cfg(test)]
mod tests {
    use cribwork_types::KeyRange;

    use super::*;

    /// Rows `a` to `f` were read. Some were overwritten since, in the engine or earlier in the batch.
    #[test]
    fn only_unchanged_rows_are_deleted() {
        let rows = ["a", "b", "c", "d", "e", "f"].map(|key| ConditionalDelete {
            cf: Cf::Raw,
            key: key.into(),
            head: "old".into(),
        });
        let mut written = WriteBatch::new();
        written.put(Cf::Raw, "b", "new");
        written.put(Cf::RawLock, "a", "new");
        written.put(Cf::Raw, "c", "new");
        written.delete_range(Cf::Raw, KeyRange::new("c", "d"));
        written.put(Cf::Raw, "d", "old too");
        written.delete(Cf::Raw, "e");
        let below = |_, key: &[u8]| Ok(Some(Bytes::from(if key == b"f" { "new" } else { "old" })));
        let mut expected = WriteBatch::new();
        expected.delete(Cf::Raw, "a");
        expected.delete(Cf::Raw, "d");
        assert_eq!(unchanged(&rows, &written, below).unwrap(), expected);
    }
}
