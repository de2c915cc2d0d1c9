//! Finds expired raw values for garbage collection.

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange};

use super::RawValue;
use crate::spans::{Examined, Spans};
use crate::{MvccError, ReadView};

/// An expired raw value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiredRow {
    /// Plain key.
    pub key: Bytes,
    /// The header of the stored value, including its expiry. Any value with this prefix has expired.
    pub head: Bytes,
}

/// The result of [`expired_rows`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpiredRows {
    /// In key order.
    pub rows: Vec<ExpiredRow>,
    /// The earliest expiry among the scanned values that have not expired, in Unix milliseconds.
    pub next_end_ms: Option<u64>,
    /// The key at which to resume; `None` when done.
    pub resume: Option<Bytes>,
}

/// A scan stops after it has found this many bytes of keys.
const KEYS_BYTES: usize = 256 << 10;
/// It also stops after it has read this many bytes.
const READ_BYTES: u64 = 4 << 20;

/// Scans up to `rows_max` pairs of `range` for values that have expired at `now_ms`.
///
/// # Errors
/// [`MvccError`] if the store failed.
pub fn expired_rows(
    view: &dyn ReadView,
    cf: Cf,
    range: &KeyRange,
    now_ms: u64,
    rows_max: usize,
) -> Result<ExpiredRows, MvccError> {
    expired_rows_in(view, cf, std::slice::from_ref(range), now_ms, rows_max).map(|(found, _)| found)
}

/// Like [`expired_rows`], for sorted, disjoint `spans`. Also returns what was read.
///
/// # Errors
/// [`MvccError`] if the store failed.
#[doc(hidden)]
pub fn expired_rows_in(
    view: &dyn ReadView,
    cf: Cf,
    spans: &[KeyRange],
    now_ms: u64,
    rows_max: usize,
) -> Result<(ExpiredRows, Examined), MvccError> {
    let (mut found, mut examined) = (ExpiredRows::default(), Examined::default());
    let ends = spans.first().zip(spans.last());
    let all = ends.map(|(first, last)| KeyRange::new(first.start.clone(), last.end.clone()));
    let Some(all) = all.filter(|all| !all.is_empty()) else {
        return Ok((found, examined));
    };
    let (mut cursor, mut spans, mut bytes) = (view.cursor(cf, &all), Spans(spans), 0);
    let mut more = cursor.seek_to_first()? && spans.enter(&mut *cursor)?;
    while more
        && examined.rows < rows_max as u64
        && bytes < KEYS_BYTES
        && examined.bytes < READ_BYTES
    {
        examined.count(&*cursor);
        let stored = cursor.value();
        let value = RawValue::parse(stored)?;
        if value.is_expired(now_ms) {
            let head = Bytes::copy_from_slice(&stored[..stored.len() - value.value.len()]);
            bytes += cursor.key().len();
            found.rows.push(ExpiredRow { key: Bytes::copy_from_slice(cursor.key()), head });
        } else if let Some(end_ms) = value.expires_at_ms {
            found.next_end_ms = Some(found.next_end_ms.map_or(end_ms, |first| first.min(end_ms)));
        }
        more = cursor.next()? && spans.enter(&mut *cursor)?;
    }
    found.resume = more.then(|| Bytes::copy_from_slice(cursor.key()));
    Ok((found, examined))
}

#[cfg(test)]
mod tests {
    use cribwork_types::WriteBatch;

    use super::*;
    use crate::memory_view::MemoryView;

    #[test]
    fn only_expired_values_are_found() {
        let mut batch = WriteBatch::new();
        for (key, expires_at_ms) in
            [("a", Some(5)), ("b", None), ("c", Some(9)), ("d", Some(7)), ("e", Some(1))]
        {
            batch.put(Cf::Raw, key, RawValue { expires_at_ms, value: key }.encode());
        }
        let mut view = MemoryView::new();
        view.apply(&batch);
        let find =
            |range: &KeyRange, rows_max| expired_rows(&view, Cf::Raw, range, 5, rows_max).unwrap();
        let keys = |found: &ExpiredRows| -> Vec<Bytes> {
            found.rows.iter().map(|row| row.key.clone()).collect()
        };
        let all = find(&KeyRange::all(), 100);
        assert_eq!(
            (keys(&all), all.next_end_ms, all.resume),
            (vec!["a".into(), "e".into()], Some(7), None)
        );
        let first = find(&KeyRange::all(), 2);
        assert_eq!((keys(&first), first.next_end_ms), (vec!["a".into()], None));
        assert_eq!(first.resume.as_deref(), Some(&b"c"[..]));
        assert_eq!(first.rows[0].head[..], *b"\x11\0\0\0\0\0\0\0\x05");
        assert_eq!(find(&KeyRange::all(), 5).resume, None);
    }
}
