//! The payload of an entry: commands that the leader has evaluated. Each carries the term and epoch of its evaluation,
//! so that apply can reject stale ones.
//!
//! ```text
//! entry   = version u8, proposer incarnation u64, proposal u64, command*
//! command = kind u8, term u64, conf_ver u64, version u64, body
//! body    = write: WriteBatch | split: key, right id, leader store, (store, replica)* | barrier | checksum
//!         | safe point: timestamp | conditional delete: rows | destroy: timestamp, WriteBatch | fence keyspaces
//!         | prepare source, prepare target: merge id, other range and its version
//!         | commit merge: merge id, right descriptor | roll back merge: merge id, epoch
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::{
    CodecError, Feature, RangeDescriptor, RangeEpoch, RangeId, ReplicaId, StoreId, Timestamp,
    WriteBatch,
};

use crate::format::conditional_delete;
use crate::format::conditional_delete::ConditionalDelete;
use crate::format::destroyed::Form;

const VERSION: u8 = 1;
const WRITE: u8 = 1;
const SPLIT: u8 = 2;
const BARRIER: u8 = 3;
const CHECKSUM: u8 = 4;
const PREPARE_SOURCE: u8 = 5;
const PREPARE_TARGET: u8 = 6;
const COMMIT_MERGE: u8 = 7;
const ROLLBACK_MERGE: u8 = 8;
const SAFE_POINT: u8 = 9;
const CONDITIONAL_DELETE: u8 = 10;
const DESTROY: u8 = 11;
const FENCE_KEYSPACES: u8 = 12;
const DESTROY_LISTED: u8 = 13;

/// Identifies one proposal in one incarnation of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ProposalId {
    pub(crate) incarnation: u64,
    pub(crate) number: u64,
}

/// The term and epoch under which a command was evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Evaluated {
    pub(crate) term: u64,
    pub(crate) epoch: RangeEpoch,
}

/// The parameters of a split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SplitCommand {
    /// First key of the right range: a memcomparable encoding.
    pub(crate) key: Bytes,
    pub(crate) right: RangeId,
    pub(crate) replicas: Vec<(StoreId, ReplicaId)>,
    /// The proposer's store: where the right range's first leader is.
    pub(crate) leader: StoreId,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Body {
    Write(WriteBatch),
    Split(SplitCommand),
    /// A no-op. Once it is applied, so is every earlier command.
    Barrier,
    /// Changes no data. Every replica computes its checksums at this entry.
    Checksum,
    /// Freezes the source of a merge: it serves no reads or writes from here on.
    PrepareSource {
        merge: u64,
        with: RangeId,
        with_version: u64,
    },
    /// Pins the bounds and members of the target of a merge.
    PrepareTarget {
        merge: u64,
        with: RangeId,
        with_version: u64,
    },
    /// Merges the right neighbour, which is frozen on every store, into this range.
    CommitMerge {
        merge: u64,
        right: RangeDescriptor,
    },
    /// Cancels a merge, even if its prepare arrives later.
    RollbackMerge {
        merge: u64,
        planned: RangeEpoch,
    },
    /// Raises the GC safe point.
    SafePoint(Timestamp),
    /// Deletes each row that is unchanged since the leader read it.
    ConditionalDelete(Vec<ConditionalDelete>),
    /// A write whose range deletions destroy history at this timestamp. It needs `FeatureLevel::FEED`.
    Destroy(Timestamp, WriteBatch, Form),
    /// Raises the epoch version, to at least that of a range with keyspaces. It needs `FeatureLevel::MIGRATION`.
    FenceKeyspaces,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Command {
    pub(crate) evaluated: Evaluated,
    pub(crate) body: Body,
}

impl Command {
    pub(crate) fn encode(&self) -> Bytes {
        let size = match &self.body {
            Body::Write(batch) => batch.size_bytes() + 12 * batch.mutations.len(),
            Body::ConditionalDelete(rows) => conditional_delete::size_bytes(rows),
            _ => 128,
        };
        let mut out = BytesMut::with_capacity(32 + size);
        out.put_u8(match self.body {
            Body::Write(_) => WRITE,
            Body::Split(_) => SPLIT,
            Body::Barrier => BARRIER,
            Body::Checksum => CHECKSUM,
            Body::PrepareSource { .. } => PREPARE_SOURCE,
            Body::PrepareTarget { .. } => PREPARE_TARGET,
            Body::CommitMerge { .. } => COMMIT_MERGE,
            Body::RollbackMerge { .. } => ROLLBACK_MERGE,
            Body::SafePoint(_) => SAFE_POINT,
            Body::ConditionalDelete(_) => CONDITIONAL_DELETE,
            Body::Destroy(.., Form::Covering) => DESTROY,
            Body::Destroy(.., Form::Listed) => DESTROY_LISTED,
            Body::FenceKeyspaces => FENCE_KEYSPACES,
        });
        out.put_u64(self.evaluated.term);
        out.put_u64(self.evaluated.epoch.conf_ver);
        out.put_u64(self.evaluated.epoch.version);
        match &self.body {
            Body::Write(batch) => batch.encode_into(&mut out),
            Body::Split(split) => {
                put_bytes(&mut out, &split.key);
                out.put_u64(split.right.get());
                out.put_u64(split.leader.get());
                out.put_u32(split.replicas.len() as u32);
                for (store, replica) in &split.replicas {
                    out.put_u64(store.get());
                    out.put_u64(replica.get());
                }
            }
            Body::Barrier | Body::Checksum | Body::FenceKeyspaces => {}
            Body::PrepareSource { merge, with, with_version }
            | Body::PrepareTarget { merge, with, with_version } => {
                out.put_u64(*merge);
                out.put_u64(with.get());
                out.put_u64(*with_version);
            }
            Body::CommitMerge { merge, right } => {
                out.put_u64(*merge);
                put_bytes(&mut out, &right.encode());
            }
            Body::RollbackMerge { merge, planned } => {
                out.put_u64(*merge);
                out.put_u64(planned.conf_ver);
                out.put_u64(planned.version);
            }
            Body::SafePoint(ts) => out.put_u64(ts.get()),
            Body::ConditionalDelete(rows) => conditional_delete::encode_into(rows, &mut out),
            Body::Destroy(ts, batch, _) => {
                out.put_u64(ts.get());
                batch.encode_into(&mut out);
            }
        }
        out.freeze()
    }

    /// The feature that a build needs to apply this command, unless the first release could.
    pub(crate) fn feature(&self) -> Option<Feature> {
        match self.body {
            Body::Write(_) | Body::Split(_) | Body::Barrier | Body::Checksum => None,
            Body::PrepareSource { .. }
            | Body::PrepareTarget { .. }
            | Body::CommitMerge { .. }
            | Body::RollbackMerge { .. } => Some(Feature::Merge),
            Body::SafePoint(_) | Body::ConditionalDelete(_) => Some(Feature::GarbageCollection),
            // `Replica::propose_destroy` checks its level.
            Body::Destroy(..) => None,
            // The placement leader checks its level.
            Body::FenceKeyspaces => None,
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, CodecError> {
        let kind = reader.u8()?;
        let term = reader.u64()?;
        let epoch = RangeEpoch { conf_ver: reader.u64()?, version: reader.u64()? };
        let body = match kind {
            WRITE => Body::Write(WriteBatch::decode(reader)?),
            SPLIT => {
                // Copy the key: two descriptors keep it, and would otherwise keep the whole entry in memory.
                let key = Bytes::copy_from_slice(&reader.bytes()?);
                let right = RangeId(reader.u64()?);
                let leader = StoreId(reader.u64()?);
                let mut replicas = Vec::new();
                for _ in 0..reader.u32()? {
                    replicas.push((StoreId(reader.u64()?), ReplicaId(reader.u64()?)));
                }
                Body::Split(SplitCommand { key, right, replicas, leader })
            }
            BARRIER => Body::Barrier,
            CHECKSUM => Body::Checksum,
            FENCE_KEYSPACES => Body::FenceKeyspaces,
            PREPARE_SOURCE | PREPARE_TARGET => {
                let (merge, with, with_version) =
                    (reader.u64()?, RangeId(reader.u64()?), reader.u64()?);
                match kind {
                    PREPARE_SOURCE => Body::PrepareSource { merge, with, with_version },
                    _ => Body::PrepareTarget { merge, with, with_version },
                }
            }
            COMMIT_MERGE => {
                let merge = reader.u64()?;
                Body::CommitMerge { merge, right: RangeDescriptor::decode(reader.bytes()?)? }
            }
            ROLLBACK_MERGE => {
                let merge = reader.u64()?;
                let planned = RangeEpoch { conf_ver: reader.u64()?, version: reader.u64()? };
                Body::RollbackMerge { merge, planned }
            }
            SAFE_POINT => Body::SafePoint(Timestamp(reader.u64()?)),
            CONDITIONAL_DELETE => Body::ConditionalDelete(conditional_delete::decode(reader)?),
            DESTROY | DESTROY_LISTED => {
                let form = if kind == DESTROY { Form::Covering } else { Form::Listed };
                Body::Destroy(Timestamp(reader.u64()?), WriteBatch::decode(reader)?, form)
            }
            // A newer build wrote this. Skipping it would make this replica differ from the others.
            _ => return Err(reader.malformed("unknown command")),
        };
        Ok(Self { evaluated: Evaluated { term, epoch }, body })
    }
}

/// The size of the payload that [`put_payload`] writes.
pub(super) fn payload_bytes(commands: &[Bytes]) -> usize {
    17 + commands.iter().map(Bytes::len).sum::<usize>()
}

/// Joins encoded commands into one entry's payload.
pub(super) fn put_payload(out: &mut BytesMut, id: ProposalId, commands: &[Bytes]) {
    out.put_u8(VERSION);
    out.put_u64(id.incarnation);
    out.put_u64(id.number);
    commands.iter().for_each(|command| out.put_slice(command));
}

#[cfg(test)]
pub(crate) fn encode_payload(id: ProposalId, commands: &[Bytes]) -> Bytes {
    let mut out = BytesMut::new();
    put_payload(&mut out, id, commands);
    out.freeze()
}

/// The name of the first command in an entry's payload. Nothing is decoded.
pub(crate) fn first_kind(payload: &[u8]) -> &'static str {
    // The kind follows the version and the proposal id.
    match payload.get(17).copied() {
        Some(WRITE) => "write",
        Some(SPLIT) => "split",
        Some(BARRIER) => "barrier",
        Some(CHECKSUM) => "checksum",
        Some(PREPARE_SOURCE | PREPARE_TARGET) => "prepare_merge",
        Some(COMMIT_MERGE) => "commit_merge",
        Some(ROLLBACK_MERGE) => "rollback_merge",
        Some(SAFE_POINT) => "safe_point",
        Some(CONDITIONAL_DELETE) => "conditional_delete",
        Some(DESTROY) => "destroy",
        Some(FENCE_KEYSPACES) => "fence_keyspaces",
        _ => "unknown",
    }
}

/// Decodes an entry's payload.
pub(crate) fn decode_payload(bytes: Bytes) -> Result<(ProposalId, Vec<Command>), CodecError> {
    let mut reader = Reader::new("commands", bytes);
    reader.version(VERSION)?;
    let id = ProposalId { incarnation: reader.u64()?, number: reader.u64()? };
    let mut commands = Vec::new();
    while reader.remaining() > 0 {
        commands.push(Command::decode(&mut reader)?);
    }
    Ok((id, commands))
}

#[cfg(test)]
mod tests {
    use cribwork_types::Cf;

    use super::*;

    #[test]
    fn payloads_round_trip() {
        let evaluated = Evaluated { term: 4, epoch: RangeEpoch { conf_ver: 1, version: 2 } };
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, "k", "v");
        let split = SplitCommand {
            key: Bytes::from_static(b"m"),
            right: RangeId(9),
            replicas: vec![(StoreId(1), ReplicaId(10)), (StoreId(2), ReplicaId(11))],
            leader: StoreId(1),
        };
        let right = RangeDescriptor { id: RangeId(9), ..RangeDescriptor::default() };
        let bodies = [
            Body::Write(batch),
            Body::Split(split),
            Body::Barrier,
            Body::Checksum,
            Body::PrepareSource { merge: 3, with: RangeId(4), with_version: 5 },
            Body::PrepareTarget { merge: 3, with: RangeId(9), with_version: 6 },
            Body::CommitMerge { merge: 3, right },
            Body::RollbackMerge { merge: 3, planned: evaluated.epoch },
            Body::SafePoint(Timestamp(7)),
            Body::Destroy(Timestamp(8), WriteBatch::new(), Form::Covering),
            Body::Destroy(Timestamp(8), WriteBatch::new(), Form::Listed),
            Body::ConditionalDelete(vec![ConditionalDelete {
                cf: Cf::Raw,
                key: "k".into(),
                head: "v".into(),
            }]),
        ];
        let commands: Vec<Command> = bodies.map(|body| Command { evaluated, body }).into();
        let encoded: Vec<Bytes> = commands.iter().map(Command::encode).collect();
        let id = ProposalId { incarnation: 7, number: 8 };
        let payload = encode_payload(id, &encoded);
        assert_eq!(decode_payload(payload.clone()).unwrap(), (id, commands));
        for length in 0..17 {
            assert!(decode_payload(payload.slice(..length)).is_err());
        }
    }

    #[test]
    fn an_unknown_command_is_refused_not_skipped() {
        let mut payload = encode_payload(ProposalId { incarnation: 1, number: 1 }, &[]).to_vec();
        payload.extend_from_slice(&[200; 40]);
        assert!(decode_payload(Bytes::from(payload)).is_err());
    }
}
