//! Finds the JSON requests in a body that arrives in arbitrary pieces, and bounds them before they are parsed.

use bytes::{Buf, Bytes};
use tonic::Status;

/// Maximum number of objects and commas in one request. A parsed object takes some 700 bytes, however short its text.
const VALUES_MAX: usize = 1 << 17;
/// etcd 3.4 takes this as an empty request.
const NULL: &[u8] = b"null";
const NO_OBJECT: &str = "a request must be a JSON object";

/// Splits a byte stream into JSON objects. It only matches braces; the parser checks the rest.
#[derive(Default)]
pub(super) struct Splitter {
    /// Size limit of one request.
    bytes_max: usize,
    /// The start of the current request.
    held: Vec<u8>,
    depth: usize,
    values: usize,
    in_string: bool,
    is_escaped: bool,
}

impl Splitter {
    /// A splitter whose requests fit a gRPC message of this size in base64.
    pub(super) fn new(message_bytes_max: usize) -> Self {
        Self { bytes_max: message_bytes_max / 2 * 3, ..Self::default() }
    }

    /// Consumes `input` up to the end of a request, and returns that request. Returns `None` once `input` is empty.
    pub(super) fn next(&mut self, input: &mut Bytes) -> Result<Option<Vec<u8>>, Status> {
        if self.held.is_empty() {
            input.advance(input.len() - input.trim_ascii_start().len());
            if input.first().is_some_and(|byte| *byte != b'{' && *byte != NULL[0]) {
                return Err(Status::invalid_argument(NO_OBJECT));
            }
        }
        if self.held.first().or(input.first()) == NULL.first() {
            return self.next_null(input);
        }
        let end = input.iter().position(|byte| self.is_last(*byte));
        let piece = input.split_to(end.map_or(input.len(), |last| last + 1));
        let bytes_max = self.bytes_max;
        if self.held.len() + piece.len() > bytes_max {
            let why = format!("the JSON request is larger than {bytes_max} bytes");
            return Err(Status::resource_exhausted(why));
        }
        if self.values > VALUES_MAX {
            let why = format!("the JSON request has more than {VALUES_MAX} values");
            return Err(Status::invalid_argument(why));
        }
        self.held.extend_from_slice(&piece);
        Ok(end.map(|_| std::mem::replace(self, Self { bytes_max, ..Self::default() }).held))
    }

    fn next_null(&mut self, input: &mut Bytes) -> Result<Option<Vec<u8>>, Status> {
        let wanted = input.len().min(NULL.len() - self.held.len());
        self.held.extend_from_slice(&input.split_to(wanted));
        if !NULL.starts_with(&self.held) {
            return Err(Status::invalid_argument(NO_OBJECT));
        }
        if self.held.len() < NULL.len() {
            return Ok(None);
        }
        self.held.clear();
        Ok(Some(b"{}".to_vec()))
    }

    /// The number of bytes of an incomplete request that it holds.
    pub(super) fn held(&self) -> usize {
        self.held.len()
    }

    /// The most that the incomplete request can grow to, if the body has at most `left` more bytes.
    pub(super) fn length_max(&self, left: Option<u64>) -> usize {
        let length = left.unwrap_or(u64::MAX).saturating_add(self.held.len() as u64);
        length.min(self.bytes_max as u64) as usize
    }

    /// Checks that the stream may end here.
    pub(super) fn finish(&self) -> Result<(), Status> {
        match self.held.is_empty() {
            true => Ok(()),
            false => Err(Status::invalid_argument("unexpected EOF")),
        }
    }

    /// Scans one byte, and returns true if it ends the request.
    fn is_last(&mut self, byte: u8) -> bool {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' => self.in_string = !self.in_string,
            _ if self.in_string => self.is_escaped = byte == b'\\',
            b',' => self.values += 1,
            b'{' => (self.depth, self.values) = (self.depth + 1, self.values + 1),
            b'}' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        self.depth == 0
    }
}

/// Splits `body`, which arrives in pieces of `piece_bytes`.
#[cfg(test)]
pub(super) fn split(body: &[u8], piece_bytes: usize) -> Result<Vec<Vec<u8>>, Status> {
    let (mut splitter, mut requests) =
        (Splitter::new(cribwork_etcd::MESSAGE_BYTES_MAX), Vec::new());
    for piece in body.chunks(piece_bytes) {
        let mut piece = Bytes::copy_from_slice(piece);
        while let Some(request) = splitter.next(&mut piece)? {
            requests.push(request);
        }
    }
    splitter.finish().map(|()| requests)
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    const REQUEST_BYTES_MAX: usize = 3 << 20;

    #[test]
    fn requests_are_found_across_any_boundaries() {
        let requests = [r#"{"a":{"b":"}\"{"}}"#, "{}", r#"{ "c": ["\\", {}] }"#];
        let body = format!(" {}{}\r\n{}\n", requests[0], requests[1], requests[2]);
        for piece_bytes in 1..=body.len() {
            assert_eq!(split(body.as_bytes(), piece_bytes).unwrap(), requests.map(str::as_bytes));
        }
        assert!(split(b" \n", 1).unwrap().is_empty());
    }

    #[test]
    fn other_text_is_refused() {
        for body in ["[]", "nul", "none", "key=a", "{} x", "{}}", "{", r#"{"a":"}"#] {
            let refusal = split(body.as_bytes(), 2).unwrap_err();
            assert_eq!(refusal.code(), Code::InvalidArgument, "{body}");
        }
    }

    #[test]
    fn the_limits_apply_to_each_request() {
        let padded = |bytes: usize| format!("{{{}}}", " ".repeat(bytes - 2));
        assert_eq!(split(padded(REQUEST_BYTES_MAX).repeat(2).as_bytes(), 4096).unwrap().len(), 2);
        let refusal = split(padded(REQUEST_BYTES_MAX + 1).as_bytes(), 4096).unwrap_err();
        assert_eq!(refusal.code(), Code::ResourceExhausted);
        let listing = |values: usize| format!("{{{}}}", ",".repeat(values - 1));
        assert_eq!(split(listing(VALUES_MAX).repeat(2).as_bytes(), 4096).unwrap().len(), 2);
        assert!(split(listing(VALUES_MAX + 1).as_bytes(), 4096).is_err());
    }
}
