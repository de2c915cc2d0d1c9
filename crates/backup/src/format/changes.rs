//! Change files: versions of transactional keys, by key and newest first, in one LZ4 frame.

use std::io::Write;

use bytes::{BufMut, Bytes};
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::limits::KEY_BYTES_MAX;
use cribwork_types::{CodecError, KeyRange, Timestamp};

use super::rows::{self, FILE_ROWS_MAX, IN_MEMORY, ROW_VALUE_BYTES_MAX, Totals};
use super::{DataFile, spans};

/// Names the encoding, with its version in the last byte.
const MAGIC: &[u8] = b"cribchanges\x01";
const PUT: u8 = 1;
const DELETE: u8 = 2;
/// Only in format 5. The deadline follows the value.
const PUT_WITH_DEADLINE: u8 = 3;

/// A committed put or deletion of a transactional key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) key: Bytes,
    pub(crate) commit_ts: Timestamp,
    /// `None` for a deletion.
    pub(crate) value: Option<Bytes>,
    /// When the value expires, in Unix milliseconds.
    pub(crate) deadline_ms: Option<u64>,
}

impl Version {
    /// The bytes of the key and the value.
    pub(crate) fn bytes(&self) -> u64 {
        (self.key.len() + self.value.as_ref().map_or(0, Bytes::len)) as u64
    }

    fn order(&self, other: &Self) -> std::cmp::Ordering {
        self.key.cmp(&other.key).then(other.commit_ts.cmp(&self.commit_ts))
    }
}

/// The keys and commit timestamps that the versions of an increment may have.
#[derive(Clone, Debug)]
pub(crate) struct Bounds {
    pub(crate) spans: Vec<KeyRange>,
    /// Exclusive.
    pub(crate) from: Timestamp,
    /// Inclusive.
    pub(crate) to: Timestamp,
}

/// Sorts `versions` and drops repeated ones. Returns the file's entry for the manifest, and its content.
pub(crate) fn encode(name: String, mut versions: Vec<Version>) -> (DataFile, Bytes) {
    versions.sort_unstable_by(Version::order);
    versions.dedup_by(|a, b| a.order(b).is_eq());
    let mut encoder = rows::encoder();
    encoder.write_all(&serialize(&versions)).expect(IN_MEMORY);
    totals(&versions).describe(name, encoder.finish().expect(IN_MEMORY))
}

/// Decodes a file, and checks it against its manifest. The error says what is wrong.
pub(crate) fn decode(
    content: &[u8],
    file: &DataFile,
    bounds: &Bounds,
) -> Result<Vec<Version>, String> {
    let plain = rows::decompress(content, file, MAGIC)?;
    let versions = parse(plain).map_err(|error| error.to_string())?;
    let Bounds { spans, from, to } = bounds;
    if versions.iter().any(|it| it.commit_ts <= *from || it.commit_ts > *to) {
        return Err(format!("it has commit timestamps outside ({from}, {to}]"));
    }
    if versions.iter().any(|it| !spans::contains(spans, &it.key)) {
        return Err(format!("it has keys outside {}", spans::describe(spans)));
    }
    totals(&versions).check(file)?;
    Ok(versions)
}

/// The digest covers the puts.
fn totals(versions: &[Version]) -> Totals {
    let mut totals = Totals::default();
    for version in versions {
        totals.rows += 1;
        totals.bytes += version.bytes();
        if let Some(value) = &version.value {
            totals.digest.add(&version.key, value);
        }
    }
    totals
}

/// The content of a file with these sorted versions, before compression.
pub(crate) fn serialize(versions: &[Version]) -> Vec<u8> {
    let bytes = versions.iter().map(|it| it.bytes() as usize + rows::ROW_OVERHEAD_MAX);
    let mut plain = Vec::with_capacity(MAGIC.len() + bytes.sum::<usize>());
    plain.put_slice(MAGIC);
    for Version { key, commit_ts, value, deadline_ms } in versions {
        plain.put_u8(match (value, deadline_ms) {
            (None, _) => DELETE,
            (Some(_), None) => PUT,
            (Some(_), Some(_)) => PUT_WITH_DEADLINE,
        });
        plain.put_u64(commit_ts.get());
        put_bytes(&mut plain, key);
        if let Some(value) = value {
            put_bytes(&mut plain, value);
            deadline_ms.iter().for_each(|at| plain.put_u64(*at));
        }
    }
    plain
}

/// The inverse of [`serialize`].
pub(crate) fn parse(plain: Bytes) -> Result<Vec<Version>, CodecError> {
    let mut reader = Reader::new("changes", plain);
    for expected in MAGIC {
        if reader.u8()? != *expected {
            return Err(reader.malformed("unknown header"));
        }
    }
    let mut versions: Vec<Version> = Vec::new();
    while reader.remaining() > 0 {
        let (kind, commit_ts, key) = (reader.u8()?, Timestamp(reader.u64()?), reader.bytes()?);
        let (value, deadline_ms) = match kind {
            PUT => (Some(reader.bytes()?), None),
            PUT_WITH_DEADLINE => (Some(reader.bytes()?), Some(reader.u64()?)),
            DELETE => (None, None),
            _ => return Err(reader.malformed("unknown kind of row")),
        };
        if key.len() > KEY_BYTES_MAX
            || value.as_ref().is_some_and(|it| it.len() > ROW_VALUE_BYTES_MAX)
        {
            return Err(reader.malformed("a key or value is too long"));
        }
        let version = Version { key, commit_ts, value, deadline_ms };
        if versions.last().is_some_and(|last| last.order(&version).is_ge()) {
            return Err(reader.malformed("versions are out of order"));
        }
        if versions.len() as u64 == FILE_ROWS_MAX {
            return Err(reader.malformed("too many rows"));
        }
        versions.push(version);
    }
    Ok(versions)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(key: &'static str, ts: u64, value: Option<&'static str>) -> Version {
        Version {
            key: key.into(),
            commit_ts: Timestamp(ts),
            value: value.map(Bytes::from),
            deadline_ms: None,
        }
    }

    #[test]
    fn versions_are_sorted_and_checked_against_their_bounds() {
        let sorted = [
            version("a", 9, None),
            version("a", 6, Some("")),
            Version { deadline_ms: Some(8), ..version("b", 7, Some("1")) },
        ];
        let (file, content) =
            encode(String::new(), [2, 1, 0, 1].map(|index| sorted[index].clone()).into());
        let decoded = |file: &DataFile, end: &'static str, from, to| {
            let spans = vec![KeyRange::new("", end)];
            decode(&content, file, &Bounds { spans, from: Timestamp(from), to: Timestamp(to) })
        };
        assert_eq!(decoded(&file, "", 5, 9).unwrap(), sorted);
        assert!(decoded(&file, "", 6, 9).unwrap_err().contains("outside (6, 9]"));
        assert!(decoded(&file, "", 5, 8).unwrap_err().contains("outside (5, 8]"));
        assert!(decoded(&file, "b", 5, 9).unwrap_err().contains("keys outside"));
        let more = DataFile { rows: 4, ..file };
        assert!(decoded(&more, "", 5, 9).unwrap_err().contains("digest"));
    }
}
