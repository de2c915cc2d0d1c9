//! The wire format of a snapshot: a head, followed by numbered chunks with checksums.

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::{CodecError, RangeDescriptor};

use crate::format::records::AppliedRecord;

/// This message ends the snapshot.
pub(crate) const LAST: u8 = 1;

/// The body continues in the next message.
pub(crate) const MORE: u8 = 2;

/// The head, which gets a response of its own.
pub(crate) const OFFER: u8 = 4;

/// A flow control request without data. The receiver responds once it has written out all earlier chunks.
pub(crate) const ASK: u8 = 8;

/// On an offer: the sender expects the snapshot to be large, and to take long. Older builds neither set nor read this.
pub(crate) const LARGE: u8 = 16;

/// Encodes one message of a snapshot: `number u32, flags u8, crc u32, part of a body`. The first body is the head, and
/// every other one is a batch of puts. A body larger than a message is sent in parts.
pub(crate) fn encode_chunk(number: u32, flags: u8, part: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(9 + part.len());
    out.put_u32(number);
    out.put_u8(flags);
    out.put_u32(crc32c::crc32c(part));
    out.put_slice(part);
    out.freeze()
}

pub(crate) fn decode_chunk(bytes: Bytes) -> Result<(u32, u8, Bytes), CodecError> {
    let mut reader = Reader::new("snapshot chunk", bytes);
    let (number, flags, sum) = (reader.u32()?, reader.u8()?, reader.u32()?);
    let body = reader.clone().rest();
    match crc32c::crc32c(&body) == sum {
        true => Ok((number, flags, body)),
        false => Err(reader.malformed("checksum does not match")),
    }
}

pub(crate) struct Head {
    /// The RPC number of the chunks and of the final response.
    pub(super) call: u64,
    pub(super) header: Bytes,
    pub(super) applied: AppliedRecord,
    pub(super) descriptor: RangeDescriptor,
}

pub(crate) fn head(body: Bytes) -> Result<Head, CodecError> {
    let mut reader = Reader::new("snapshot head", body);
    let (call, header) = (reader.u64()?, reader.bytes()?);
    let applied = AppliedRecord::decode(reader.bytes()?)?;
    let descriptor = RangeDescriptor::decode(reader.bytes()?)?;
    reader.finish()?;
    Ok(Head { call, header, applied, descriptor })
}

/// Encodes the first body of a snapshot.
pub(super) fn encode_head(head: &Head) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u64(head.call);
    put_bytes(&mut out, &head.header);
    put_bytes(&mut out, &head.applied.encode());
    put_bytes(&mut out, &head.descriptor.encode());
    out.freeze()
}
