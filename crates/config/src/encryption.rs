//! The settings of encryption at rest: the `[encryption]` table of a node's file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cribwork_encryption::KeySource;
use cribwork_rpc::ServerError;
use cribwork_rpc::units::field;
use serde::Deserialize;

use crate::values::text;

const DATA_KEY_LIFETIME: Duration = Duration::from_secs(7 * 24 * 60 * 60);
const KEY_TIMEOUT: Duration = Duration::from_secs(30);
/// The least of both durations.
const DURATION_MIN: Duration = Duration::from_secs(1);

/// Whether a node encrypts its store, and with which master key. The default does not encrypt.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct EncryptionConfig {
    /// A file with the master key, as 64 hexadecimal digits.
    pub key_file: Option<PathBuf>,
    /// A shell command that prints the master key, in place of `key_file`.
    pub key_command: Option<String>,
    /// The master key that the store has had so far. It is read only if the store still has it.
    pub old_key_file: Option<PathBuf>,
    /// A shell command that prints that key, in place of `old_key_file`.
    pub old_key_command: Option<String>,
    /// If true, the node uses the master key only to turn its store into a plain one.
    #[serde(deserialize_with = "field::boolean")]
    pub decrypt_store: bool,
    /// New files get a new data key after this time.
    #[serde(deserialize_with = "field::duration")]
    pub data_key_lifetime: Duration,
    /// How long the node waits for a key.
    #[serde(deserialize_with = "field::duration")]
    pub key_timeout: Duration,
}

impl Default for EncryptionConfig {
    fn default() -> Self {
        Self {
            key_file: None,
            key_command: None,
            old_key_file: None,
            old_key_command: None,
            decrypt_store: false,
            data_key_lifetime: DATA_KEY_LIFETIME,
            key_timeout: KEY_TIMEOUT,
        }
    }
}

fn source(file: &Option<PathBuf>, command: &Option<String>) -> Option<KeySource> {
    file.clone().map(KeySource::File).or_else(|| command.clone().map(KeySource::Command))
}

/// True if `file` lies in `directory`, by their names or by those to which their links lead.
fn lies_in(file: &Path, directory: &Path) -> bool {
    let resolved = file.canonicalize().ok().zip(directory.canonicalize().ok());
    file.starts_with(directory) || resolved.is_some_and(|(file, it)| file.starts_with(it))
}

impl EncryptionConfig {
    /// Encrypts with the master key in `file`.
    pub fn from_key_file(file: impl Into<PathBuf>) -> Self {
        Self { key_file: Some(file.into()), ..Self::default() }
    }

    #[doc(hidden)]
    pub fn key(&self) -> Option<KeySource> {
        source(&self.key_file, &self.key_command)
    }

    #[doc(hidden)]
    pub fn old_key(&self) -> Option<KeySource> {
        source(&self.old_key_file, &self.old_key_command)
    }

    /// True if new files are encrypted.
    #[doc(hidden)]
    pub fn is_on(&self) -> bool {
        self.key().is_some() && !self.decrypt_store
    }

    /// Validates the settings of a node whose store is in `data_dir`. A node calls this when it starts.
    ///
    /// # Errors
    /// [`ServerError::Config`], which names the invalid setting.
    pub fn check(&self, data_dir: &Path) -> Result<(), ServerError> {
        let why = if self.key_file.is_some() && self.key_command.is_some() {
            "give either --encryption-key-file or --encryption-key-command"
        } else if self.old_key_file.is_some() && self.old_key_command.is_some() {
            "give either --old-encryption-key-file or --old-encryption-key-command"
        } else if self.key().is_none() && self.old_key().is_some() {
            "an old encryption key needs a new one; to turn encryption off, give the store's key \
             with --encryption-key-file, and add --decrypt-store"
        } else if self.key().is_none() && self.decrypt_store {
            "--decrypt-store needs the store's key: --encryption-key-file or --encryption-key-command"
        } else if self.key_file.as_ref().is_some_and(|file| lies_in(file, data_dir)) {
            "the encryption key must not lie in the data directory that it protects"
        } else if self.data_key_lifetime.min(self.key_timeout) < DURATION_MIN {
            "encryption.data-key-lifetime and encryption.key-timeout must be at least 1s"
        } else {
            return Ok(());
        };
        Err(ServerError::Config(why.to_owned()))
    }

    /// The same settings for a log or a report. A command may hold a token, or the key itself.
    #[doc(hidden)]
    pub fn without_commands(&self) -> Self {
        let hide = |command: &Option<String>| command.as_ref().map(|_| "(not shown)".to_owned());
        let (key_command, old_key_command) = (hide(&self.key_command), hide(&self.old_key_command));
        Self { key_command, old_key_command, ..self.clone() }
    }

    /// The settings that differ from their defaults, in the form of [`Config::settings`](super::Config::settings).
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let Self {
            key_file,
            key_command,
            old_key_file,
            old_key_command,
            decrypt_store,
            data_key_lifetime,
            key_timeout,
        } = self;
        let file = |path: &Option<PathBuf>| path.as_ref().map(|it| text(&it.to_string_lossy()));
        let duration = |value: Duration, default| {
            (value != default).then(|| text(&humantime::format_duration(value).to_string()))
        };
        let all = [
            ("encryption.key-file", file(key_file)),
            ("encryption.key-command", key_command.as_deref().map(text)),
            ("encryption.old-key-file", file(old_key_file)),
            ("encryption.old-key-command", old_key_command.as_deref().map(text)),
            ("encryption.decrypt-store", decrypt_store.then(|| "true".to_owned())),
            ("encryption.data-key-lifetime", duration(*data_key_lifetime, DATA_KEY_LIFETIME)),
            ("encryption.key-timeout", duration(*key_timeout, KEY_TIMEOUT)),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listed_settings_give_the_same_table() {
        let table = "key-command = 'cat \"a b\"'\nold-key-file = 'old'\ndata-key-lifetime = '1day'";
        let config: EncryptionConfig = toml::from_str(table).unwrap();
        let line =
            |(key, value): (&str, String)| format!("{} = {value}\n", &key["encryption.".len()..]);
        let listed: String = config.settings().into_iter().map(line).collect();
        assert_eq!(toml::from_str::<EncryptionConfig>(&listed).unwrap(), config);
        assert!(!format!("{:?}", config.without_commands().settings()).contains("cat"));
        assert!(EncryptionConfig::default().settings().is_empty());
    }

    #[test]
    fn no_slip_turns_encryption_off_or_leaves_the_key_beside_the_data() {
        for (table, expected) in [
            ("key-file = 'k'\nkey-command = 'c'", "give either"),
            ("old-key-file = 'k'", "needs a new one"),
            ("decrypt-store = true", "needs the store's key"),
            ("key-file = 'data/k'", "must not lie in the data directory"),
            ("key-file = 'k'\ndata-key-lifetime = '0s'", "at least 1s"),
        ] {
            let config: EncryptionConfig = toml::from_str(table).unwrap();
            let error = config.check(Path::new("data")).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
