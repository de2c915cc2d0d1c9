//! Reads for the change feed: the puts and deletions that committed in an interval of time.

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, Timestamp, key, mutant};

use crate::reader::versions::load_value;
use crate::{Lock, LockKind, MvccError, ReadView, WriteKind, WriteRef, deadline_of};

/// A committed put or deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The plain key.
    pub key: Bytes,
    /// `None` for a deletion.
    pub value: Option<Bytes>,
    /// The transaction.
    pub start_ts: Timestamp,
    /// When it committed.
    pub commit_ts: Timestamp,
}

impl Change {
    /// The change that a row of the `write` column family records; `None` for a rollback or a lock-only write.
    ///
    /// # Errors
    /// [`MvccError`] if the row is malformed, or its long value cannot be read from `view`.
    pub fn read(
        view: &dyn ReadView,
        stored_key: &[u8],
        record: &[u8],
    ) -> Result<Option<Self>, MvccError> {
        let (encoded, commit_ts) = key::split_versioned(stored_key)?;
        let WriteRef { kind, start_ts, short_value, .. } = WriteRef::decode(record)?;
        let short_value = short_value.map(Bytes::copy_from_slice);
        let value = match kind {
            WriteKind::Put => Some(load_value(view, encoded, start_ts, short_value)?),
            WriteKind::Delete => None,
            WriteKind::Lock | WriteKind::Rollback => return Ok(None),
        };
        Ok(Some(Self { key: key::decode(encoded)?.into(), value, start_ts, commit_ts }))
    }

    /// The bytes of the key and the value.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

impl Lock {
    /// The highest timestamp at or below which this lock cannot commit a change. `None` if it never can: a pessimistic
    /// lock has yet to be prewritten, and its transaction gets its commit timestamp after that.
    pub fn resolved_ts(&self) -> Option<Timestamp> {
        let writes =
            matches!(self.kind, LockKind::Put | LockKind::Delete) && !mutant!("feed-ignores-locks");
        writes.then(|| self.start_ts.max(self.min_commit_ts.prev()))
    }
}

/// Parameters of [`scan_changes`].
#[derive(Clone, Debug)]
pub struct ChangeScan {
    /// Stored keys: encoded bounds, or a start that an earlier call has returned.
    pub span: KeyRange,
    /// Changes above this timestamp,
    pub from: Timestamp,
    /// and at or below this one.
    pub to: Timestamp,
    /// The scan stops after this many records, whether or not they match; at least one.
    pub records_max: usize,
    /// The scan stops once the changes have this many bytes.
    pub bytes_max: usize,
}

/// Returns changes in key order, and the stored key at which to go on if the scan stopped at a limit. It ignores locks.
///
/// # Errors
/// [`MvccError`] if the store failed.
pub fn scan_changes(
    view: &dyn ReadView,
    scan: &ChangeScan,
) -> Result<(Vec<Change>, Option<Bytes>), MvccError> {
    let (changes, next) = scan_changes_in(view, scan, std::slice::from_ref(&scan.span))?;
    Ok((changes.into_iter().map(|(change, _)| change).collect(), next))
}

/// A change, and the deadline of its value.
#[doc(hidden)]
pub type DatedChange = (Change, Option<Timestamp>);

/// Like [`scan_changes`], but reads only `spans`, which are in order and lie within the scan's span. Also returns the
/// deadlines.
///
/// # Errors
/// [`MvccError`] if the store failed.
#[doc(hidden)]
pub fn scan_changes_in(
    view: &dyn ReadView,
    scan: &ChangeScan,
    spans: &[KeyRange],
) -> Result<(Vec<DatedChange>, Option<Bytes>), MvccError> {
    let mut page = Page::default();
    for span in spans.iter().filter(|span| !span.is_empty()) {
        if page.is_full(scan) {
            return Ok((page.changes, Some(span.start.clone())));
        }
        // A cursor would read a block of each level, and a point read stops at the one that has the row.
        if span.end.strip_suffix(&[0]) == Some(&span.start[..]) {
            if let Some(record) = view.get(Cf::Write, &span.start)? {
                page.add(view, scan, &span.start, &record)?;
            }
            continue;
        }
        let mut cursor = view.cursor(Cf::Write, span);
        let mut more = cursor.seek_to_first()?;
        while more {
            if page.is_full(scan) {
                return Ok((page.changes, Some(Bytes::copy_from_slice(cursor.key()))));
            }
            page.add(view, scan, cursor.key(), cursor.value())?;
            more = cursor.next()?;
        }
    }
    Ok((page.changes, None))
}

/// What a scan has found so far, and what counts against its limits.
#[derive(Default)]
struct Page {
    changes: Vec<DatedChange>,
    records: usize,
    bytes: usize,
}

impl Page {
    fn is_full(&self, scan: &ChangeScan) -> bool {
        self.records > 0 && (self.records >= scan.records_max || self.bytes >= scan.bytes_max)
    }

    fn add(
        &mut self,
        view: &dyn ReadView,
        scan: &ChangeScan,
        stored_key: &[u8],
        record: &[u8],
    ) -> Result<(), MvccError> {
        self.records += 1;
        let (_, commit_ts) = key::split_versioned(stored_key)?;
        if scan.from < commit_ts
            && commit_ts <= scan.to
            && let Some(change) = Change::read(view, stored_key, record)?
        {
            self.bytes += change.bytes();
            self.changes.push((change, deadline_of(record)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::WriteBatch;

    use super::*;
    use crate::WriteRecord;
    use crate::memory_view::MemoryView;

    #[test]
    fn pages_of_any_size_have_the_puts_and_deletions_of_the_interval() {
        let mut batch = WriteBatch::new();
        let mut record = |name: &str, commit_ts: u64, kind, short: Option<&'static str>| {
            let (start_ts, short_value) = (Timestamp(commit_ts - 1), short.map(Bytes::from));
            let record = WriteRecord { kind, start_ts, short_value, overlapped_rollback: false };
            let at = key::encode_versioned(name.as_bytes(), Timestamp(commit_ts));
            batch.put(Cf::Write, at, record.encode());
        };
        record("a", 10, WriteKind::Put, Some("too old"));
        record("a", 20, WriteKind::Put, Some(""));
        record("a", 30, WriteKind::Delete, None);
        record("a", 41, WriteKind::Put, Some("too new"));
        record("b", 20, WriteKind::Rollback, None);
        record("b", 30, WriteKind::Lock, None);
        record("b", 40, WriteKind::Put, None);
        batch.put(Cf::Default, key::encode_versioned(b"b", Timestamp(39)), "long");
        let mut view = MemoryView::new();
        view.apply(&batch);

        for (records_max, bytes_max) in [(0, 99), (2, 99), (99, 1), (99, 99)] {
            let (from, to) = (Timestamp(10), Timestamp(40));
            let mut scan = ChangeScan { span: KeyRange::all(), from, to, records_max, bytes_max };
            let mut found = Vec::new();
            loop {
                let (page, next) = scan_changes(&view, &scan).unwrap();
                found.extend(page.into_iter().map(|it| (it.key, it.commit_ts.get(), it.value)));
                let Some(next) = next else { break };
                scan.span.start = next;
            }
            let expected = [("a", 30, None), ("a", 20, Some("")), ("b", 40, Some("long"))];
            assert_eq!(
                found,
                expected.map(|(key, ts, value)| (key.into(), ts, value.map(Bytes::from)))
            );
        }
    }
}
