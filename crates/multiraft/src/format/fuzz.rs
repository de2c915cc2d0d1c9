//! Fuzz targets for log entries, replica state and liveness heartbeats.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_fuzz::{Shape, target};
use cribwork_testkit::ManualRuntime;
use cribwork_types::{
    Cf, KeyRange, RangeDescriptor, RangeEpoch, RangeId, ReplicaDescriptor, ReplicaId, ReplicaRole,
    StoreId, Timestamp, WriteBatch, key,
};

use crate::format::command::{
    Body, Command, Evaluated, ProposalId, SplitCommand, decode_payload, encode_payload,
};
use crate::format::conditional_delete::ConditionalDelete;
use crate::format::destroyed::tests::destroyed;
use crate::format::destroyed::{DestroyedSpans, Form};
use crate::format::log_id::{HardState, LogId};
use crate::format::records;
use crate::format::records::{AppliedRecord, Members, MergeSide, Merging, Payload, ReplicaRecord};
use crate::lease::liveness::Liveness;
use crate::lease::support::Support;
use crate::machine::effect::{Effect, RangeState};
use crate::machine::outcome::ProposalOutcome;

/// Repairs the checksum of a sealed record.
pub(crate) fn seal(bytes: &mut [u8]) {
    if bytes.len() >= 5 {
        let sum = crc32c::crc32c(&bytes[5..]);
        bytes[1..5].copy_from_slice(&sum.to_be_bytes());
    }
}

fn commands() -> Vec<Command> {
    let evaluated = Evaluated { term: 4, epoch: RangeEpoch { conf_ver: 1, version: 2 } };
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, "key", "value");
    batch.delete(Cf::Lock, "key");
    batch.delete_range(Cf::Write, KeyRange::new("a", "b"));
    let split = SplitCommand {
        key: key::encode(b"m").into(),
        right: RangeId(9),
        replicas: vec![(StoreId(1), ReplicaId(10)), (StoreId(2), ReplicaId(11))],
        leader: StoreId(1),
    };
    let stale = ConditionalDelete { cf: Cf::Raw, key: "key".into(), head: "va".into() };
    let bodies = [
        Body::Write(batch),
        Body::Split(split),
        Body::Barrier,
        Body::SafePoint(Timestamp(5)),
        Body::Destroy(Timestamp(6), WriteBatch::new(), Form::Covering),
        Body::Destroy(Timestamp(6), WriteBatch::new(), Form::Listed),
        Body::FenceKeyspaces,
        Body::ConditionalDelete(vec![stale]),
    ];
    bodies.map(|body| Command { evaluated, body }).into()
}

pub(crate) fn payload() -> Bytes {
    let encoded: Vec<Bytes> = commands().iter().map(Command::encode).collect();
    encode_payload(ProposalId { incarnation: 7, number: 8 }, &encoded)
}

pub(crate) fn members() -> Members {
    Members {
        voter_sets: vec![[ReplicaId(1), ReplicaId(2)].into(), [ReplicaId(3)].into()],
        stores: [1, 2, 3].map(|id| (ReplicaId(id), StoreId(id))).into(),
    }
}

pub(crate) fn descriptor() -> RangeDescriptor {
    use ReplicaRole::{Incoming, Learner, Outgoing, Voter};
    let replica = |(id, role)| ReplicaDescriptor { id: ReplicaId(id), store: StoreId(id), role };
    RangeDescriptor {
        id: RangeId(7),
        span: KeyRange::new(key::encode(b"a"), key::encode(b"m")),
        epoch: RangeEpoch::INITIAL,
        replicas: [(1, Voter), (2, Outgoing), (3, Incoming), (4, Learner)].map(replica).into(),
    }
}

pub(crate) fn applied() -> AppliedRecord {
    let at = |index| Some(LogId { term: 5, index });
    AppliedRecord {
        position: at(9),
        members_at: at(0),
        members: members().into(),
        ..AppliedRecord::default()
    }
}

#[test]
fn commands_of_an_entry() {
    let whole = payload();
    let each = commands().into_iter().map(|command| {
        encode_payload(ProposalId { incarnation: 1, number: 2 }, &[command.encode()])
    });
    target("commands_of_an_entry").seed(&whole).seeds(each).run(|bytes| {
        let decoded = decode_payload(Bytes::copy_from_slice(bytes));
        if let Ok((id, commands)) = &decoded {
            let encoded: Vec<Bytes> = commands.iter().map(Command::encode).collect();
            assert_eq!(encode_payload(*id, &encoded), bytes, "a payload has one encoding");
        }
        Shape::decoded(&decoded, |(_, commands)| commands.len())
    });
}

#[test]
fn log_entries() {
    let payloads = [Payload::Blank, Payload::Commands(payload()), Payload::Members(members())];
    let seeds = payloads.map(|payload| records::encode_entry(3, &payload));
    target("log_entries").seeds(seeds).repair(seal).run(|bytes| {
        let decoded = records::decode_entry(Bytes::copy_from_slice(bytes));
        if let Ok((term, payload)) = &decoded {
            assert_eq!(records::encode_entry(*term, payload), bytes, "one encoding");
        }
        Shape::decoded(&decoded, |(_, payload)| match payload {
            Payload::Members(members) => 1 + members.voter_sets.len() + members.stores.len(),
            Payload::Commands(_) => 1 << 20,
            Payload::Blank => 0,
        })
    });
}

#[test]
fn replica_records() {
    let record = |initialised| {
        ReplicaRecord { id: ReplicaId(4), initialised, descriptor: descriptor() }.encode()
    };
    target("replica_records").seeds([record(true), record(false)]).repair(seal).run(|bytes| {
        let decoded = ReplicaRecord::decode(Bytes::copy_from_slice(bytes));
        if let Ok(record) = &decoded {
            assert_eq!(record.encode(), bytes, "a record has one encoding");
        }
        Shape::decoded(&decoded, |record| record.descriptor.replicas.len())
    });
}

#[test]
fn applied_records() {
    let merging = Merging { id: 7, with: RangeId(9), with_version: 3, side: MergeSide::Source };
    let merging = AppliedRecord { merging: Some(merging), ..applied() };
    let collected = AppliedRecord {
        safe_point: Timestamp(6),
        destroyed: destroyed(Form::Covering, 7, "a", "b"),
        ..merging.clone()
    };
    let list =
        DestroyedSpans::join(collected.destroyed.clone(), destroyed(Form::Listed, 8, "c", ""));
    let listed = AppliedRecord { destroyed: list, ..applied() };
    let seeds =
        [AppliedRecord::default(), applied(), merging, collected, listed].map(|it| it.encode());
    target("applied_records").seeds(seeds).repair(seal).run(|bytes| {
        let decoded = AppliedRecord::decode(Bytes::copy_from_slice(bytes));
        if let Ok(record) = &decoded {
            assert_eq!(record.encode(), bytes, "a record has one encoding");
        }
        Shape::decoded(&decoded, |record| record.members.voter_sets.len())
    });
}

/// Entries one after the other, as a group commits them.
fn log() -> Vec<Bytes> {
    let evaluated = Evaluated { term: 3, epoch: RangeEpoch::INITIAL };
    let split = SplitCommand {
        key: key::encode(b"c").into(),
        right: RangeId(9),
        replicas: [1, 2, 3].map(|id| (StoreId(id), ReplicaId(id + 10))).into(),
        leader: StoreId(1),
    };
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, key::encode(b"b"), "value");
    let commands = |body| {
        let command = Command { evaluated, body }.encode();
        let payload = encode_payload(ProposalId { incarnation: 1, number: 2 }, &[command]);
        records::encode_entry(3, &Payload::Commands(payload))
    };
    vec![
        records::encode_entry(3, &Payload::Blank),
        commands(Body::Write(batch)),
        commands(Body::Split(split)),
        records::encode_entry(3, &Payload::Members(members())),
        commands(Body::Barrier),
    ]
}

/// A log that commits one merge, and prepares and rolls back another.
fn merges() -> Vec<Bytes> {
    let (with, with_version) = (RangeId(9), 1);
    let mut right = range_state().descriptor.as_ref().clone();
    right.id = with;
    right.span = KeyRange::new(right.span.end.clone(), key::encode(b"z"));
    let rollback_merge =
        Body::RollbackMerge { merge: 8, planned: RangeEpoch { conf_ver: 1, version: 3 } };
    let bodies = [
        (RangeEpoch::INITIAL, Body::PrepareTarget { merge: 7, with, with_version }),
        (RangeEpoch::INITIAL, Body::CommitMerge { merge: 7, right }),
        (
            RangeEpoch { conf_ver: 1, version: 2 },
            Body::PrepareSource { merge: 8, with, with_version },
        ),
        (RangeEpoch::INITIAL, rollback_merge),
    ];
    let entry = |(epoch, body)| {
        let command = Command { evaluated: Evaluated { term: 3, epoch }, body }.encode();
        let payload = encode_payload(ProposalId { incarnation: 1, number: 2 }, &[command]);
        records::encode_entry(3, &Payload::Commands(payload))
    };
    bodies.into_iter().map(entry).collect()
}

/// A range of three voters that all entries of [`log`] fit.
fn range_state() -> RangeState {
    let mut descriptor = descriptor();
    descriptor.replicas.truncate(3);
    descriptor.replicas.iter_mut().for_each(|replica| replica.role = ReplicaRole::Voter);
    let members = Members::of(&descriptor);
    let applied = AppliedRecord { members: members.into(), ..AppliedRecord::default() };
    RangeState { descriptor: Arc::new(descriptor), applied }
}

/// Applies one committed entry, and returns a short description of its effect.
fn apply(state: &mut RangeState, position: LogId, payload: Payload) -> String {
    let before = state.descriptor.clone();
    match payload {
        Payload::Blank => "blank".to_owned(),
        Payload::Members(members) => {
            state.members(position, members.clone());
            let now = &state.descriptor;
            assert_eq!(now.epoch.conf_ver, before.epoch.conf_ver + 1, "a later membership");
            assert_eq!(now.replicas.len(), members.stores.len(), "each member, and once");
            let votes = |id: &ReplicaId| now.replica(*id).is_some_and(|it| it.role.votes());
            assert!(members.voter_sets.iter().flatten().all(votes), "{now:?} of {members:?}");
            format!("members {} {}", now.is_joint(), now.replicas.len())
        }
        Payload::Commands(bytes) => match decode_payload(bytes) {
            Err(error) => error.to_string(),
            Ok((_, commands)) => {
                let done =
                    commands.into_iter().map(|command| match state.command(position, command) {
                        Ok(Effect::Nothing) => "nothing",
                        Ok(Effect::Checksum) => "fingerprint",
                        Ok(Effect::Changed) => "changed",
                        Ok(Effect::Absorbed(right)) => {
                            assert_eq!(right.span.start, before.span.end, "its neighbour");
                            "absorbed"
                        }
                        Ok(Effect::Write(_)) => "write",
                        Ok(Effect::ConditionalDelete(_)) => "delete stale",
                        Ok(Effect::Split(split)) => {
                            assert_eq!(split.left.span.end, split.right.span.start, "no gap");
                            assert_eq!(split.right.span.end, before.span.end, "nothing is lost");
                            assert!(split.left.epoch.version > before.epoch.version);
                            assert!(
                                split.seed(StoreId(1), true).is_some(),
                                "the proposer has a part"
                            );
                            "split"
                        }
                        Err(ProposalOutcome::StaleEpoch(_)) => "stale epoch",
                        Err(ProposalOutcome::StaleLeader) => "stale leader",
                        Err(ProposalOutcome::Refused(why)) => why,
                        Err(other) => panic!("no command ends like this: {other:?}"),
                    });
                done.collect::<Vec<_>>().join(", ")
            }
        },
    }
}

/// Repairs the checksum of each length-prefixed entry.
fn seal_each(bytes: &mut [u8]) {
    let mut at = 0;
    while let Some(length) = bytes.get(at..at + 2) {
        let length = usize::from(length[0]) << 8 | usize::from(length[1]);
        let Some(entry) = bytes.get_mut(at + 2..at + 2 + length) else { return };
        seal(entry);
        at += 2 + length;
    }
}

#[test]
fn committed_entries() {
    let joined = |entries: &[Bytes]| -> Vec<u8> {
        let length = |entry: &Bytes| (entry.len() as u16).to_be_bytes();
        entries.iter().flat_map(|entry| [&length(entry)[..], entry].concat()).collect()
    };
    let seeds: Vec<_> = log().iter().map(|entry| joined(std::slice::from_ref(entry))).collect();
    let whole = [joined(&log()), joined(&merges())];
    target("committed_entries")
        .seeds(whole)
        .seeds(seeds)
        .repair(seal_each)
        .memory_per_byte(256)
        .run(|bytes| {
            let (mut state, mut rest, mut done) = (range_state(), bytes, Vec::new());
            while let Some(([high, low], tail)) = rest.split_first_chunk::<2>() {
                let length = usize::from(u16::from_be_bytes([*high, *low])).min(tail.len());
                let (entry, tail) = tail.split_at(length);
                rest = tail;
                match records::decode_entry(Bytes::copy_from_slice(entry)) {
                    Ok((term, payload)) => {
                        let index = done.len() as u64 + 1;
                        let position = LogId { term, index };
                        done.push(apply(&mut state, position, payload));
                        state.advance(position);
                    }
                    Err(error) => done.push(error.to_string()),
                }
            }
            done.truncate(6);
            Shape::of(&done)
        });
}

#[test]
fn votes_and_positions() {
    let vote = HardState { term: 3, candidate: ReplicaId(4), committed: true };
    let position = LogId { term: 3, index: 9 };
    let seeds = [records::encode_vote(vote), records::encode_position(position)];
    target("votes_and_positions").seeds(seeds).repair(seal).run(|bytes| {
        let bytes = Bytes::copy_from_slice(bytes);
        let vote = records::decode_vote(bytes.clone());
        if let Ok(vote) = vote {
            assert_eq!(records::encode_vote(vote), bytes, "a vote has one encoding");
        }
        let position = records::decode_position(bytes.clone());
        if let Ok(position) = position {
            assert_eq!(records::encode_position(position), bytes, "one encoding");
        }
        let message =
            |error: Option<_>| error.map(|error: cribwork_types::CodecError| error.to_string());
        Shape::of(&(message(vote.err()), message(position.err())))
    });
}

#[test]
fn liveness_messages() {
    let clock = ManualRuntime::inert();
    clock.set_ms(9_000);
    let liveness = Liveness::new(StoreId(1), 77, Duration::from_secs(1), clock.clone());
    let lease = Duration::from_millis(300);
    let support = Support::new(77, lease, lease, clock);
    let first = liveness.heartbeat(support.heartbeat(StoreId(2)));
    liveness.receive(&support, StoreId(2), (first.clone(), 0), lease).unwrap();
    let seeds = [first, liveness.heartbeat(support.heartbeat(StoreId(2)))];
    target("liveness_messages").seeds(seeds).run(|bytes| {
        let received =
            liveness.receive(&support, StoreId(2), (Bytes::copy_from_slice(bytes), 0), lease);
        assert!(received.is_err() || liveness.is_live(StoreId(2)));
        Shape::decoded(&received, |news| usize::from(*news))
    });
}
