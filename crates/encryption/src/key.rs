//! Master keys and data keys. Neither shows its secret in `Debug`, nor in an error.

use std::fmt;

use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

pub(crate) const KEY_BYTES: usize = 32;
const ID_BYTES: usize = 8;

pub(crate) type Secret = Zeroizing<[u8; KEY_BYTES]>;

/// Bytes from the operating system's generator.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system has a random generator");
    bytes
}

/// HKDF with SHA-256. Returns a key, and the `N` bytes that follow it.
pub(crate) fn derive<const N: usize>(secret: &[u8], salt: &[u8], info: &str) -> (Secret, [u8; N]) {
    let mut buffer = Zeroizing::new([0; 2 * KEY_BYTES]);
    let output = &mut buffer[..KEY_BYTES + N];
    let expanded = Hkdf::<Sha256>::new(Some(salt), secret).expand(info.as_bytes(), output);
    expanded.expect("HKDF gives up to 8,160 bytes");
    let key = Zeroizing::new(std::array::from_fn(|at| output[at]));
    (key, std::array::from_fn(|at| output[KEY_BYTES + at]))
}

/// Names a key, and tells nothing about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub(crate) [u8; ID_BYTES]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// The operator's key, in the form in which it wraps data keys.
#[derive(Clone)]
pub struct MasterKey {
    id: KeyId,
    pub(crate) wrapping: Secret,
}

impl MasterKey {
    /// Reads 64 hexadecimal digits in either case, as editors and shells save them: with surrounding white space, a byte
    /// order mark, or in UTF-16.
    ///
    /// # Errors
    /// What is wrong with `saved`, as a phrase that follows "it".
    pub fn parse(saved: &[u8]) -> Result<Self, String> {
        let marks: [&[u8]; 3] = [b"\xEF\xBB\xBF", b"\xFF\xFE", b"\xFE\xFF"];
        let text = marks.iter().find_map(|mark| saved.strip_prefix(*mark)).unwrap_or(saved);
        // Every other byte of these characters is zero in UTF-16.
        let text: Zeroizing<Vec<u8>> =
            Zeroizing::new(text.iter().copied().filter(|byte| *byte != 0).collect());
        let digits = text.trim_ascii();
        if digits.is_empty() {
            return Err("is empty".to_owned());
        }
        if let Some(at) = digits.iter().position(|byte| !byte.is_ascii_hexdigit()) {
            return Err(format!("has no hexadecimal digit at position {}", at + 1));
        }
        let mut secret = Secret::default();
        if hex::decode_to_slice(digits, &mut *secret).is_err() {
            return Err(format!("has {} hexadecimal digits instead of 64", digits.len()));
        }
        let (wrapping, id) = derive(&*secret, &[], "cribwork keys");
        Ok(Self { id: KeyId(id), wrapping })
    }

    pub fn id(&self) -> KeyId {
        self.id
    }
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "master key {}", self.id)
    }
}

/// A random key of one store, from which the keys of its files are derived.
pub struct DataKey {
    pub id: KeyId,
    /// In Unix milliseconds.
    pub created_ms: u64,
    pub(crate) secret: Secret,
}

impl DataKey {
    pub fn generate(now_ms: u64) -> Self {
        Self { id: KeyId(random()), created_ms: now_ms, secret: Zeroizing::new(random()) }
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "data key {}", self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIGITS: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

    #[test]
    fn a_key_is_read_as_people_save_it() {
        let id = MasterKey::parse(DIGITS.as_bytes()).unwrap().id();
        let wide = format!("\u{feff}{DIGITS}\r\n");
        for saved in [
            format!("{DIGITS}\n").into_bytes(),
            format!(" {}\r\n\r\n", DIGITS.to_uppercase()).into_bytes(),
            wide.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            wide.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            wide.into_bytes(),
        ] {
            assert_eq!(MasterKey::parse(&saved).unwrap().id(), id, "{saved:?}");
        }
    }

    #[test]
    fn an_error_names_the_fault_and_quotes_nothing() {
        for (saved, expected) in [
            ("\r\n".to_owned(), "is empty"),
            (DIGITS[1..].to_owned(), "has 63 hexadecimal digits instead of 64"),
            (DIGITS.repeat(2), "has 128 hexadecimal digits instead of 64"),
            (format!("{DIGITS}\n{DIGITS}"), "has no hexadecimal digit at position 65"),
            (format!("0x{DIGITS}"), "has no hexadecimal digit at position 2"),
        ] {
            assert_eq!(MasterKey::parse(saved.as_bytes()).unwrap_err(), expected);
        }
    }
}
