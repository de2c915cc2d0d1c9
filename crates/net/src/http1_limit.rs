//! Limits what the gRPC port reads from a connection that speaks HTTP/1.1. tonic has no setting for that, and would
//! buffer 400 KiB of headers for each connection.

use std::io;

use cribwork_rpc::stream_windows::PREFACE;

/// Size limit of the one request that such a connection carries.
const HTTP1_BYTES_MAX: usize = 32 << 10;

/// What has been read from one connection.
#[derive(Default)]
pub(super) struct Http1Limit {
    bytes: usize,
    is_http1: bool,
}

impl Http1Limit {
    pub(super) fn count(&mut self, read: &[u8]) -> io::Result<()> {
        let expected = PREFACE.get(self.bytes..).unwrap_or_default();
        self.is_http1 |= expected.iter().zip(read).any(|(expected, found)| expected != found);
        self.bytes = self.bytes.saturating_add(read.len());
        match self.is_http1 && self.bytes > HTTP1_BYTES_MAX {
            true => Err(io::ErrorKind::InvalidData.into()),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_http1_is_limited_however_the_bytes_arrive() {
        for (start, is_limited) in [(PREFACE, false), (b"GET /", true), (b"PRI * HTTP/1.1", true)] {
            let bytes = [start, &[b'a'; HTTP1_BYTES_MAX]].concat();
            for size in [1, 7, bytes.len()] {
                let mut limit = Http1Limit::default();
                assert_eq!(bytes.chunks(size).any(|it| limit.count(it).is_err()), is_limited);
            }
        }
    }
}
