//! Rows that are deleted only if nobody has written them since: a test and a write in one, done where the
//! entry is applied.
//!
//! Whoever writes a raw value takes no latch and looks at nothing, so what the leader saw of a row may be over
//! by the time that its deletion is applied. At that moment every replica holds the same, so each comes to the
//! same answer by itself.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_engine::EngineError;
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::{Cf, CodecError, Mutation, WriteBatch};

/// Family and two lengths.
const ROW_BYTES_MIN: usize = 9;

/// A row that may go while it is what it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConditionalDelete {
    /// Column family.
    pub cf: Cf,
    /// Full key as stored.
    pub key: Bytes,
    /// With what its value begins: as much of it as matters.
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

/// The deletion of those of `rows` that still begin as they did, in a store that `below` reads and to which
/// `written` is about to be added.
pub(crate) fn unchanged(
    rows: &[ConditionalDelete],
    written: &WriteBatch,
    below: impl Fn(Cf, &[u8]) -> Result<Option<Bytes>, EngineError>,
) -> Result<WriteBatch, EngineError> {
    // What the batch makes of each row: nothing, or a value, or its absence.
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

    /// Rows `a` to `f` were looked at; some were written since, in the store or in the batch before.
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
