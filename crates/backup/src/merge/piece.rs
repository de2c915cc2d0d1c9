//! Divides a part of a backup, with the changes of its keys, into pieces that fit into memory.

use bytes::Bytes;
use cribwork_sort::Chunk;
use cribwork_types::KeyRange;

use crate::format::{Digest, KeyKind, Part};

/// The chunks of changes in a piece. With the size of a data file, this bounds the memory of the piece.
const CHUNKS_MAX: usize = 4;
/// A piece has fewer chunks if they hold this much, which happens only with very large values.
const CHANGE_BYTES_MAX: u64 = 8 << 20;

/// Some keys of one part.
#[derive(Debug)]
pub(crate) struct Piece<'m> {
    pub(crate) part: &'m Part,
    pub(crate) span: KeyRange,
    /// The chunks that may have changes of these keys.
    pub(super) chunks: &'m [Chunk],
    /// The number of pieces that share the bytes of the part.
    shares: u64,
}

impl<'m> Piece<'m> {
    /// A piece whose keys have not changed since the part was written.
    pub(crate) fn unchanged(part: &'m Part, span: KeyRange) -> Self {
        Self { part, span, chunks: &[], shares: 1 }
    }

    /// Its keyspace, and its first key.
    pub(crate) fn start(&self) -> (KeyKind, &Bytes) {
        (self.part.keyspace, &self.span.start)
    }

    /// True if it is known to have no rows.
    pub(crate) fn is_empty(&self) -> bool {
        self.part.file.is_none() && self.chunks.is_empty()
    }

    /// An estimate of the bytes of its keys and values. Changes count as new keys.
    pub(crate) fn bytes(&self) -> u64 {
        let own = self.chunks.iter().filter(|chunk| self.span.contains(&chunk.first_key));
        let base = self.part.file.as_ref().map_or(0, |file| file.bytes);
        base / self.shares + own.map(|chunk| chunk.bytes).sum::<u64>()
    }

    /// The digest of the piece's rows, if the manifest has it and none of them expires.
    pub(super) fn listed_digest(&self) -> Option<Digest> {
        if self.is_empty() {
            return Some(Digest::default());
        }
        let file = self.part.file.as_ref().filter(|_| self.chunks.is_empty())?;
        (self.span == self.part.span && file.digest.rows == file.rows).then_some(file.digest)
    }
}

/// Pieces that tile `span` of `part`. `chunks` are all changes, in key order.
pub(super) fn divide<'m>(part: &'m Part, span: KeyRange, chunks: &'m [Chunk]) -> Vec<Piece<'m>> {
    // The chunk that begins before the span may reach into it.
    let first = chunks.partition_point(|it| it.first_key <= span.start).saturating_sub(1);
    let end = chunks.partition_point(|it| span.end.is_empty() || it.first_key < span.end);
    let (mut rest, mut start, mut pieces) = (&chunks[first..end], span.start, Vec::new());
    loop {
        let mut bytes = 0;
        let fitting = rest.iter().take(CHUNKS_MAX).take_while(|chunk| {
            let has_room = bytes < CHANGE_BYTES_MAX;
            bytes += chunk.bytes;
            has_room
        });
        let (chunks, later) = rest.split_at(fitting.count());
        let end = later.first().map_or(&span.end, |next| &next.first_key).clone();
        pieces.push(Piece { part, span: KeyRange::new(start, end.clone()), chunks, shares: 1 });
        if later.is_empty() {
            break;
        }
        (rest, start) = (later, end);
    }
    let shares = pieces.len() as u64;
    pieces.into_iter().map(|piece| Piece { shares, ..piece }).collect()
}
