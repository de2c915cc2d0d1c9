//! Values of the `raft` and `state` column families: a version byte, a CRC-32C of what follows, then
//! the fields.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::{CodecError, RangeDescriptor, RangeId, ReplicaId, StoreId, Timestamp};

use crate::format::command::{ProposalId, first_kind, payload_bytes, put_payload};
use crate::format::destroyed::{DestroyedSpans, Form};
use crate::format::log_id::{HardState, LogId};

const VERSION: u8 = 1;

/// Tags of the optional parts of an applied record: its side in a merge, safe point and destroyed history.
const TARGET: u8 = 1;
const SOURCE: u8 = 2;
const SAFE_POINT: u8 = 3;
const DESTROYED: u8 = 4;
const DESTROYED_LIST: u8 = 5;

/// Frames `body`: `version u8, crc32c u32, body`.
pub(crate) fn seal(body: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(5 + body.len());
    out.put_u8(VERSION);
    out.put_u32(crc32c::crc32c(body));
    out.put_slice(body);
    out.freeze()
}

/// Checks the frame that [`seal`] wrote, and returns a reader for the body.
pub(crate) fn open(what: &'static str, bytes: Bytes) -> Result<Reader, CodecError> {
    let mut reader = Reader::new(what, bytes);
    reader.version(VERSION)?;
    let sum = reader.u32()?;
    let body = reader.rest();
    if crc32c::crc32c(&body) != sum {
        return Err(CodecError::Malformed { what, why: "checksum does not match" });
    }
    Ok(Reader::new(what, body))
}

/// The membership of a group, as recorded in its log. It is joint while it has two voter sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) voter_sets: Vec<BTreeSet<ReplicaId>>,
    pub(crate) stores: BTreeMap<ReplicaId, StoreId>,
}

impl Members {
    pub(crate) fn of(descriptor: &RangeDescriptor) -> Self {
        Self {
            voter_sets: vec![descriptor.voters().map(|replica| replica.id).collect()],
            stores: descriptor.replicas.iter().map(|replica| (replica.id, replica.store)).collect(),
        }
    }

    pub(crate) fn encode_into(&self, out: &mut BytesMut) {
        out.put_u32(self.voter_sets.len() as u32);
        for set in &self.voter_sets {
            out.put_u32(set.len() as u32);
            for id in set {
                out.put_u64(id.get());
            }
        }
        out.put_u32(self.stores.len() as u32);
        for (id, store) in &self.stores {
            out.put_u64(id.get());
            out.put_u64(store.get());
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, CodecError> {
        let mut members = Members::default();
        for _ in 0..reader.u32()? {
            let mut set = BTreeSet::new();
            for _ in 0..reader.u32()? {
                let id = ReplicaId(reader.u64()?);
                if set.last().is_some_and(|last| *last >= id) {
                    return Err(reader.malformed("voters out of order"));
                }
                set.insert(id);
            }
            members.voter_sets.push(set);
        }
        for _ in 0..reader.u32()? {
            let id = ReplicaId(reader.u64()?);
            if members.stores.last_key_value().is_some_and(|(last, _)| *last >= id) {
                return Err(reader.malformed("members out of order"));
            }
            members.stores.insert(id, StoreId(reader.u64()?));
        }
        // openraft would invent a store for such a voter.
        let voters = members.voter_sets.iter();
        let at_home = |set: &BTreeSet<_>| set.iter().all(|id| members.stores.contains_key(id));
        if !voters.clone().all(|set| !set.is_empty() && at_home(set)) {
            return Err(reader.malformed("no voters, or voters without a store"));
        }
        Ok(members)
    }
}

/// What one log entry holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    /// Nothing: appended by openraft when a leader starts.
    Blank,
    /// A batch of commands ([`crate::format::command`]).
    Commands(Bytes),
    /// The group's new members.
    Members(Members),
}

/// The size of an entry before its payload.
const ENTRY_HEADER_BYTES: usize = 14;
const BLANK: u8 = 0;
const COMMANDS: u8 = 1;
const MEMBERS: u8 = 2;

/// An entry of `kind`, whose payload `write` appends. That takes about `bytes`.
fn seal_entry(term: u64, kind: u8, bytes: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::with_capacity(ENTRY_HEADER_BYTES + bytes);
    out.put_u8(VERSION);
    out.put_u32(0);
    out.put_u64(term);
    out.put_u8(kind);
    write(&mut out);
    let sum = crc32c::crc32c(&out[5..]);
    out[1..5].copy_from_slice(&sum.to_be_bytes());
    out.freeze()
}

/// Encodes an entry for the disk: `version, crc, term u64, kind u8, payload`. The index is in the key.
pub(crate) fn encode_entry(term: u64, payload: &Payload) -> Bytes {
    match payload {
        Payload::Blank => seal_entry(term, BLANK, 0, |_| {}),
        Payload::Commands(bytes) => {
            seal_entry(term, COMMANDS, bytes.len(), |it| it.put_slice(bytes))
        }
        Payload::Members(members) => seal_entry(term, MEMBERS, 64, |it| members.encode_into(it)),
    }
}

/// Reads what [`encode_entry`] wrote; commands share the buffer.
pub(crate) fn decode_entry(bytes: Bytes) -> Result<(u64, Payload), CodecError> {
    let mut reader = open("log entry", bytes)?;
    let term = reader.u64()?;
    let payload = match reader.u8()? {
        BLANK => Payload::Blank,
        COMMANDS => return Ok((term, Payload::Commands(reader.rest()))),
        MEMBERS => Payload::Members(Members::decode(&mut reader)?),
        _ => return Err(reader.malformed("unknown entry kind")),
    };
    reader.finish()?;
    Ok((term, payload))
}

/// An entry with commands, as [`encode_entry`] writes it. The proposer encodes it once, and the log, the messages and
/// apply share that form. Its checksum is verified only when it comes from the disk or the network.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CommandsEntry(Bytes);

impl CommandsEntry {
    /// Joins encoded `commands`.
    pub(crate) fn new(term: u64, id: ProposalId, commands: &[Bytes]) -> Self {
        let bytes = payload_bytes(commands);
        Self(seal_entry(term, COMMANDS, bytes, |out| put_payload(out, id, commands)))
    }

    /// Takes an entry that this process has encoded or verified. Returns it if it is of another kind.
    pub(crate) fn of_verified(entry: Bytes) -> Result<Self, Bytes> {
        match entry.get(ENTRY_HEADER_BYTES - 1) {
            Some(&COMMANDS) => Ok(Self(entry)),
            _ => Err(entry),
        }
    }

    pub(crate) fn payload(&self) -> Bytes {
        self.0.slice(ENTRY_HEADER_BYTES..)
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.0.len()
    }

    /// The encoded entry. Raft decides its `term`, which is normally the one that it was proposed in.
    pub(crate) fn encoded(&self, term: u64) -> Bytes {
        match peek_entry(&self.0) {
            Some((own, _)) if own == term => self.0.clone(),
            _ => encode_entry(term, &Payload::Commands(self.payload())),
        }
    }
}

/// The term of an encoded entry and the name of its kind. Reads only the header, so the checksum is not verified.
pub(crate) fn peek_entry(bytes: &[u8]) -> Option<(u64, &'static str)> {
    let (term, rest) = bytes.get(5..)?.split_first_chunk::<8>()?;
    let kind = match rest {
        [BLANK, ..] => "blank",
        [COMMANDS, payload @ ..] => first_kind(payload),
        [MEMBERS, ..] => "membership",
        _ => "unknown",
    };
    Some((u64::from_be_bytes(*term), kind))
}

pub(crate) fn encode_vote(vote: HardState) -> Bytes {
    let mut body = BytesMut::with_capacity(17);
    vote.encode_into(&mut body);
    seal(&body)
}

pub(crate) fn decode_vote(bytes: Bytes) -> Result<HardState, CodecError> {
    let mut reader = open("vote", bytes)?;
    let vote = HardState::decode(&mut reader)?;
    reader.finish()?;
    Ok(vote)
}

pub(crate) fn encode_position(position: LogId) -> Bytes {
    let mut body = BytesMut::with_capacity(16);
    position.encode_into(&mut body);
    seal(&body)
}

pub(crate) fn decode_position(bytes: Bytes) -> Result<LogId, CodecError> {
    let mut reader = open("log position", bytes)?;
    let position = LogId::decode(&mut reader)?;
    reader.finish()?;
    Ok(position)
}

/// A range's replica on this store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaRecord {
    /// This replica's id.
    pub(crate) id: ReplicaId,
    /// False for a replica created by a message, until its first snapshot. Such a replica has no log, does not
    /// campaign, and accepts data only by snapshot.
    pub(crate) initialised: bool,
    pub(crate) descriptor: RangeDescriptor,
}

impl ReplicaRecord {
    pub(crate) fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        body.put_u64(self.id.get());
        body.put_u8(self.initialised as u8);
        put_bytes(&mut body, &self.descriptor.encode());
        seal(&body)
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let mut reader = open("replica record", bytes)?;
        let id = ReplicaId(reader.u64()?);
        let initialised = reader.flag()?;
        let descriptor = RangeDescriptor::decode(reader.bytes()?)?;
        reader.finish()?;
        Ok(Self { id, initialised, descriptor })
    }
}

/// The applied state of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedRecord {
    pub(crate) position: Option<LogId>,
    /// The entry that set `members`.
    pub(crate) members_at: Option<LogId>,
    /// Shared, because each apply batch copies this record.
    pub(crate) members: Arc<Members>,
    /// The merge that the range takes part in.
    pub(crate) merging: Option<Merging>,
    /// The GC safe point. At or below it, only the newest version of a key is sure to exist. Zero if nothing was
    /// collected.
    pub(crate) safe_point: Timestamp,
    /// The history that was destroyed above the safe point.
    pub(crate) destroyed: Option<Arc<DestroyedSpans>>,
}

/// A prepared merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Merging {
    /// The placement driver's id for the merge.
    pub(crate) id: u64,
    /// The other range.
    pub(crate) with: RangeId,
    /// Its version when the merge was planned. Until it has a later one, the merge may still commit.
    pub(crate) with_version: u64,
    pub(crate) side: MergeSide,
}

/// A range's role in a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MergeSide {
    /// The left range, which absorbs the other. Its bounds and members are pinned.
    Target,
    /// The right range. It is frozen, and serves neither reads nor writes.
    Source,
}

impl AppliedRecord {
    /// True if the range is the source of a prepared merge.
    pub(crate) fn is_frozen(&self) -> bool {
        self.merging.is_some_and(|merging| merging.side == MergeSide::Source)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut body = BytesMut::with_capacity(128);
        LogId::encode_option_into(self.position, &mut body);
        LogId::encode_option_into(self.members_at, &mut body);
        self.members.encode_into(&mut body);
        // Without a merge nothing is written, which older builds can read.
        if let Some(Merging { id, with, with_version, side }) = self.merging {
            body.put_u8(if side == MergeSide::Target { TARGET } else { SOURCE });
            body.put_u64(id);
            body.put_u64(with.get());
            body.put_u64(with_version);
        }
        if self.safe_point != Timestamp::ZERO {
            body.put_u8(SAFE_POINT);
            body.put_u64(self.safe_point.get());
        }
        if let Some(destroyed) = &self.destroyed {
            body.put_u8(if destroyed.form == Form::Listed { DESTROYED_LIST } else { DESTROYED });
            destroyed.encode_into(&mut body);
        }
        seal(&body)
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let mut reader = open("applied record", bytes)?;
        let position = LogId::decode_option(&mut reader)?;
        let members_at = LogId::decode_option(&mut reader)?;
        let members = Arc::new(Members::decode(&mut reader)?);
        let (mut merging, mut safe_point, mut destroyed) = (None, Timestamp::ZERO, None);
        while reader.remaining() > 0 {
            match reader.u8()? {
                tag @ (DESTROYED | DESTROYED_LIST) => {
                    let form = if tag == DESTROYED { Form::Covering } else { Form::Listed };
                    destroyed = Some(Arc::new(DestroyedSpans::decode(form, &mut reader)?));
                    break;
                }
                SAFE_POINT if safe_point == Timestamp::ZERO => safe_point = reader.u64()?.into(),
                side if merging.is_none() && safe_point == Timestamp::ZERO => {
                    merging = Some(Merging::decode(side, &mut reader)?);
                    continue;
                }
                _ => return Err(reader.malformed("a part out of order")),
            }
            if safe_point == Timestamp::ZERO {
                return Err(reader.malformed("a safe point of zero"));
            }
        }
        reader.finish()?;
        Ok(Self { position, members_at, members, merging, safe_point, destroyed })
    }
}

impl Merging {
    fn decode(side: u8, reader: &mut Reader) -> Result<Self, CodecError> {
        let side = match side {
            TARGET => MergeSide::Target,
            SOURCE => MergeSide::Source,
            _ => return Err(reader.malformed("unknown side of a merge")),
        };
        let (id, with, with_version) = (reader.u64()?, RangeId(reader.u64()?), reader.u64()?);
        Ok(Self { id, with, with_version, side })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposed_entry_is_encoded_once_unless_its_term_changes() {
        let (id, commands) = (ProposalId { incarnation: 1, number: 2 }, ["a".into(), "b".into()]);
        let entry = CommandsEntry::new(5, id, &commands);
        let payload = Payload::Commands(crate::format::command::encode_payload(id, &commands));
        assert_eq!(entry.encoded(5).as_ptr(), entry.encoded(5).as_ptr());
        for term in [5, 6] {
            assert_eq!(decode_entry(entry.encoded(term)), Ok((term, payload.clone())));
        }
        assert!(CommandsEntry::of_verified(entry.encoded(5)) == Ok(entry));
        assert!(CommandsEntry::of_verified(encode_entry(5, &Payload::Blank)).is_err());
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn entries_round_trip_and_notice_damage() {
        for payload in [Payload::Blank, Payload::Commands(Bytes::from_static(b"abc"))] {
            let bytes = encode_entry(7, &payload);
            assert_eq!(decode_entry(bytes.clone()).unwrap(), (7, payload));
            for at in 0..bytes.len() {
                let mut damaged = bytes.to_vec();
                damaged[at] ^= 1;
                assert!(decode_entry(Bytes::from(damaged)).is_err(), "byte {at}");
            }
        }
    }

    /// Golden bytes: a change here breaks every store on disk, so it needs a new version byte.
    #[test]
    fn format_version_1_is_frozen() {
        let entry = encode_entry(2, &Payload::Commands(Bytes::from_static(b"x")));
        assert_eq!(&hex(&entry)[..2], "01");
        assert_eq!(&hex(&entry)[10..], "00000000000000020178");
        let vote = HardState { term: 3, candidate: ReplicaId(4), committed: true };
        assert_eq!(&hex(&encode_vote(vote))[10..], "0000000000000003000000000000000401");
        assert_eq!(decode_vote(encode_vote(vote)).unwrap(), vote);
    }

    #[test]
    fn members_come_in_order_and_once() {
        let decode = |ids: [u64; 2]| {
            let mut out = BytesMut::new();
            out.put_u32(1);
            out.put_u32(2);
            ids.iter().for_each(|id| out.put_u64(*id));
            out.put_u32(2);
            [1, 7, 2, 8].iter().for_each(|number| out.put_u64(*number));
            Members::decode(&mut Reader::new("members", out.freeze()))
        };
        assert!(decode([1, 2]).is_ok());
        assert!(decode([2, 1]).is_err() && decode([2, 2]).is_err());
        assert!(decode([1, 3]).is_err(), "a voter without a store");
    }

    #[test]
    fn applied_records_round_trip() {
        let mut record = AppliedRecord::default();
        assert_eq!(AppliedRecord::decode(record.encode()).unwrap(), record);
        record.position = Some(LogId { term: 5, index: 9 });
        record.members_at = Some(LogId { term: 1, index: 0 });
        record.members = Arc::new(Members {
            voter_sets: vec![[ReplicaId(1), ReplicaId(2)].into()],
            stores: [1, 2].map(|id| (ReplicaId(id), StoreId(id + 2))).into(),
        });
        assert_eq!(AppliedRecord::decode(record.encode()).unwrap(), record);
        for side in [MergeSide::Target, MergeSide::Source] {
            record.merging = Some(Merging { id: 5, with: RangeId(6), with_version: 7, side });
            for safe_point in [0, 8] {
                record.safe_point = Timestamp(safe_point);
                assert_eq!(AppliedRecord::decode(record.encode()).unwrap(), record);
            }
        }
        record.merging = None;
        assert_eq!(AppliedRecord::decode(record.encode()).unwrap(), record);
    }
}
