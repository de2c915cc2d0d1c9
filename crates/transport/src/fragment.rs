//! Fragments of large messages, between which control messages can pass. `cribwork/peer.proto` has the format.

use bytes::BytesMut;
use cribwork_proto::cribwork::peer::PeerMessage;

use crate::{Class, TransportError, TransportOptions};

/// The response header by which a receiver says that it reassembles fragments, and acknowledges data promptly.
pub(crate) const ACCEPTS_FRAGMENTS: &str = "cribwork-fragments";

const MORE: u32 = 1 << 8;
const CLASS_SHIFT: u32 = 9;

/// The bits that a fragment adds to its message's kind.
pub(crate) fn flags(class: Class, is_last: bool) -> u32 {
    (class as u32) << CLASS_SHIFT | if is_last { 0 } else { MORE }
}

/// The incomplete messages of one stream: at most one of each class.
#[derive(Default)]
pub(crate) struct Reassembly {
    data: BytesMut,
    bulk: BytesMut,
}

impl Reassembly {
    /// Returns the message that `part` completes. Anything but a fragment is returned unchanged.
    pub(crate) fn push(
        &mut self,
        part: PeerMessage,
    ) -> Result<Option<PeerMessage>, TransportError> {
        let (class, held) = match Class::ALL.get((part.kind >> CLASS_SHIFT) as usize) {
            Some(Class::Data) => (Class::Data, &mut self.data),
            Some(Class::Bulk) => (Class::Bulk, &mut self.bulk),
            _ => return Ok(Some(part)),
        };
        if held.len() + part.payload.len() > TransportOptions::payload_bytes_max(class) {
            return Err(TransportError::Protocol { why: "a message over the size limit" });
        }
        held.extend_from_slice(&part.payload);
        Ok((part.kind & MORE == 0).then(|| PeerMessage {
            kind: part.kind & (MORE - 1),
            payload: std::mem::take(held).freeze(),
            ..part
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BULK_BYTES_MAX;

    #[test]
    fn classes_are_reassembled_apart_and_within_their_limits() {
        let mut reassembly = Reassembly::default();
        let mut push = |class, is_last, payload: &[u8]| {
            let (kind, payload) = (7 | flags(class, is_last), payload.to_vec().into());
            let whole = reassembly.push(PeerMessage { kind, payload, ..Default::default() });
            whole.map(|whole| whole.map(|it| (it.kind, it.payload)))
        };
        assert_eq!(push(Class::Data, false, b"da"), Ok(None));
        assert_eq!(push(Class::Bulk, false, b"bu"), Ok(None));
        assert_eq!(push(Class::Data, true, b"ta"), Ok(Some((7, "data".into()))));
        assert_eq!(push(Class::Bulk, true, b"lk"), Ok(Some((7, "bulk".into()))));
        assert_eq!(push(Class::Bulk, false, &vec![0; BULK_BYTES_MAX]), Ok(None));
        assert!(push(Class::Bulk, false, b"!").is_err());
    }
}
