//! Reads the content of one file, whether it is encrypted or plain.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use cribwork_encryption::{FileCipher, HEADER_BYTES, KeyRing, Start, resembles_header};
use cribwork_types::mutant;

/// Of the zeros at the end of a log, so many are read. They may be ciphertext, and are fewer than a record's header.
const TRAILING_ZEROS_READ: u64 = 6;
/// What the search for the end of a log reads at once.
const TAIL_BYTES: u64 = 32 << 10;

/// A file is damaged if an error has this kind.
pub(crate) const DAMAGED: ErrorKind = ErrorKind::InvalidData;

/// True for write-ahead logs and manifests, which a crash may leave unfinished and which are read all the same.
pub(crate) fn is_log(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.ends_with(".log") || name.starts_with("MANIFEST-")
}

/// Fills `buffer` from `offset` on, or up to the end of the file. Returns the number of bytes read.
fn read_fully(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Opens a file, and returns it with its start and the size of its content.
pub(crate) fn inspect(path: &Path) -> io::Result<(File, Start, u64)> {
    let (file, mut first) = (File::open(path)?, [0; HEADER_BYTES]);
    let count = read_fully(&file, 0, &mut first)?;
    let file_bytes = file.metadata()?.len();
    let start = Start::of(&first[..count], file_bytes);
    let content_bytes = match start {
        Start::Empty => 0,
        // RocksDB would take it for a torn record, and the log for empty.
        Start::Plain if is_log(path) && resembles_header(&first[..count]) => {
            return Err(io::Error::new(DAMAGED, "its header is damaged"));
        }
        Start::Plain => file_bytes,
        Start::Encrypted(_) => file_bytes.saturating_sub(HEADER_BYTES as u64),
    };
    Ok((file, start, content_bytes))
}

/// The size of a file without its header.
pub(crate) fn content_bytes(path: &Path) -> io::Result<u64> {
    match inspect(path) {
        Err(error) if error.kind() == ErrorKind::IsADirectory => Ok(0),
        inspected => inspected.map(|(_, _, bytes)| bytes),
    }
}

/// An open file that nobody writes.
pub(crate) struct Content {
    file: File,
    cipher: Option<FileCipher>,
    pub(crate) bytes: u64,
}

impl Content {
    pub(crate) fn open(path: &Path, ring: &KeyRing) -> io::Result<Self> {
        let (file, start, bytes) = inspect(path)?;
        let damaged = |why: String| io::Error::new(DAMAGED, why);
        let cipher = match start {
            Start::Plain if !ring.may_have_plain_files() => {
                return Err(damaged("it has no header, but every file is encrypted".to_owned()));
            }
            Start::Empty | Start::Plain => None,
            Start::Encrypted(header) => {
                let unknown = || damaged(format!("its data key {} is unknown", header.key));
                let cipher = FileCipher::open(ring.find(header.key).ok_or_else(unknown)?, &header);
                Some(cipher.ok_or_else(|| damaged("its header fails its check".to_owned()))?)
            }
        };
        let mut content = Self { file, cipher, bytes };
        if is_log(path) && content.cipher.is_some() && !mutant!("log-zeros-decrypted") {
            content.bytes = content.end_of_log()?;
        }
        Ok(content)
    }

    /// After a power cut, a file may end in zeros that were never written. RocksDB skips zeros, but would reject the
    /// noise to which they decrypt. So the log ends there, and looks torn.
    fn end_of_log(&self) -> io::Result<u64> {
        let (mut end, mut tail) = (self.bytes, vec![0; TAIL_BYTES as usize]);
        while end > 0 {
            let start = end.saturating_sub(TAIL_BYTES);
            let tail = &mut tail[..(end - start) as usize];
            self.file.read_exact_at(tail, self.position(start))?;
            let last = tail.iter().rposition(|byte| *byte != 0);
            end = start + last.map_or(0, |at| at as u64 + 1);
            if last.is_some() {
                break;
            }
        }
        Ok(self.bytes.min(end + TRAILING_ZEROS_READ))
    }

    /// Where an `offset` of the content stands in the file.
    fn position(&self, offset: u64) -> u64 {
        if self.cipher.is_some() { offset + HEADER_BYTES as u64 } else { offset }
    }

    /// Fills `buffer` from `offset` on, or up to the end. Returns the number of bytes read.
    pub(crate) fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = self.bytes.saturating_sub(offset).min(buffer.len() as u64) as usize;
        let count = read_fully(&self.file, self.position(offset), &mut buffer[..wanted])?;
        if let Some(cipher) = &self.cipher {
            cipher.apply(offset, &mut buffer[..count]);
        }
        Ok(count)
    }

    /// Asks the kernel to read a part ahead.
    pub(crate) fn prefetch(&self, offset: u64, bytes: u64) {
        #[cfg(target_os = "linux")]
        if let Some(bytes) = std::num::NonZero::new(bytes) {
            let advice = rustix::fs::Advice::WillNeed;
            // It is only advice.
            let _ = rustix::fs::fadvise(&self.file, self.position(offset), Some(bytes), advice);
        }
    }

    /// Asks the kernel to read nothing ahead by itself.
    pub(crate) fn expect_random_reads(&self) {
        // It is only advice.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::Random);
    }

    pub(crate) fn into_stream(self) -> impl Read {
        Stream { content: self, offset: 0 }
    }
}

struct Stream {
    content: Content,
    offset: u64,
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read_at(self.offset, buffer)?;
        self.offset += count as u64;
        Ok(count)
    }
}
