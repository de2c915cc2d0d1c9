//! The header and the cipher of one file.
//!
//! ```text
//!  magic (16) | data key's id (8) | salt (24) | check (16) | the content, under AES-256-CTR with a counter from 0
//! ```
//!
//! The data key and the salt give the file's key and the check. So no two files share a key stream, and a damaged
//! header is told from damaged content.

use aes::Aes256Enc;
use ctr::cipher::{InnerIvInit, KeyInit, StreamCipher, StreamCipherSeek};
use ctr::{Ctr64BE, CtrCore};

use crate::key::{DataKey, KeyId, derive, random};

pub const HEADER_BYTES: usize = 64;
/// No file of RocksDB starts like this, whatever rows it holds.
const MAGIC: &[u8; 16] = b"cribwork-aes-v1\n";
const SALT_BYTES: usize = 24;
const CHECK_BYTES: usize = 16;

/// What the first [`HEADER_BYTES`] of a file say about it.
#[derive(Debug, PartialEq, Eq)]
pub enum Start {
    /// It has no content, because its header is not or not completely written.
    Empty,
    Plain,
    Encrypted(Header),
}

impl Start {
    /// `first` are up to [`HEADER_BYTES`] of a file of `file_bytes`.
    pub fn of(first: &[u8], file_bytes: u64) -> Self {
        if let Some(header) = Header::decode(first) {
            return Self::Encrypted(header);
        }
        let is_torn = first.iter().zip(MAGIC).all(|(found, expected)| found == expected);
        // After a power cut, a file system may show the size of a write without its data.
        let is_lost = file_bytes <= HEADER_BYTES as u64 && first.iter().all(|byte| *byte == 0);
        if is_torn || is_lost { Self::Empty } else { Self::Plain }
    }
}

/// True if `first` has most of the magic. A user's key can do that to a plain table file, but not to a log.
pub fn resembles_header(first: &[u8]) -> bool {
    first.iter().zip(MAGIC).filter(|(found, expected)| found == expected).count() > MAGIC.len() / 2
}

#[derive(Debug, PartialEq, Eq)]
pub struct Header {
    pub key: KeyId,
    salt: [u8; SALT_BYTES],
    check: [u8; CHECK_BYTES],
}

impl Header {
    fn decode(first: &[u8]) -> Option<Self> {
        let (key, rest) = first.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (salt, rest) = rest.split_first_chunk()?;
        Some(Self { key: KeyId(*key), salt: *salt, check: *rest.first_chunk()? })
    }

    pub fn encode(&self) -> Vec<u8> {
        [&MAGIC[..], &self.key.0, &self.salt, &self.check].concat()
    }
}

/// The key stream of one file. Invariant of its users: no offset is written twice.
pub struct FileCipher(Aes256Enc);

impl FileCipher {
    /// The cipher and the header of a new file.
    pub fn create(key: &DataKey) -> (Self, Header) {
        let salt = random();
        let (cipher, check) = Self::derive(key, &salt);
        (cipher, Header { key: key.id, salt, check })
    }

    /// `None` unless `key` has made `header`.
    pub fn open(key: &DataKey, header: &Header) -> Option<Self> {
        let (cipher, check) = Self::derive(key, &header.salt);
        (check == header.check).then_some(cipher)
    }

    fn derive(key: &DataKey, salt: &[u8]) -> (Self, [u8; CHECK_BYTES]) {
        let (secret, check) = derive(&*key.secret, salt, "cribwork file");
        (Self(Aes256Enc::new((&*secret).into())), check)
    }

    /// Encrypts or decrypts the `bytes` that stand at `offset` of the content.
    pub fn apply(&self, offset: u64, bytes: &mut [u8]) {
        self.stream_at(offset).apply_keystream(bytes);
    }

    /// As [`Self::apply`], into `output` of the same length.
    pub fn apply_into(&self, offset: u64, input: &[u8], output: &mut [u8]) {
        self.stream_at(offset).apply_keystream_b2b(input, output);
    }

    /// No file reaches the upper half of the counter, and a counter of 64 bits is faster.
    fn stream_at(&self, offset: u64) -> Ctr64BE<&Aes256Enc> {
        let mut stream = Ctr64BE::from_core(CtrCore::inner_iv_init(&self.0, &Default::default()));
        stream.seek(offset);
        stream
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_part_of_a_file_decrypts_and_no_two_files_look_alike() {
        let key = DataKey::generate(0);
        let plain: Vec<u8> = (0..1000).map(|number| number as u8).collect();
        let (cipher, header) = FileCipher::create(&key);
        let (mut stored, mut other) = (vec![0; plain.len()], plain.clone());
        cipher.apply_into(0, &plain[..333], &mut stored[..333]);
        cipher.apply_into(333, &plain[333..], &mut stored[333..]);
        FileCipher::create(&key).0.apply(0, &mut other);
        assert!(stored != plain && stored != other);
        let cipher = FileCipher::open(&key, &header).unwrap();
        for start in [0, 1, 15, 16, 17, 999] {
            let mut part = stored[start..].to_vec();
            cipher.apply(start as u64, &mut part);
            assert_eq!(part, plain[start..]);
        }
    }

    #[test]
    fn every_flipped_bit_of_a_header_shows() {
        let key = DataKey::generate(0);
        let encoded = FileCipher::create(&key).1.encode();
        assert_eq!(encoded.len(), HEADER_BYTES);
        for bit in 0..8 * HEADER_BYTES {
            let mut damaged = encoded.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            match Start::of(&damaged, 1000) {
                Start::Encrypted(header) => {
                    assert!(header.key != key.id || FileCipher::open(&key, &header).is_none());
                }
                Start::Plain => assert!(resembles_header(&damaged)),
                Start::Empty => panic!("bit {bit} empties the file"),
            }
        }
    }

    #[test]
    fn a_torn_header_is_an_empty_file() {
        let encoded = FileCipher::create(&DataKey::generate(0)).1.encode();
        for length in 0..HEADER_BYTES {
            assert_eq!(Start::of(&encoded[..length], length as u64), Start::Empty);
        }
        assert_eq!(Start::of(&[0; HEADER_BYTES], 64), Start::Empty);
        assert_eq!(Start::of(&[0; HEADER_BYTES], 65), Start::Plain);
        assert_eq!(Start::of(b"short", 5), Start::Plain);
    }
}
