//! The record of a range's destroyed history.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::{CodecError, KeyRange, Mutation, Timestamp, WriteBatch};

/// Versions in `span` may have been deleted without a record, at or before `ts`. A change feed cannot pass that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destroyed {
    /// Above every read that saw the versions.
    pub ts: Timestamp,
    /// Encoded keys. After several deletions, this covers them all, and the keys between them.
    pub span: KeyRange,
}

impl Destroyed {
    /// What the range deletions in `batch` destroy at `ts`.
    pub(crate) fn by(batch: &WriteBatch, ts: Timestamp) -> Option<Arc<Self>> {
        let destroyed = |mutation: &Mutation| match mutation {
            Mutation::DeleteRange { range, .. } => {
                // Copied, or the record would keep the whole entry in memory.
                let [start, end] = [&range.start, &range.end].map(|it| Bytes::copy_from_slice(it));
                Some(Arc::new(Self { ts, span: KeyRange { start, end } }))
            }
            Mutation::Put { .. } | Mutation::Delete { .. } => None,
        };
        batch.mutations.iter().map(destroyed).fold(None, Self::join)
    }

    /// One record that covers both.
    pub(crate) fn join(a: Option<Arc<Self>>, b: Option<Arc<Self>>) -> Option<Arc<Self>> {
        let (Some(a), Some(b)) = (&a, &b) else { return a.or(b) };
        let start = (&a.span.start).min(&b.span.start).clone();
        let end = match a.span.end.is_empty() || b.span.end.is_empty() {
            true => Bytes::new(),
            false => (&a.span.end).max(&b.span.end).clone(),
        };
        Some(Arc::new(Self { ts: a.ts.max(b.ts), span: KeyRange { start, end } }))
    }

    pub(crate) fn encode_into(&self, out: &mut BytesMut) {
        out.put_u64(self.ts.get());
        put_bytes(out, &self.span.start);
        put_bytes(out, &self.span.end);
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, CodecError> {
        let ts = Timestamp(reader.u64()?);
        Ok(Self { ts, span: KeyRange { start: reader.bytes()?, end: reader.bytes()? } })
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::Cf;

    use super::*;

    fn destroyed(ts: u64, start: &'static str, end: &'static str) -> Option<Arc<Destroyed>> {
        let mut batch = WriteBatch::new();
        batch.delete_range(Cf::Write, KeyRange::new(start, end));
        Destroyed::by(&batch, Timestamp(ts))
    }

    #[test]
    fn a_joined_record_covers_both_spans_and_the_later_time() {
        let join = Destroyed::join;
        assert_eq!(join(destroyed(9, "a", "c"), destroyed(5, "m", "p")), destroyed(9, "a", "p"));
        assert_eq!(join(destroyed(5, "m", ""), destroyed(9, "c", "z")), destroyed(9, "c", ""));
        assert_eq!(join(None, destroyed(5, "m", "p")), destroyed(5, "m", "p"));
        assert_eq!(Destroyed::by(&WriteBatch::new(), Timestamp(1)), None);
    }
}
