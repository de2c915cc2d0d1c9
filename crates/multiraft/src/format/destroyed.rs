//! The record of a range's destroyed history.
//!
//! It lists each destroyed span, so that the feeds of the keys between them continue. Below feature level 12 it is one
//! span that covers them all. The log decides between the two forms, so all replicas keep the same one.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_router::{SpanMark, SpanMarks};
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::{CodecError, KeyRange, Mutation, SpanSet, Timestamp, WriteBatch, mutant};

/// Maximum number of listed spans, and bytes of their bounds. Every apply batch of the range writes them.
const SPANS_MAX: usize = 128;
const SPAN_BYTES_MAX: usize = 64 << 10;
/// A range merges only while it uses at most one of this many parts of those limits.
const MERGE_PARTS: usize = 4;

type Marks = SpanMarks<SPANS_MAX, SPAN_BYTES_MAX>;

/// Versions in `span` may have been deleted without a record, at or before `ts`. A change feed cannot pass that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destroyed {
    /// Above every read that saw the versions.
    pub ts: Timestamp,
    /// Encoded keys. After several deletions, this may cover them all, and the keys between them.
    pub span: KeyRange,
}

/// The form of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    /// One span that covers all deletions, with the newest timestamp.
    Covering,
    /// A list of spans. It needs `FeatureLevel::SAFEGUARDS`.
    Listed,
}

/// What was destroyed in a range. It has at least one mark.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DestroyedSpans {
    pub(crate) form: Form,
    marks: Marks,
}

/// One mark that covers all `marks`, and the keys between them.
fn cover(marks: impl Iterator<Item = SpanMark>) -> Option<SpanMark> {
    marks.reduce(|a, b| {
        let end = match a.span.end.is_empty() || b.span.end.is_empty() {
            true => Bytes::new(),
            false => a.span.end.max(b.span.end),
        };
        SpanMark {
            ts: a.ts.max(b.ts),
            span: KeyRange { start: a.span.start.min(b.span.start), end },
        }
    })
}

impl DestroyedSpans {
    fn new(form: Form, marks: impl Iterator<Item = SpanMark>) -> Option<Arc<Self>> {
        let marks = match form == Form::Covering || mutant!("destruction-covers-neighbours") {
            true => SpanMarks(cover(marks).into_iter().collect()),
            false => marks.fold(Marks::default(), |all, SpanMark { span, ts }| {
                all.with(&SpanSet::from_iter([span]), ts)
            }),
        };
        (!marks.0.is_empty()).then(|| Arc::new(Self { form, marks }))
    }

    fn iter(&self) -> impl Iterator<Item = SpanMark> {
        self.marks.0.iter().cloned()
    }

    /// The encoded spans that were destroyed after `ts`, each with its timestamp.
    pub fn after(&self, ts: Timestamp) -> impl Iterator<Item = &SpanMark> {
        self.marks.0.iter().filter(move |mark| mark.ts > ts)
    }

    /// What the range deletions in `batch` destroy at `ts`.
    pub(crate) fn by(batch: &WriteBatch, ts: Timestamp, form: Form) -> Option<Arc<Self>> {
        let destroyed = |mutation: &Mutation| match mutation {
            Mutation::DeleteRange { range, .. } => {
                // Copied, or the record would keep the whole entry in memory.
                let [start, end] = [&range.start, &range.end].map(|it| Bytes::copy_from_slice(it));
                Some(SpanMark { ts, span: KeyRange { start, end } })
            }
            Mutation::Put { .. } | Mutation::Delete { .. } => None,
        };
        Self::new(form, batch.mutations.iter().filter_map(destroyed))
    }

    /// One record for both. It is a list if either is.
    pub(crate) fn join(a: Option<Arc<Self>>, b: Option<Arc<Self>>) -> Option<Arc<Self>> {
        let (Some(a), Some(b)) = (&a, &b) else { return a.or(b) };
        Self::new(a.form.max(b.form), a.iter().chain(b.iter()))
    }

    fn retain(self: Arc<Self>, keep: impl Fn(&SpanMark) -> bool) -> Option<Arc<Self>> {
        if self.marks.0.iter().all(&keep) {
            return Some(self);
        }
        let marks: Vec<_> = self.iter().filter(keep).collect();
        (!marks.is_empty()).then(|| Arc::new(Self { form: self.form, marks: SpanMarks(marks) }))
    }

    /// The part that a feed above `safe_point` can still meet.
    pub(crate) fn above(self: Arc<Self>, safe_point: Timestamp) -> Option<Arc<Self>> {
        self.retain(|mark| mark.ts > safe_point)
    }

    /// The part that a new range with these `bounds` inherits.
    pub(crate) fn within(self: Arc<Self>, bounds: &KeyRange) -> Option<Arc<Self>> {
        let is_covering = self.form == Form::Covering;
        self.retain(|mark| is_covering || mark.span.overlaps(bounds))
    }

    /// True if a merge could bring the list to its limit, where it would cover the keys of other tenants.
    pub(crate) fn is_too_long_to_merge(&self) -> bool {
        self.marks.exceeds_share(MERGE_PARTS)
    }

    /// The newest destruction of any key in `spans`. Without them, one record that covers all.
    pub(crate) fn newest(&self, spans: Option<&SpanSet>) -> Option<Arc<Destroyed>> {
        let SpanMark { ts, span } = match spans {
            Some(spans) => self.marks.newest(spans).cloned(),
            None => cover(self.iter()),
        }?;
        Some(Arc::new(Destroyed { ts, span }))
    }

    pub(crate) fn encode_into(&self, out: &mut BytesMut) {
        for mark in &self.marks.0 {
            out.put_u64(mark.ts.get());
            put_bytes(out, &mark.span.start);
            put_bytes(out, &mark.span.end);
        }
    }

    /// A list takes the rest of the input.
    pub(crate) fn decode(form: Form, reader: &mut Reader) -> Result<Self, CodecError> {
        let mut marks = Vec::new();
        while marks.is_empty() || (form == Form::Listed && reader.remaining() > 0) {
            let ts = Timestamp(reader.u64()?);
            marks.push(SpanMark {
                ts,
                span: KeyRange { start: reader.bytes()?, end: reader.bytes()? },
            });
        }
        Ok(Self { form, marks: SpanMarks(marks) })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use cribwork_types::Cf;

    use super::*;

    pub(crate) fn destroyed(
        form: Form,
        ts: u64,
        start: &str,
        end: &str,
    ) -> Option<Arc<DestroyedSpans>> {
        let mut batch = WriteBatch::new();
        batch.delete_range(Cf::Write, KeyRange::new(start.to_owned(), end.to_owned()));
        DestroyedSpans::by(&batch, Timestamp(ts), form)
    }

    fn times(record: &DestroyedSpans) -> [u64; 3] {
        [("a", "b"), ("d", "e"), ("m", "n")].map(|(start, end)| {
            let spans = SpanSet::from_iter([KeyRange::new(start, end)]);
            record.newest(Some(&spans)).map_or(0, |it| it.ts.get())
        })
    }

    #[test]
    fn a_covering_record_has_both_spans_and_the_later_time() {
        let (join, one) =
            (DestroyedSpans::join, |ts, start, end| destroyed(Form::Covering, ts, start, end));
        assert_eq!(join(one(9, "a", "c"), one(5, "m", "p")), one(9, "a", "p"));
        assert_eq!(join(one(5, "m", ""), one(9, "c", "z")), one(9, "c", ""));
        assert_eq!(join(None, one(5, "m", "p")), one(5, "m", "p"));
        assert_eq!(one(5, "m", "p").unwrap().within(&KeyRange::new("x", "")), one(5, "m", "p"));
        assert_eq!(DestroyedSpans::by(&WriteBatch::new(), Timestamp(1), Form::Covering), None);
    }

    #[test]
    fn a_list_keeps_each_span_with_its_own_time_until_the_safe_point_passes_it() {
        let (earlier, later) =
            (destroyed(Form::Covering, 5, "m", "p"), destroyed(Form::Listed, 9, "a", "c"));
        let both = DestroyedSpans::join(earlier, later.clone()).unwrap();
        assert_eq!(times(&both), [9, 0, 5]);
        assert_eq!(both.newest(None).unwrap().span, KeyRange::new("a", "p"));
        assert_eq!(times(&both.clone().within(&KeyRange::new("d", "")).unwrap()), [0, 0, 5]);
        assert_eq!(both.clone().above(Timestamp(5)), later);
        assert_eq!(both.above(Timestamp(9)), None);
    }
}
