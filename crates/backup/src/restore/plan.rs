//! Chooses the spans of a restore, the order of its pieces, and where to split the target.

use bytes::Bytes;
use cribwork_types::KeyRange;

use crate::error::BackupError;
use crate::format::{Manifest, spans};
use crate::merge::Piece;

/// Pieces that are written at the same time come from this many distant key ranges.
const STRIPES: usize = 4;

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

/// Keys that divide the pieces into ranges of at least `range_bytes`.
pub(super) fn split_keys(pieces: &[Piece<'_>], range_bytes: u64) -> Vec<Bytes> {
    let mut sorted: Vec<&Piece<'_>> = pieces.iter().filter(|piece| piece.bytes() > 0).collect();
    sorted.sort_by(|a, b| a.span.start.cmp(&b.span.start));
    let (mut keys, mut bytes) = (Vec::new(), 0);
    for piece in sorted {
        let start = &piece.span.start;
        if bytes >= range_bytes && !start.is_empty() && keys.last() != Some(start) {
            keys.push(start.clone());
            bytes = 0;
        }
        bytes += piece.bytes();
    }
    keys
}

/// Orders `items` so that neighbours are far apart, and so concurrent writes go to different ranges.
pub(super) fn interleave<T>(items: &[T]) -> Vec<&T> {
    let length = items.len().div_ceil(STRIPES);
    (0..length).flat_map(|offset| items.iter().skip(offset).step_by(length)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{DataFile, Keyspace, Part};

    #[test]
    fn interleaving_keeps_every_item_once() {
        assert_eq!(interleave(&[0, 1, 2, 3, 4, 5, 6]), [&0, &2, &4, &6, &1, &3, &5]);
        assert!(interleave::<u8>(&[]).is_empty());
    }

    #[test]
    fn keyspaces_share_the_ranges() {
        let part = |keyspace, start: &'static str, bytes| {
            let (name, sha256, digest) = Default::default();
            let file = DataFile { name, size: 0, sha256, rows: 1, bytes, digest };
            Part { keyspace, span: KeyRange::new(start, ""), file: Some(file) }
        };
        let txn =
            [("", 20), ("c", 4), ("e", 4), ("g", 4)].map(|it| part(Keyspace::Txn, it.0, it.1));
        let raw = [("", 1), ("d", 6)].map(|it| part(Keyspace::RawDefault, it.0, it.1));
        let pieces = txn.iter().chain(&raw).map(|part| Piece::unchanged(part, part.span.clone()));
        assert_eq!(split_keys(&pieces.collect::<Vec<_>>(), 10), ["c", "e"]);
    }
}
