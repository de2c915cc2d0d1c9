//! The version byte of Raft messages, and the vote messages, which quiesced replicas exchange without openraft.

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_types::CodecError;
use cribwork_types::codec::Reader;

use crate::format::log_id::{HardState, LogId};

pub(crate) const VERSION: u8 = 1;

pub(crate) fn start(size: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(size + 1);
    out.put_u8(VERSION);
    out
}

pub(crate) fn open(what: &'static str, bytes: Bytes) -> Result<Reader, CodecError> {
    let mut reader = Reader::new(what, bytes);
    reader.version(VERSION)?;
    Ok(reader)
}

/// A request for a vote or a pre-vote: `vote, last, transfer u8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidacy {
    /// The requested vote.
    pub(crate) vote: HardState,
    /// The candidate's last log entry.
    pub(crate) last: Option<LogId>,
    /// True if the leader has requested this election as a leadership transfer.
    pub(crate) transfer: bool,
}

impl Candidacy {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = start(40);
        self.vote.encode_into(&mut out);
        LogId::encode_option_into(self.last, &mut out);
        out.put_u8(self.transfer as u8);
        out.freeze()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let mut reader = open("vote request", bytes)?;
        let vote = HardState::decode(&mut reader)?;
        let (last, transfer) = (LogId::decode_option(&mut reader)?, reader.flag()?);
        reader.finish()?;
        Ok(Self { vote, last, transfer })
    }
}

/// The response to a [`Candidacy`]: `vote, granted u8, last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ballot {
    /// The vote that the voter has stored now.
    pub(crate) vote: HardState,
    pub(crate) granted: bool,
    /// The voter's last log entry.
    pub(crate) last: Option<LogId>,
}

impl Ballot {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = start(40);
        self.vote.encode_into(&mut out);
        out.put_u8(self.granted as u8);
        LogId::encode_option_into(self.last, &mut out);
        out.freeze()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let mut reader = open("vote response", bytes)?;
        let (vote, granted) = (HardState::decode(&mut reader)?, reader.flag()?);
        let last = LogId::decode_option(&mut reader)?;
        reader.finish()?;
        Ok(Self { vote, granted, last })
    }
}
