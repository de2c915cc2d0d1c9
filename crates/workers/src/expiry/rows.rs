//! Reads the deadlines of the newest values from a snapshot of the local store. That wakes no range.

use bytes::Bytes;
use cribwork_engine::{Cursor, EngineError, EngineSnapshot};
use cribwork_mvcc::{WriteKind, WriteRef, deadline_of};
use cribwork_types::{Cf, KeyRange, Timestamp, key};

use super::queue::Candidate;

/// The keys that one step of a scan reads.
const STEP_KEYS_MAX: u64 = 4096;
/// A scan steps over this many versions of a key, and then seeks past the rest.
const SKIPPED_ROWS_MAX: usize = 8;

/// What one step of a scan has read.
#[derive(Default)]
pub(super) struct Step {
    /// Each with its encoded key.
    pub(super) deadlines: Vec<(u64, Bytes)>,
    pub(super) keys: u64,
    /// The spans that remain.
    pub(super) rest: Vec<KeyRange>,
}

/// Reads the first keys of `spans`, which are sorted and hold all versions of their keys.
pub(super) fn scan(snapshot: &dyn EngineSnapshot, spans: &[KeyRange]) -> Result<Step, EngineError> {
    let mut step = Step::default();
    let Some((first, last)) = spans.first().zip(spans.last()) else { return Ok(step) };
    let all = KeyRange { start: first.start.clone(), end: last.end.clone() };
    let mut rows = snapshot.uncached_cursor(Cf::Write, &all);
    for (index, span) in spans.iter().enumerate() {
        let mut more = rows.seek(&span.start)?;
        while more && span.contains(rows.key()) {
            let encoded = Bytes::copy_from_slice(unversioned(rows.key()));
            if step.keys == STEP_KEYS_MAX {
                step.rest = spans[index..].to_vec();
                step.rest[0].start = encoded;
                return Ok(step);
            }
            step.keys += 1;
            let deadline_ms = newest_deadline(&mut *rows, &encoded)?;
            more = skip_versions(&mut *rows, &encoded)?;
            step.deadlines.extend(deadline_ms.map(|it| (it, encoded)));
        }
    }
    Ok(step)
}

/// Those of `candidates` whose newest value has expired at `now_ms`.
pub(super) fn expired(
    snapshot: &dyn EngineSnapshot,
    candidates: &[Candidate],
    now_ms: u64,
) -> Result<Vec<Candidate>, EngineError> {
    let mut rows = snapshot.versions_cursor(&KeyRange::all());
    let mut found = Vec::new();
    for candidate in candidates {
        let encoded = &candidate.encoded;
        if rows.seek(&versioned(encoded, Timestamp::MAX))?
            && unversioned(rows.key()) == encoded
            && let Some(deadline_ms) = newest_deadline(&mut *rows, encoded)?
            && deadline_ms <= now_ms
        {
            let mut current = candidate.clone();
            current.deadline_ms = deadline_ms;
            found.push(current);
        }
    }
    Ok(found)
}

/// The deadline of the value of `encoded`, on whose newest record `rows` stands. It stays on a record of that key.
fn newest_deadline(rows: &mut dyn Cursor, encoded: &[u8]) -> Result<Option<u64>, EngineError> {
    loop {
        let kind = WriteRef::decode(rows.value()).map(|record| record.kind);
        if !matches!(kind, Ok(WriteKind::Lock | WriteKind::Rollback)) {
            return Ok(deadline_of(rows.value()).map(Timestamp::physical_ms));
        }
        if !rows.next()? || unversioned(rows.key()) != encoded {
            rows.seek(&versioned(encoded, Timestamp::MAX))?;
            return Ok(None);
        }
    }
}

/// Moves from a version of `encoded` to the next key. Returns whether there is one.
fn skip_versions(rows: &mut dyn Cursor, encoded: &[u8]) -> Result<bool, EngineError> {
    for _ in 0..SKIPPED_ROWS_MAX {
        let more = rows.next()?;
        if !more || unversioned(rows.key()) != encoded {
            return Ok(more);
        }
    }
    rows.seek(&[&versioned(encoded, Timestamp::ZERO)[..], &[0]].concat())
}

fn versioned(encoded: &[u8], ts: Timestamp) -> Vec<u8> {
    [encoded, &(!ts.get()).to_be_bytes()].concat()
}

fn unversioned(stored: &[u8]) -> &[u8] {
    key::split_versioned(stored).map_or(stored, |it| it.0)
}

#[cfg(test)]
mod tests {
    use cribwork_engine::{Engine, MemoryEngine};
    use cribwork_types::{RangeId, WriteBatch};

    use super::*;

    /// Writes records of `name`, oldest first. Each is a kind, and a deadline or 0.
    fn write(batch: &mut WriteBatch, name: &str, records: &[(u8, u64)]) {
        for (ts, &(kind, deadline_ms)) in (1..).zip(records) {
            let mut record = [&[1, kind, 0][..], &[0; 8]].concat();
            if deadline_ms > 0 {
                record[2] = 1 << 3;
                record.extend(deadline_ms.to_be_bytes());
            }
            batch.put(Cf::Write, key::encode_versioned(name.as_bytes(), Timestamp(ts)), record);
        }
    }

    fn encoded(name: &str) -> Bytes {
        key::encode(name.as_bytes()).into()
    }

    #[test]
    fn only_the_newest_value_of_a_key_counts() {
        let mut batch = WriteBatch::new();
        write(&mut batch, "aborted", &[(b'R', 0)]);
        write(&mut batch, "covered", &[(b'P', 10), (b'L', 0), (b'R', 0)]);
        write(&mut batch, "deleted", &[(b'P', 10), (b'D', 0)]);
        write(&mut batch, "hot", &[(b'P', 20); 2 * SKIPPED_ROWS_MAX]);
        write(&mut batch, "kept", &[(b'P', 10), (b'P', 0)]);
        write(&mut batch, "renewed", &[(b'P', 10), (b'P', 21)]);
        let engine = MemoryEngine::new();
        engine.write(&batch).unwrap();
        let found = scan(&*engine.snapshot(), &[KeyRange::all()]).unwrap().deadlines;
        assert_eq!(
            found,
            [(10, encoded("covered")), (20, encoded("hot")), (21, encoded("renewed"))]
        );
        let candidate = |name, deadline_ms| Candidate::new(RangeId(1), encoded(name), deadline_ms);
        let names = ["aborted", "absent", "covered", "deleted", "hot", "kept", "renewed"];
        let found = expired(&*engine.snapshot(), &names.map(|it| candidate(it, 10)), 20).unwrap();
        assert_eq!(found, [candidate("covered", 10), candidate("hot", 20)]);
    }

    #[test]
    fn a_scan_resumes_where_its_step_has_ended() {
        let mut batch = WriteBatch::new();
        (0..5000).for_each(|number| write(&mut batch, &format!("k{number:04}"), &[(b'P', 10)]));
        let engine = MemoryEngine::new();
        engine.write(&batch).unwrap();
        let span = |start, end| KeyRange::new(encoded(start), encoded(end));
        let spans = [span("k0000", "k0010"), span("k0020", "k4500"), span("k4990", "l")];
        let first = scan(&*engine.snapshot(), &spans).unwrap();
        let second = scan(&*engine.snapshot(), &first.rest).unwrap();
        assert_eq!([first.keys, second.keys], [STEP_KEYS_MAX, 4500 - STEP_KEYS_MAX]);
        assert!(second.rest.is_empty());
    }
}
