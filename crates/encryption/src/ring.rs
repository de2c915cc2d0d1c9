//! The data keys of a store, and the file that holds them.
//!
//! ```text
//!  magic (16) | master key's id (8) | nonce (12) | lines of text, under ChaCha20-Poly1305
//! ```

use std::fmt::Write;
use std::sync::Arc;

use chacha20poly1305::ChaCha20Poly1305;
use chacha20poly1305::aead::{Aead, KeyInit};
use zeroize::Zeroizing;

use crate::key::{DataKey, KeyId, MasterKey, Secret, random};

const MAGIC: &[u8; 16] = b"cribwork-keys-1\n";
const NONCE_BYTES: usize = 12;
/// With more keys than this, the files of the oldest are rewritten.
const KEPT_MAX: usize = 256;
/// With this many keys, none is added until some are unused.
const KEYS_MAX: usize = 4 * KEPT_MAX;

/// Why a ring does not open.
#[derive(Debug, PartialEq, Eq)]
pub enum RingError {
    /// It is wrapped by this master key, which was not given.
    Needs(KeyId),
    Damaged,
}

/// The data keys of a store, and what it does with its files.
#[derive(Clone, Debug)]
pub struct KeyRing {
    pub master: MasterKey,
    /// Oldest first.
    keys: Vec<Arc<DataKey>>,
    /// So many of the oldest keys are *retired*: their files are rewritten. If all are, the store is being decrypted.
    retired: usize,
    /// While this is false, a file without a header is damaged.
    may_have_plain_files: bool,
}

impl KeyRing {
    /// The ring of a store that begins to encrypt.
    pub fn new(master: MasterKey, now_ms: u64, may_have_plain_files: bool) -> Self {
        let keys = vec![Arc::new(DataKey::generate(now_ms))];
        Self { master, keys, retired: 0, may_have_plain_files }
    }

    /// The key of new files; `None` if they are plain.
    pub fn active(&self) -> Option<&Arc<DataKey>> {
        self.keys[self.retired..].last()
    }

    pub fn keys(&self) -> &[Arc<DataKey>] {
        &self.keys
    }

    pub fn find(&self, id: KeyId) -> Option<&Arc<DataKey>> {
        self.keys.iter().rfind(|key| key.id == id)
    }

    pub fn may_have_plain_files(&self) -> bool {
        self.may_have_plain_files
    }

    /// True if a file of this key, or a plain one, is to be rewritten.
    pub fn is_outdated(&self, key: Option<KeyId>) -> bool {
        match key {
            Some(id) => self.keys[..self.retired].iter().any(|key| key.id == id),
            None => self.active().is_some(),
        }
    }

    /// True if some file may have to be rewritten.
    pub fn may_have_outdated_files(&self) -> bool {
        self.retired > 0 || self.may_have_plain_files
    }

    /// True if a running store must add no key.
    pub fn is_full(&self) -> bool {
        self.keys.len() >= KEYS_MAX
    }

    /// Gives new files a new key.
    pub fn add_key(&mut self, now_ms: u64) {
        self.keys.push(Arc::new(DataKey::generate(now_ms)));
        self.retired = self.retired.max(self.keys.len().saturating_sub(KEPT_MAX));
    }

    /// Retires every key. New files are plain, unless a key is added.
    pub fn retire_all(&mut self) {
        self.retired = self.keys.len();
    }

    pub fn set_may_have_plain_files(&mut self, may_have: bool) {
        self.may_have_plain_files = may_have;
    }

    /// Removes keys that no file has.
    pub fn remove(&mut self, unused: &[KeyId]) {
        let is_kept = |key: &Arc<DataKey>| !unused.contains(&key.id);
        self.retired = self.keys[..self.retired].iter().filter(|key| is_kept(key)).count();
        self.keys.retain(is_kept);
    }

    /// The content of the file.
    pub fn seal(&self) -> Vec<u8> {
        let nonce: [u8; NONCE_BYTES] = random();
        let sealed = cipher_of(&self.master).encrypt((&nonce).into(), self.to_text().as_bytes());
        let sealed = sealed.expect("the text is far shorter than the cipher's limit");
        [&MAGIC[..], &self.master.id().0, &nonce, &sealed].concat()
    }

    /// Opens the content of the file with the one of `masters` that wraps it.
    ///
    /// # Errors
    /// If none does, or the content is damaged.
    pub fn open(content: &[u8], masters: &[MasterKey]) -> Result<Self, RingError> {
        let parts = content.strip_prefix(MAGIC).and_then(|rest| {
            let (id, rest) = rest.split_first_chunk()?;
            Some((KeyId(*id), rest.split_first_chunk::<NONCE_BYTES>()?))
        });
        let (id, (nonce, sealed)) = parts.ok_or(RingError::Damaged)?;
        // Every key is tried, so that a damaged id does not make the right one look wrong.
        for master in masters {
            if let Ok(text) = cipher_of(master).decrypt(nonce.into(), sealed).map(Zeroizing::new) {
                return Self::from_text(&text, master).ok_or(RingError::Damaged);
            }
        }
        let is_given = masters.iter().any(|master| master.id() == id);
        Err(if is_given { RingError::Damaged } else { RingError::Needs(id) })
    }

    fn to_text(&self) -> Zeroizing<String> {
        let plain = if self.may_have_plain_files { "possible" } else { "none" };
        let mut text = Zeroizing::new(format!("plain-files {plain}\n"));
        for (at, key) in self.keys.iter().enumerate() {
            let state = if at < self.retired { "retired" } else { "kept" };
            let secret = Zeroizing::new(hex::encode(*key.secret));
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{} {} {} {state}", key.id, *secret, key.created_ms);
        }
        text
    }

    fn from_text(text: &[u8], master: &MasterKey) -> Option<Self> {
        let mut lines = str::from_utf8(text).ok()?.lines();
        let may_have_plain_files = lines.next()?.strip_prefix("plain-files ")? != "none";
        let mut ring =
            Self { master: master.clone(), keys: Vec::new(), retired: 0, may_have_plain_files };
        for line in lines {
            let mut words = line.split(' ');
            let id = KeyId(hex::FromHex::from_hex(words.next()?).ok()?);
            let mut secret = Secret::default();
            hex::decode_to_slice(words.next()?, &mut *secret).ok()?;
            let created_ms = words.next()?.parse().ok()?;
            ring.keys.push(Arc::new(DataKey { id, created_ms, secret }));
            ring.retired += usize::from(words.next()? == "retired");
        }
        Some(ring)
    }
}

fn cipher_of(master: &MasterKey) -> ChaCha20Poly1305 {
    ChaCha20Poly1305::new((&*master.wrapping).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FileCipher, HEADER_BYTES, Start};

    fn master(digit: &str) -> MasterKey {
        MasterKey::parse(digit.repeat(64).as_bytes()).unwrap()
    }

    #[test]
    fn a_ring_keeps_its_keys_their_ages_and_their_states() {
        let mut ring = KeyRing::new(master("1"), 5, true);
        ring.retire_all();
        assert!(ring.active().is_none() && !ring.is_outdated(None));
        ring.add_key(6);
        ring.add_key(7);
        let opened = KeyRing::open(&ring.seal(), &[master("2"), master("1")]).unwrap();
        assert_eq!(*opened.to_text(), *ring.to_text());
        let outdated = opened.keys().iter().map(|key| opened.is_outdated(Some(key.id)));
        assert_eq!(outdated.collect::<Vec<_>>(), [true, false, false]);
        assert_eq!((opened.active().unwrap().created_ms, opened.is_outdated(None)), (7, true));
    }

    #[test]
    fn a_wrong_key_is_never_damage_and_damage_never_a_wrong_key() {
        let (right, wrong) = ([master("1")], [master("2")]);
        let sealed = KeyRing::new(master("1"), 0, false).seal();
        for given in [&wrong[..], &[]] {
            assert_eq!(KeyRing::open(&sealed, given).unwrap_err(), RingError::Needs(right[0].id()));
        }
        for at in 0..sealed.len() {
            let mut flipped = sealed.clone();
            flipped[at] ^= 1;
            let is_in_id = (MAGIC.len()..MAGIC.len() + 8).contains(&at);
            let expected = (!is_in_id).then_some(RingError::Damaged);
            assert_eq!(KeyRing::open(&flipped, &right).err(), expected, "byte {at}");
            assert_eq!(KeyRing::open(&sealed[..at], &right).unwrap_err(), RingError::Damaged);
        }
    }

    /// Python's `cryptography` has written these bytes, from the reference page alone.
    #[test]
    fn stored_files_keep_opening() {
        const KEYS: &str = "63726962776f726b2d6b6579732d310a1963a759f314ba324444444444444444444444447964cab1\
            ac90c4910592a09309c14061b333929cd50f49a152ef4df5cb2fdd02bc86445871a63bc358b5f033\
            076bc1815b320f7b63d77bbce89cfb121a11758664b7a6392c6fb5e03407cd9c5399e6e28746bd5f\
            c2aa03bc4f7cd301bd797d66b6ad1c4de2972f140a4e03c4edfdb7457284658da52585d71b94";
        const FILE: &str = "63726962776f726b2d6165732d76310a222222222222222255555555555555555555555555555555\
            555555555555555517cdeddc0227d1056d88805f7cd3ce6e4fcf9706d6290622c862e5d0e17b78e4\
            ddf39ead152d9d4a3d4260";
        let ring = KeyRing::open(&hex::decode(KEYS).unwrap(), &[master("1")]).unwrap();
        let mut file = hex::decode(FILE).unwrap();
        let Start::Encrypted(header) = Start::of(&file, file.len() as u64) else {
            panic!("the file has no header");
        };
        let content = &mut file[HEADER_BYTES..];
        FileCipher::open(ring.find(header.key).unwrap(), &header).unwrap().apply(0, content);
        assert_eq!(content, b"more than one block of text");
    }

    #[test]
    fn a_ring_is_bounded() {
        let mut ring = KeyRing::new(master("1"), 0, false);
        while !ring.is_full() {
            ring.add_key(0);
        }
        assert_eq!((ring.keys.len(), ring.keys.len() - ring.retired), (KEYS_MAX, KEPT_MAX));
        let unused = [ring.keys[0].id, ring.keys[KEYS_MAX - 2].id];
        ring.remove(&unused);
        assert_eq!(ring.keys.len() - ring.retired, KEPT_MAX - 1);
        assert!(!ring.is_full());
    }
}
