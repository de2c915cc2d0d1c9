//! Raft messages as the payload of transport messages. The nodes of a cluster agree on the version byte. Any other
//! message is dropped, and Raft retries.

#[cfg(test)]
mod fuzz;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_types::CodecError;
use cribwork_types::codec::{Reader, put_bytes};
use openraft::AsyncRuntime;
use openraft::raft::{
    AppendEntriesRequest, StreamAppendError, StreamAppendResult, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};

use super::types;
use super::types::Types;
use crate::format::log_id::{HardState, LogId};
use crate::format::message::{Ballot, Candidacy, VERSION, open, start};
use crate::format::records;

/// The size of an empty entry: index, length, version, checksum, term and kind.
const ENTRY_BYTES_MIN: usize = 26;

fn put_log_id(log_id: Option<&types::RaftLogId>, out: &mut BytesMut) {
    LogId::encode_option_into(log_id.map(types::position), out);
}

fn get_log_id(reader: &mut Reader) -> Result<Option<types::RaftLogId>, CodecError> {
    Ok(LogId::decode_option(reader)?.map(types::log_id))
}

fn put_vote(vote: &types::Vote, out: &mut BytesMut) {
    types::vote_record(vote).encode_into(out);
}

fn get_vote(reader: &mut Reader) -> Result<types::Vote, CodecError> {
    HardState::decode(reader).map(types::vote)
}

/// Identifies an append stream among all that one replica has sent. Release 7855a27 needs it to receive appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StreamId {
    /// The incarnation of the sender's process: a random number.
    pub(super) incarnation: u64,
    /// Increases within an incarnation.
    pub(super) number: u64,
}

impl StreamId {
    const BYTES: usize = 16;
}

/// The append in the payload of a stream's message.
pub(crate) fn stream_append(payload: &Bytes) -> Option<Bytes> {
    (payload.len() >= StreamId::BYTES).then(|| payload.slice(StreamId::BYTES..))
}

/// `vote, prev, commit, count, (index, entry as on disk)*`.
pub(super) fn encode_append<A: AsyncRuntime>(request: &AppendEntriesRequest<Types<A>>) -> Bytes {
    encode_append_in(None, request)
}

/// As [`encode_append`], after the id of its `stream`, if it has one.
pub(super) fn encode_append_in<A: AsyncRuntime>(
    stream: Option<StreamId>,
    request: &AppendEntriesRequest<Types<A>>,
) -> Bytes {
    let size: usize = request.entries.iter().map(|it| types::commands_bytes(it) + 12).sum();
    let mut out = BytesMut::with_capacity(StreamId::BYTES + 64 + size);
    if let Some(StreamId { incarnation, number }) = stream {
        out.put_u64(incarnation);
        out.put_u64(number);
    }
    out.put_u8(VERSION);
    put_vote(&request.vote, &mut out);
    put_log_id(request.prev_log_id.as_ref(), &mut out);
    put_log_id(request.leader_commit.as_ref(), &mut out);
    out.put_u32(request.entries.len() as u32);
    for entry in &request.entries {
        out.put_u64(entry.log_id.index);
        put_bytes(&mut out, &types::encode_entry(entry));
    }
    out.freeze()
}

pub(super) fn decode_append<A: AsyncRuntime>(
    bytes: Bytes,
) -> Result<AppendEntriesRequest<Types<A>>, CodecError> {
    let mut reader = open("append", bytes)?;
    let vote = get_vote(&mut reader)?;
    let prev_log_id = get_log_id(&mut reader)?;
    let leader_commit = get_log_id(&mut reader)?;
    let count = reader.count(ENTRY_BYTES_MIN)?;
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        let index = reader.u64()?;
        // A copy, because the entry cache would otherwise keep the whole frame in memory.
        let encoded = Bytes::copy_from_slice(&reader.bytes()?);
        let (term, _) = records::decode_entry(encoded.clone())?;
        entries.push(types::verified_entry(LogId { term, index }, encoded)?);
    }
    reader.finish()?;
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

/// True if an encoded append carries entries, or is damaged.
pub(crate) fn brings_entries(append: Bytes) -> bool {
    let count = || {
        let mut reader = open("append", append)?;
        get_vote(&mut reader)?;
        get_log_id(&mut reader)?;
        get_log_id(&mut reader)?;
        reader.u32()
    };
    count() != Ok(0)
}

/// The encoded conflict with which an uninitialised replica answers an append. It grants no vote lease. Returns `None`
/// if the append starts at the first entry, so that only a snapshot helps.
pub(crate) fn without_log(append: Bytes) -> Option<Bytes> {
    let mut reader = open("append", append).ok()?;
    get_vote(&mut reader).ok()?;
    let prev = get_log_id(&mut reader).ok()??;
    let mut out = start(20);
    out.put_u8(3);
    put_log_id(Some(&prev), &mut out);
    Some(out.freeze())
}

/// The response to an append.
pub(super) struct Appended<A: AsyncRuntime> {
    pub(super) result: StreamAppendResult<Types<A>>,
    /// True if the member accepts the sender as leader, and grants no other vote for one lease.
    pub(super) promised: bool,
}

/// `0 ++ matched | 1 ++ conflict | 2 ++ higher vote | 3 ++ conflict, of a replica without a log`.
pub(super) fn encode_append_result<A: AsyncRuntime>(
    result: &StreamAppendResult<Types<A>>,
) -> Bytes {
    let mut out = start(20);
    match result {
        Ok(matched) => {
            out.put_u8(0);
            put_log_id(matched.as_ref(), &mut out);
        }
        Err(StreamAppendError::Conflict(at)) => {
            out.put_u8(1);
            put_log_id(Some(at), &mut out);
        }
        Err(StreamAppendError::HigherVote(vote)) => {
            out.put_u8(2);
            put_vote(vote, &mut out);
        }
    }
    out.freeze()
}

pub(super) fn decode_append_result<A: AsyncRuntime>(
    bytes: Bytes,
) -> Result<Appended<A>, CodecError> {
    let mut reader = open("append result", bytes)?;
    let kind = reader.u8()?;
    let result = match kind {
        0 => Ok(get_log_id(&mut reader)?),
        1 | 3 => {
            let at =
                get_log_id(&mut reader)?.ok_or(reader.malformed("conflict without position"))?;
            Err(StreamAppendError::Conflict(at))
        }
        2 => Err(StreamAppendError::HigherVote(get_vote(&mut reader)?)),
        _ => return Err(reader.malformed("unknown result")),
    };
    reader.finish()?;
    // A conflict rejects the entries, but still accepts the leader.
    Ok(Appended { result, promised: matches!(kind, 0 | 1) })
}

pub(super) fn encode_vote_request<A: AsyncRuntime>(request: &VoteRequest<Types<A>>) -> Bytes {
    let vote = types::vote_record(&request.vote);
    let last = request.last_log_id.as_ref().map(types::position);
    Candidacy { vote, last, transfer: request.leadership_transfer }.encode()
}

pub(super) fn decode_vote_request<A: AsyncRuntime>(
    bytes: Bytes,
) -> Result<VoteRequest<Types<A>>, CodecError> {
    let Candidacy { vote, last, transfer } = Candidacy::decode(bytes)?;
    let mut request = VoteRequest::new(types::vote(vote), last.map(types::log_id));
    request.leadership_transfer = transfer;
    Ok(request)
}

pub(super) fn encode_vote_response<A: AsyncRuntime>(response: &VoteResponse<Types<A>>) -> Bytes {
    let vote = types::vote_record(&response.vote);
    let last = response.last_log_id.as_ref().map(types::position);
    Ballot { vote, granted: response.vote_granted, last }.encode()
}

pub(super) fn decode_vote_response<A: AsyncRuntime>(
    bytes: Bytes,
) -> Result<VoteResponse<Types<A>>, CodecError> {
    let Ballot { vote, granted, last } = Ballot::decode(bytes)?;
    Ok(VoteResponse::new(types::vote(vote), last.map(types::log_id), granted))
}

pub(super) fn encode_transfer<A: AsyncRuntime>(request: &TransferLeaderRequest<Types<A>>) -> Bytes {
    let mut out = start(48);
    put_vote(request.from_leader(), &mut out);
    out.put_u64(*request.to_node_id());
    put_log_id(request.last_log_id(), &mut out);
    out.freeze()
}

pub(super) fn decode_transfer<A: AsyncRuntime>(
    bytes: Bytes,
) -> Result<TransferLeaderRequest<Types<A>>, CodecError> {
    let mut reader = open("transfer request", bytes)?;
    let (vote, to) = (get_vote(&mut reader)?, reader.u64()?);
    let last_log_id = get_log_id(&mut reader)?;
    reader.finish()?;
    Ok(TransferLeaderRequest::new(vote, to, last_log_id))
}

/// One byte: the target accepted the transfer or not.
pub(super) fn encode_flag(flag: bool) -> Bytes {
    let mut out = start(1);
    out.put_u8(flag as u8);
    out.freeze()
}

pub(super) fn decode_flag(bytes: Bytes) -> Result<bool, CodecError> {
    let mut reader = open("flag", bytes)?;
    let flag = reader.flag()?;
    reader.finish()?;
    Ok(flag)
}

pub(super) fn encode_vote(vote: &types::Vote) -> Bytes {
    let mut out = start(17);
    put_vote(vote, &mut out);
    out.freeze()
}

pub(super) fn decode_vote(bytes: Bytes) -> Result<types::Vote, CodecError> {
    let mut reader = open("vote", bytes)?;
    let vote = get_vote(&mut reader)?;
    reader.finish()?;
    Ok(vote)
}
