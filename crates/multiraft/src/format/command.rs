//! What an entry's payload holds: commands that were evaluated by the leader, each with the term and
//! epoch it was evaluated under, so that apply can refuse what is stale.
//!
//! ```text
//! entry   = version u8, proposer nonce u64, proposal u64, command*
//! command = kind u8, term u64, conf_ver u64, version u64, body
//! body    = write: WriteBatch | split: key, right id, leader store, (store, replica)* | barrier | fingerprint
//!         | safe point: timestamp | delete stale: rows ([`crate::format::conditional_delete`])
//!         | freeze, pin: merge id, other range and its version | absorb: merge id, right descriptor | abandon: merge id, epoch
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::{
    CodecError, Feature, RangeDescriptor, RangeEpoch, RangeId, ReplicaId, StoreId, Timestamp,
    WriteBatch,
};

use crate::format::conditional_delete;
use crate::format::conditional_delete::ConditionalDelete;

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

/// Names one proposal in one life of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ProposalId {
    pub(crate) incarnation: u64,
    pub(crate) number: u64,
}

/// Under what a command was evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Evaluated {
    pub(crate) term: u64,
    pub(crate) epoch: RangeEpoch,
}

/// What a split makes.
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
    /// Nothing: once applied, the proposer's state holds every earlier command.
    Barrier,
    /// Nothing to the data: every replica takes the checksum of what it holds behind this entry.
    Checksum,
    /// The range is about to be absorbed by its left neighbour: nothing is read or written from here on.
    PrepareSource {
        merge: u64,
        with: RangeId,
        with_version: u64,
    },
    /// The range is about to absorb its right neighbour: its bounds and members stay as they are.
    PrepareTarget {
        merge: u64,
        with: RangeId,
        with_version: u64,
    },
    /// The range absorbs its right neighbour, which is frozen on every store.
    CommitMerge {
        merge: u64,
        right: RangeDescriptor,
    },
    /// The merge does not take place: neither now, nor if what began it comes late.
    RollbackMerge {
        merge: u64,
        planned: RangeEpoch,
    },
    /// From here on, versions at or below it that a newer one at or below it hides may go.
    SafePoint(Timestamp),
    /// These rows go, each if it is still what it was when the leader looked.
    ConditionalDelete(Vec<ConditionalDelete>),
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
            Body::Barrier | Body::Checksum => {}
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
        }
        out.freeze()
    }

    /// What a build has to know to apply this, if the first did not.
    pub(crate) fn feature(&self) -> Option<Feature> {
        match self.body {
            Body::Write(_) | Body::Split(_) | Body::Barrier | Body::Checksum => None,
            Body::PrepareSource { .. }
            | Body::PrepareTarget { .. }
            | Body::CommitMerge { .. }
            | Body::RollbackMerge { .. } => Some(Feature::Merge),
            Body::SafePoint(_) | Body::ConditionalDelete(_) => Some(Feature::GarbageCollection),
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, CodecError> {
        let kind = reader.u8()?;
        let term = reader.u64()?;
        let epoch = RangeEpoch { conf_ver: reader.u64()?, version: reader.u64()? };
        let body = match kind {
            WRITE => Body::Write(WriteBatch::decode(reader)?),
            SPLIT => {
                // A copy: two ranges keep it, and with it they would keep all of the entry.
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
            // A newer build wrote this. Skipping it would make this replica differ from the others.
            _ => return Err(reader.malformed("unknown command")),
        };
        Ok(Self { evaluated: Evaluated { term, epoch }, body })
    }
}

/// Joins encoded commands into one entry's payload.
pub(crate) fn encode_payload(id: ProposalId, commands: &[Bytes]) -> Bytes {
    let size: usize = commands.iter().map(Bytes::len).sum();
    let mut out = BytesMut::with_capacity(17 + size);
    out.put_u8(VERSION);
    out.put_u64(id.incarnation);
    out.put_u64(id.number);
    for command in commands {
        out.put_slice(command);
    }
    out.freeze()
}

/// Takes an entry's payload apart.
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
