//! MVCC garbage collection: finds and deletes the versions that no read can see.
//!
//! All reads are at or above the GC safe point. Of a key's versions at or below it, only the newest is visible, and not
//! even that if it is a delete. Lock and rollback records there belong to finished transactions, whose requests are
//! rejected.
//!
//! ```text
//!  commit_ts:   90 put | 60 put   50 rollback   40 delete   30 put     safe point 70
//!               kept   | kept     removed       removed     removed, with its value in `default`
//! ```
//!
//! A delete record is removed last, or the versions that it hides would become visible.

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, Timestamp, WriteBatch, key, mutant};

use crate::reader::versions::{is_version_of, versioned};
use crate::spans::{Examined, Spans};
use crate::{KeySpan, MvccError, ReadView, WriteKind, WriteRef};

/// Parameters of [`collect`].
#[derive(Clone, Debug)]
pub struct CollectParams<'a> {
    /// The keys to collect.
    pub span: &'a KeySpan,
    /// The GC safe point. No read is below it, and no transaction that started at or below it can still write.
    pub safe_point: Timestamp,
    /// Where the last call stopped.
    pub resume: Option<CollectPosition>,
    /// Maximum records to examine; at least one.
    pub records_max: usize,
    /// The call stops when the batch reaches this size, in bytes.
    pub batch_bytes: usize,
}

/// The position at which garbage collection of a span resumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectPosition {
    /// The next record, as stored.
    record: Bytes,
    /// A newer version of the same key hides it from all reads.
    hidden: bool,
    /// That version, if it is a delete. It is removed once the key is finished.
    deletion: Option<Bytes>,
}

/// The result of [`collect`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CollectOutcome {
    /// May be empty although there is more to do.
    pub batch: WriteBatch,
    /// The keys (plain) that it touches, in order.
    pub keys: Vec<Bytes>,
    /// Records that it deletes.
    pub records: usize,
    /// Pass as [`CollectParams::resume`] once the batch is applied; `None` when done.
    pub resume: Option<CollectPosition>,
    /// Some of the kept records will be garbage at a later safe point, even without further writes.
    pub more_later: bool,
}

/// Builds a batch that deletes obsolete versions. Idempotent; the caller may stop after any call.
///
/// # Errors
/// [`MvccError`] if the store failed.
pub fn collect(
    view: &dyn ReadView,
    params: &CollectParams<'_>,
) -> Result<CollectOutcome, MvccError> {
    collect_in(view, params, &[params.span.encoded().clone()]).map(|(outcome, _)| outcome)
}

/// Like [`collect`], for the keys that have a record in one of `spans`. These are sorted, disjoint spans of stored
/// keys. Also returns what was read.
///
/// # Errors
/// [`MvccError`] if the store failed.
#[doc(hidden)]
pub fn collect_in(
    view: &dyn ReadView,
    params: &CollectParams<'_>,
    spans: &[KeyRange],
) -> Result<(CollectOutcome, Examined), MvccError> {
    let mut scan = GcScan { safe_point: params.safe_point, ..GcScan::default() };
    let mut examined = Examined::default();
    let Some(first) = spans.first().filter(|_| !params.span.is_empty()) else {
        return Ok((scan.outcome, examined));
    };
    let mut cursor = view.cursor(Cf::Write, params.span.encoded());
    let mut more = match &params.resume {
        Some(position) => {
            scan.begin(key::split_versioned(&position.record)?.0);
            (scan.hidden, scan.deletion) = (position.hidden, position.deletion.clone());
            cursor.seek(&position.record)?
        }
        None => cursor.seek(&first.start)?,
    };
    let mut spans = Spans(spans);
    while more {
        // A key is finished even if its span ends first: only then may its delete record go.
        let is_cut =
            mutant!("sweep-cuts-a-key") && !spans.0.iter().any(|it| it.contains(cursor.key()));
        if !is_version_of(cursor.key(), &scan.key) || is_cut {
            scan.end_of_key()?;
            if !spans.enter(&mut *cursor)? {
                break;
            }
            scan.begin(key::split_versioned(cursor.key())?.0);
        }
        if examined.rows >= params.records_max.max(1) as u64
            || scan.outcome.batch.size_bytes() >= params.batch_bytes
        {
            let (record, hidden) = (Bytes::copy_from_slice(cursor.key()), scan.hidden);
            scan.outcome.resume = Some(CollectPosition { record, hidden, deletion: scan.deletion });
            return Ok((scan.outcome, examined));
        }
        examined.count(&*cursor);
        let commit_ts = key::split_versioned(cursor.key())?.1;
        scan.record(cursor.key(), commit_ts, &WriteRef::decode(cursor.value())?)?;
        more = cursor.next()?;
    }
    scan.end_of_key()?;
    Ok((scan.outcome, examined))
}

/// State of the scan over one key's versions, newest first.
#[derive(Default)]
struct GcScan {
    safe_point: Timestamp,
    /// The encoded key; empty before the first one.
    key: Vec<u8>,
    /// A version at or below the safe point was found, so older ones are hidden.
    hidden: bool,
    /// That version, if it is a delete.
    deletion: Option<Bytes>,
    /// Number of records kept.
    kept: usize,
    outcome: CollectOutcome,
}

impl GcScan {
    fn begin(&mut self, encoded: &[u8]) {
        self.key.clear();
        self.key.extend_from_slice(encoded);
        (self.hidden, self.deletion, self.kept) = (mutant!("newest-collected"), None, 0);
    }

    fn record(
        &mut self,
        stored: &[u8],
        commit_ts: Timestamp,
        record: &WriteRef<'_>,
    ) -> Result<(), MvccError> {
        let is_version = matches!(record.kind, WriteKind::Put | WriteKind::Delete);
        if commit_ts > self.safe_point {
            self.kept += 1;
            self.outcome.more_later |= record.kind != WriteKind::Put;
        } else if !is_version || self.hidden {
            self.delete(Bytes::copy_from_slice(stored))?;
            if record.kind == WriteKind::Put && record.short_value.is_none() {
                self.outcome.batch.delete(Cf::Default, versioned(&self.key, record.start_ts));
            }
        } else {
            self.hidden = true;
            match record.kind {
                WriteKind::Delete => self.deletion = Some(Bytes::copy_from_slice(stored)),
                _ => self.kept += 1,
            }
        }
        Ok(())
    }

    /// Removes the key's delete record. The versions that it hides are already gone, or are in the same batch.
    fn end_of_key(&mut self) -> Result<(), MvccError> {
        if let Some(deletion) = self.deletion.take() {
            self.delete(deletion)?;
        }
        self.outcome.more_later |= self.kept > 1;
        Ok(())
    }

    fn delete(&mut self, stored: Bytes) -> Result<(), MvccError> {
        let plain = key::decode(&self.key)?;
        if self.outcome.keys.last().is_none_or(|last| *last != plain) {
            self.outcome.keys.push(Bytes::from(plain));
        }
        self.outcome.records += 1;
        self.outcome.batch.delete(Cf::Write, stored);
        Ok(())
    }
}
