//! The messages of leader discovery: queries for the leaders of many ranges, and the hints that answer them.

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_types::codec::Reader;
use cribwork_types::{CodecError, RangeId, ReplicaId};

const VERSION: u8 = 1;

/// The maximum number of ranges in one message.
pub(crate) const RANGES_MAX: usize = 4096;

/// States that `leader` leads `range` in `term`. Without a leader: the sender knows of `term` and does not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderHint {
    pub(crate) range: RangeId,
    pub(crate) leader: Option<ReplicaId>,
    pub(crate) term: u64,
}

/// A replica's query for its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderQuery {
    pub(crate) range: RangeId,
    pub(crate) replica: ReplicaId,
    pub(crate) applied: u64,
}

/// Encodes queries: `version u8, (range u64, replica u64, applied index u64)*`.
pub(crate) fn encode_query(lost: &[LeaderQuery]) -> Bytes {
    encode(lost.iter().map(|it| [it.range.get(), it.replica.get(), it.applied]))
}

pub(crate) fn decode_query(payload: Bytes) -> Result<Vec<LeaderQuery>, CodecError> {
    decode("question", payload, |[range, replica, applied]| LeaderQuery {
        range: RangeId(range),
        replica: ReplicaId(replica),
        applied,
    })
}

/// Encodes hints: `version u8, (range u64, leader u64 or 0 if the sender does not lead, term u64)*`.
pub(crate) fn encode_hints(hints: &[LeaderHint]) -> Bytes {
    let leader = |hint: &LeaderHint| hint.leader.map_or(0, ReplicaId::get);
    encode(hints.iter().map(|it| [it.range.get(), leader(it), it.term]))
}

pub(crate) fn decode_hints(payload: Bytes) -> Result<Vec<LeaderHint>, CodecError> {
    decode("claims", payload, |[range, leader, term]| LeaderHint {
        range: RangeId(range),
        leader: (leader != 0).then_some(ReplicaId(leader)),
        term,
    })
}

fn encode(rows: impl ExactSizeIterator<Item = [u64; 3]>) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + 24 * rows.len());
    out.put_u8(VERSION);
    rows.flatten().for_each(|number| out.put_u64(number));
    out.freeze()
}

/// Decodes at most [`RANGES_MAX`] rows. A longer message is malformed.
fn decode<T>(
    what: &'static str,
    payload: Bytes,
    row: impl Fn([u64; 3]) -> T,
) -> Result<Vec<T>, CodecError> {
    let mut rows = Vec::new();
    let mut reader = Reader::new(what, payload);
    reader.version(VERSION)?;
    while reader.remaining() > 0 && rows.len() < RANGES_MAX {
        rows.push(row([reader.u64()?, reader.u64()?, reader.u64()?]));
    }
    reader.finish()?;
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use cribwork_fuzz::{Shape, target};

    use super::*;

    #[test]
    fn leads_messages() {
        let lost = LeaderQuery { range: RangeId(1), replica: ReplicaId(9), applied: 5 };
        let hint = LeaderHint { range: RangeId(7), leader: Some(ReplicaId(71)), term: 3 };
        let seeds = [encode_query(&[lost, lost]), encode_hints(&[hint, hint])];
        target("leads_messages").seeds(seeds).run(|bytes| {
            let question = decode_query(Bytes::copy_from_slice(bytes));
            let hints = decode_hints(Bytes::copy_from_slice(bytes));
            if let Ok(lost) = &question {
                assert_eq!(encode_query(lost), bytes);
            }
            if let Ok(hints) = &hints {
                assert_eq!(encode_hints(hints), bytes);
            }
            let lengths = (question.map(|it| it.len().min(3)), hints.map(|it| it.len().min(3)));
            Shape::of(&(lengths.0.ok(), lengths.1.ok()))
        });
    }

    #[test]
    fn queries_and_hints_round_trip() {
        let lost = LeaderQuery { range: RangeId(u64::MAX), replica: ReplicaId(9), applied: 5 };
        assert_eq!(decode_query(encode_query(&[lost; 3])), Ok(vec![lost; 3]));
        let hint = LeaderHint { range: RangeId(7), leader: Some(ReplicaId(71)), term: 3 };
        let none = LeaderHint { leader: None, ..hint };
        assert_eq!(decode_hints(encode_hints(&[hint, none])), Ok(vec![hint, none]));
        for damaged in [&b""[..], &[2], &[VERSION, 1, 2]] {
            let damaged = Bytes::copy_from_slice(damaged);
            assert!(decode_query(damaged.clone()).is_err());
            assert!(decode_hints(damaged).is_err());
        }
    }
}
