//! Turns the bytes of a file into UTF-8: decompresses them, and converts other encodings.
//!
//! A failure is reported only after all the text before it, so that the reader knows its line.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use flate2::read::MultiGzDecoder;

use super::Source;

/// Enough for every signature, including tar's.
const SIGNATURE_BYTES: usize = 263;
const DECODED_BYTES: usize = 32 << 10;

/// The text of `source`. If it is said to be UTF-8 already, the caller validates it.
pub(super) fn utf8(source: Source, encoding: Option<&'static Encoding>) -> Source {
    let (head, source) = peek(decompressed(source), SIGNATURE_BYTES);
    if let Some(what) = unsupported(&head) {
        return failing(io::Error::new(ErrorKind::Unsupported, format!("the input is {what}")));
    }
    let unmarked = match head[..] {
        [1..=0x7F, 0, 1..=0x7F, 0, ..] => UTF_16LE,
        [0, 1..=0x7F, 0, 1..=0x7F, ..] => UTF_16BE,
        _ => UTF_8,
    };
    let encoding = Encoding::for_bom(&head).map(|it| it.0).or(encoding).unwrap_or(unmarked);
    if encoding == UTF_8 {
        return source;
    }
    Box::new(Decoded {
        source: BufReader::new(source),
        decoder: encoding.new_decoder_with_bom_removal(),
        ready: Cursor::default(),
        end: None,
    })
}

/// Returns up to `count` bytes from the start of `source`, and a source that still has them.
pub(super) fn peek(mut source: Source, count: usize) -> (Vec<u8>, Source) {
    let mut head = Vec::new();
    let rest: Source = match source.by_ref().take(count as u64).read_to_end(&mut head) {
        // A terminal reports the end of its input only once.
        Ok(read) if read < count => Box::new(io::empty()),
        Ok(_) => source,
        Err(error) => failing(error),
    };
    (head.clone(), Box::new(Cursor::new(head).chain(rest)))
}

fn decompressed(source: Source) -> Source {
    let (head, source) = peek(source, 4);
    match head[..] {
        [0x1F, 0x8B, ..] => Box::new(Decompressed("gzip", MultiGzDecoder::new(source))),
        // pzstd starts with a skippable frame. The library refuses a window above 128 MiB.
        [0x28, 0xB5, 0x2F, 0xFD] | [0x50..=0x5F, 0x2A, 0x4D, 0x18] => {
            match zstd::Decoder::new(source) {
                Ok(decoder) => Box::new(Decompressed("zstd", decoder)),
                Err(error) => failing(error),
            }
        }
        _ => source,
    }
}

fn unsupported(head: &[u8]) -> Option<&'static str> {
    Some(match head {
        [b'P', b'K', 3, 4, ..] => "a workbook or a zip archive",
        [0xD0, 0xCF, 0x11, 0xE0, ..] => "an Excel workbook",
        [0xFD, b'7', b'z', b'X', b'Z', ..] => "compressed with xz",
        [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..] => "compressed with bzip2",
        [0x1F, 0x8B, ..] | [0x28, 0xB5, 0x2F, 0xFD, ..] => "compressed twice",
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => "UTF-32",
        _ if head.contains(&0) && head.get(257..262) == Some(&b"ustar"[..]) => "a tar archive",
        _ => return None,
    })
}

fn failing(error: io::Error) -> Source {
    struct Failing(io::Error);
    impl Read for Failing {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::new(self.0.kind(), self.0.to_string()))
        }
    }
    Box::new(Failing(error))
}

/// Names the method in the errors of a decompressor.
struct Decompressed<R>(&'static str, R);

impl<R: Read> Read for Decompressed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::Interrupted => error,
            ErrorKind::UnexpectedEof => io::Error::other(format!("the {} data is cut off", self.0)),
            _ => io::Error::other(format!(
                "cannot decompress the {} data, so earlier rows may be damaged too: {error}",
                self.0
            )),
        })
    }
}

/// Converts to UTF-8, and fails at an invalid sequence instead of replacing it.
struct Decoded {
    source: BufReader<Source>,
    decoder: Decoder,
    ready: Cursor<Vec<u8>>,
    /// What follows `ready` once the decoder has finished: nothing, or an error.
    end: Option<Source>,
}

impl Decoded {
    fn refill(&mut self) -> io::Result<()> {
        let input = self.source.fill_buf()?;
        let (is_last, output) = (input.is_empty(), self.ready.get_mut());
        output.resize(DECODED_BYTES, 0);
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(input, output, is_last);
        output.truncate(written);
        self.ready.set_position(0);
        self.source.consume(read);
        if let DecoderResult::Malformed(..) = result {
            let why = format!("the text is not {}", self.decoder.encoding().name());
            self.end = Some(failing(io::Error::new(ErrorKind::InvalidData, why)));
        } else if is_last {
            self.end = Some(Box::new(io::empty()));
        }
        Ok(())
    }
}

impl Read for Decoded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.ready.fill_buf()?.is_empty() {
            match &mut self.end {
                Some(end) => return end.read(buffer),
                None => self.refill()?,
            }
        }
        self.ready.read(buffer)
    }
}
