//! Encryption in the age format, so that the `age` command reads every file too.

#![allow(deprecated, reason = "X25519 is the kind of key that `age-keygen` makes by default")]

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::Arc;

use age::secrecy::ExposeSecret;
use age::{Decryptor, Encryptor, pq, x25519};
use cribwork_types::KeyRange;

use super::rows::IN_MEMORY;
use super::sha256;

/// Each recipient adds up to 1.6 KiB to every file.
const RECIPIENTS_MAX: usize = 32;
/// What every file in the age format starts with.
const MAGIC: &[u8] = b"age-encryption.org/";
const IDENTITY_PREFIX: &str = "AGE-SECRET-KEY-";

/// The public keys to which backups are encrypted, and the private keys with which they are read.
#[doc(hidden)]
#[derive(Clone, Default)]
pub struct Keys {
    /// By their text.
    recipients: BTreeMap<String, Arc<dyn age::Recipient + Send + Sync>>,
    identities: Vec<Arc<dyn age::Identity + Send + Sync>>,
}

/// A new pair of keys, as text.
#[doc(hidden)]
pub struct NewKey {
    /// The private key.
    pub identity: String,
    /// The public key.
    pub recipient: String,
}

impl NewKey {
    /// Makes an X25519 key, or with `post_quantum` a hybrid one, which needs version 1.3 of the `age` command.
    pub fn generate(post_quantum: bool) -> Self {
        let (identity, recipient) = if post_quantum {
            let key = pq::Identity::generate();
            (key.to_string(), key.to_public().to_string())
        } else {
            let key = x25519::Identity::generate();
            (key.to_string(), key.to_public().to_string())
        };
        Self { identity: identity.expose_secret().to_owned(), recipient }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DecryptError {
    /// No identity fits, or there is none.
    NoKey,
    Damaged(String),
}

/// The numbered lines of a key file that are neither blank nor comments. Fails if there are none.
fn lines(text: &str) -> Result<Vec<(usize, &str)>, String> {
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    let lines: Vec<_> = lines.filter(|(_, it)| !it.is_empty() && !it.starts_with('#')).collect();
    if lines.is_empty() { Err("it has no key".to_owned()) } else { Ok(lines) }
}

impl Keys {
    /// Adds the public keys in `text`, one per line.
    ///
    /// # Errors
    /// What is wrong with `text`. It quotes nothing, because the text may be a secret.
    pub fn add_recipients(&mut self, text: &str) -> Result<(), String> {
        for (number, line) in lines(text)? {
            let recipient: Arc<dyn age::Recipient + Send + Sync> =
                if let Ok(key) = line.parse::<x25519::Recipient>() {
                    Arc::new(key)
                } else if let Ok(key) = line.parse::<pq::Recipient>() {
                    Arc::new(key)
                } else if line.starts_with(IDENTITY_PREFIX) {
                    return Err(format!(
                        "line {number} is a private key, which a backup job must not have"
                    ));
                } else {
                    return Err(format!("line {number} is not a public key of the form age1..."));
                };
            self.recipients.insert(line.to_owned(), recipient);
        }
        if self.recipients.len() > RECIPIENTS_MAX {
            return Err(format!("a backup has at most {RECIPIENTS_MAX} recipients"));
        }
        self.encryptor().map(drop)
    }

    /// Adds the private keys in `text`, one per line.
    ///
    /// # Errors
    /// As [`Self::add_recipients`].
    pub fn add_identities(&mut self, text: &str) -> Result<(), String> {
        for (number, line) in lines(text)? {
            if let Ok(key) = line.parse::<x25519::Identity>() {
                self.identities.push(Arc::new(key));
            } else if let Ok(key) = line.parse::<pq::Identity>() {
                self.identities.push(Arc::new(key));
            } else {
                let found = if line.starts_with("age1") { "a public key, and " } else { "" };
                let form = format!("a private key of the form {IDENTITY_PREFIX}...");
                return Err(format!("line {number} is {found}not {form}"));
            }
        }
        Ok(())
    }

    /// Keys that encrypt to, and decrypt with, the post-quantum `identity`.
    pub(crate) fn of_identity(identity: &str) -> Option<Self> {
        let key: pq::Identity = identity.parse().ok()?;
        let mut keys = Self::default();
        keys.recipients.insert(String::new(), Arc::new(key.to_public()));
        keys.identities.push(Arc::new(key));
        Some(keys)
    }

    pub(crate) fn encrypts(&self) -> bool {
        !self.recipients.is_empty()
    }

    pub(crate) fn has_identities(&self) -> bool {
        !self.identities.is_empty()
    }

    /// A hash by which a job recognises its recipients and `spans` without a private key. `run` is the salt.
    pub(crate) fn tag(&self, run: &str, spans: &[KeyRange]) -> String {
        let mut words = vec![run.to_owned()];
        words.extend(self.recipients.keys().cloned());
        words.extend(spans.iter().flat_map(|it| [hex::encode(&it.start), hex::encode(&it.end)]));
        sha256(words.join("\n").as_bytes())
    }

    fn encryptor(&self) -> Result<Encryptor, String> {
        let recipients = self.recipients.values().map(|it| &**it as &dyn age::Recipient);
        Encryptor::with_recipients(recipients)
            .map_err(|_| "post-quantum keys cannot be mixed with others".to_owned())
    }

    /// Encrypts `plain`; `None` if there are no recipients.
    pub(crate) fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        if !self.encrypts() {
            return None;
        }
        let encryptor = self.encryptor().expect("the recipients were checked when they were added");
        // The format adds 16 bytes to each 64 KiB, and a header.
        let room = plain.len() + plain.len() / 2048 + 2048 * self.recipients.len();
        let mut writer = encryptor.wrap_output(Vec::with_capacity(room)).expect(IN_MEMORY);
        writer.write_all(plain).expect(IN_MEMORY);
        Some(writer.finish().expect(IN_MEMORY))
    }

    /// Decrypts and authenticates all of `content`; `None` if it is not encrypted.
    pub(crate) fn decrypt(&self, content: &[u8]) -> Result<Option<Vec<u8>>, DecryptError> {
        if !content.starts_with(MAGIC) {
            return Ok(None);
        }
        let damaged = |why: String| DecryptError::Damaged(format!("it cannot be decrypted: {why}"));
        let identities = self.identities.iter().map(|it| &**it as &dyn age::Identity);
        let mut reader =
            match Decryptor::new_buffered(content).and_then(|it| it.decrypt(identities)) {
                Ok(reader) => reader,
                Err(age::DecryptError::NoMatchingKeys) => return Err(DecryptError::NoKey),
                Err(error) => return Err(damaged(error.to_string())),
            };
        let mut plain = Vec::with_capacity(content.len());
        reader.read_to_end(&mut plain).map_err(|error| damaged(error.to_string()))?;
        Ok(Some(plain))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_files_are_read_as_editors_save_them_and_errors_quote_no_secret() {
        let (key, other) = (NewKey::generate(false), NewKey::generate(true));
        let mut keys = Keys::default();
        keys.add_recipients(&format!("\u{feff}# ours\r\n\r\n {} \r\n", key.recipient)).unwrap();
        let encrypted = keys.encrypt(b"text").unwrap();
        keys.add_identities(&other.identity).unwrap();
        assert_eq!(keys.decrypt(&encrypted), Err(DecryptError::NoKey));
        keys.add_identities(&format!("# created today\r\n{}\r\n", key.identity)).unwrap();
        assert_eq!(keys.decrypt(&encrypted), Ok(Some(b"text".to_vec())));
        for (error, part) in [
            (keys.clone().add_recipients(&key.identity), "is a private key"),
            (keys.clone().add_recipients(&key.recipient[..40]), "not a public key"),
            (keys.clone().add_recipients(&other.recipient), "cannot be mixed"),
            (keys.clone().add_recipients("# nothing"), "has no key"),
            (keys.clone().add_identities(&key.recipient), "is a public key"),
            (keys.clone().add_identities(&key.identity[..60]), "not a private key"),
        ] {
            let error = error.unwrap_err();
            assert!(error.contains(part) && !error.contains(&key.identity[20..30]), "{error}");
        }
    }
}
