//! Chooses the spans of a restore, and where to split the target.

use bytes::Bytes;
use cribwork_types::{KeyRange, key};

use crate::error::BackupError;
use crate::format::{Manifest, spans};
use crate::merge::Piece;

/// The spans to restore, normalized.
pub(super) fn spans(
    manifest: &Manifest,
    wanted: Option<&[KeyRange]>,
) -> Result<Vec<KeyRange>, BackupError> {
    let wanted = spans::normalize(wanted.unwrap_or(&manifest.spans));
    let is_covered = |span: &&KeyRange| manifest.spans.iter().any(|held| held.covers(span));
    let why = match wanted.iter().find(|span| !is_covered(span)) {
        Some(span) => format!("the backup has {}, not {span}", spans::describe(&manifest.spans)),
        None if wanted.is_empty() => "no keys are selected".to_owned(),
        None => return Ok(wanted),
    };
    Err(BackupError::NotCovered(why))
}

/// Ascending range bounds that divide the pieces into ranges of at least `range_bytes`.
pub(super) fn split_bounds(pieces: &[Piece<'_>], range_bytes: u64) -> Vec<Bytes> {
    let routed =
        |piece: &Piece<'_>| (piece.part.keyspace.route_key(&piece.span.start), piece.bytes());
    let mut sorted: Vec<(Bytes, u64)> = pieces.iter().map(routed).filter(|it| it.1 > 0).collect();
    sorted.sort_by(|a, b| a.0.cmp(&b.0));
    let (mut starts, mut bytes) = (Vec::new(), 0);
    for (start, size) in sorted {
        if bytes >= range_bytes && !start.is_empty() && starts.last() != Some(&start) {
            starts.push(start);
            bytes = 0;
        }
        bytes += size;
    }
    // A raw bound makes a second range, so it is used only among raw keys that no encoding divides.
    let ceilings: Vec<Bytes> = starts.iter().map(|start| key::ceiling(start)).collect();
    let bound = |(at, start): (usize, Bytes)| {
        let is_shared = |other: usize| ceilings.get(other) == Some(&ceilings[at]);
        let is_needed = is_shared(at + 1) || at.checked_sub(1).is_some_and(is_shared);
        if is_needed && key::is_raw_bound(&start) { start } else { ceilings[at].clone() }
    };
    let mut bounds: Vec<Bytes> = starts.into_iter().enumerate().map(bound).collect();
    bounds.retain(|bound| *bound < key::top_bound());
    bounds.sort_unstable();
    bounds.dedup();
    bounds
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{DataFile, KeyKind, Part};

    fn bounds(parts: &[(KeyKind, &'static str, u64)]) -> Vec<Bytes> {
        let part = |&(keyspace, start, bytes): &(KeyKind, &'static str, u64)| {
            let (name, sha256, digest) = Default::default();
            let file = DataFile { name, size: 0, sha256, rows: 1, bytes, digest };
            Part { keyspace, span: KeyRange::new(start, ""), file: Some(file) }
        };
        let parts: Vec<Part> = parts.iter().map(part).collect();
        let pieces = parts.iter().map(|part| Piece::unchanged(part, part.span.clone()));
        split_bounds(&pieces.collect::<Vec<_>>(), 10)
    }

    #[test]
    fn keyspaces_share_the_ranges() {
        let txn = [("", 20), ("c", 4), ("e", 4), ("g", 4)].map(|it| (KeyKind::Txn, it.0, it.1));
        let raw = [("", 1), ("d", 6)].map(|it| (KeyKind::RawDefault, it.0, it.1));
        assert_eq!(bounds(&[&txn[..], &raw].concat()), [b"c", b"e"].map(|it| key::encode(it)));
    }

    #[test]
    fn only_raw_keys_under_one_prefix_get_raw_bounds() {
        let starts = ["", "0123456789", "session:1", "session:2"];
        let expected = [key::encode(b"01234567"), b"session:1".to_vec(), b"session:2".to_vec()];
        assert_eq!(bounds(&starts.map(|start| (KeyKind::RawDefault, start, 10))), expected);
    }
}
