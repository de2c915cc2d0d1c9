//! Reading settings: from a file, and one value at a time for flags and environment variables.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use cribwork_rpc::{ServerError, units};
use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny};
use toml::de::{DeTable, DeValue, Deserializer, ValueDeserializer};

use super::memory::Memory;
use super::{Config, ExtraConfig, LogFormat, NetworkLimits, sizing};

/// Size limit of a configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The keys of `[limits]`: first those of [`LimitsConfig`](super::LimitsConfig), then those of [`NetworkLimits`].
const LIMIT_KEYS: &[&str] = &[
    "commands-in-flight-max",
    "bytes-in-flight-max",
    "stream-commands-max",
    "latch-waiters-max",
    "busy-backoff",
    "answer-bytes-max",
    "answer-memory-max",
    "batch-bytes-max",
    "connections-max",
    "snapshots-sent-max",
    "snapshots-received-max",
];
const NETWORK_LIMIT_KEYS: &[&str] = LIMIT_KEYS.split_at(5).1;

impl Config {
    /// Parses settings from TOML text. Omitted settings keep their defaults. Those of [`ExtraConfig`] are refused,
    /// because the caller would start a node without them.
    ///
    /// # Errors
    /// [`ServerError::Config`], with the line and column.
    pub fn from_toml(text: &str) -> Result<Self, ServerError> {
        toml::from_str(text).map_err(|error| ServerError::Config(printable(&error)))
    }

    /// As [`Config::from_toml`], from a file.
    ///
    /// # Errors
    /// [`ServerError::File`], or [`ServerError::Config`] that names file, line and column.
    pub fn from_file(path: &Path) -> Result<Self, ServerError> {
        toml::from_str(&read(path)?).map_err(|error| in_file(path, &error))
    }

    /// Reads all settings from a file, if there is one, and sizes the caches and budgets that it omits for `memory`
    /// bytes, usually [`Config::available_memory`]. It also sizes the threads for the available cores. Without
    /// `memory`, all of these keep their defaults. The file's own setting `memory` takes precedence.
    ///
    /// # Errors
    /// As [`Config::from_file`], and [`ServerError::Config`] if the file's caches cannot fit into `memory`, or its
    /// [`NetworkLimits`] are invalid.
    pub fn load(
        path: Option<&Path>,
        memory: Option<u64>,
    ) -> Result<(Self, ExtraConfig), ServerError> {
        Self::load_with_override(path, memory, None)
    }

    /// As [`Config::load`]. `chosen` overrides the file's setting `memory`.
    ///
    /// # Errors
    /// As [`Config::load`].
    #[doc(hidden)]
    pub fn load_with_override(
        path: Option<&Path>,
        available: Option<u64>,
        chosen: Option<u64>,
    ) -> Result<(Self, ExtraConfig), ServerError> {
        let text = path.map(read).transpose()?.unwrap_or_default();
        let locate = |mut error: toml::de::Error| {
            error.set_input(Some(&text));
            in_file(path.unwrap_or(Path::new("")), &error)
        };
        let (mut config, mut extra) = Self::parse(&text).map_err(locate)?;
        extra.memory = chosen.or(extra.memory);
        if let Some(memory) = extra.memory.or(available) {
            let file = toml::from_str(&text).map_err(locate)?;
            sizing::fit(&mut config, &mut extra.limits, memory, &file)?;
            // This respects the process's CPU affinity and the quota of its cgroup.
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            sizing::fit_threads(&mut config, cores, &file);
        }
        extra.limits.check()?;
        Ok((config, extra))
    }

    /// Parses all settings of a file.
    pub(crate) fn parse(text: &str) -> Result<(Self, ExtraConfig), toml::de::Error> {
        let mut document = DeTable::parse(text)?;
        let file = document.get_mut();
        let extra = ExtraConfig {
            limits: take_network_limits(file)?,
            security: take_table(file, "security")?,
            etcd: take_table(file, "etcd")?,
            console: take_table(file, "console")?,
            trace: take_table(file, "trace")?,
            memory: take_table::<Memory>(file, "memory")?.0,
            ..ExtraConfig::default()
        };
        Ok((Self::deserialize(Deserializer::from(document))?, extra))
    }

    /// Parses `HOST:PORT` or a URL such as `http://HOST:PORT/`, and returns `HOST:PORT`.
    ///
    /// # Errors
    /// A message that quotes the text and says what is wrong with it.
    pub fn parse_address(text: &str) -> Result<String, String> {
        units::parse_address(text)
    }

    /// Reads addresses that are separated by commas, semicolons or spaces. Repeated ones are dropped.
    ///
    /// # Errors
    /// As [`Config::parse_address`].
    pub fn parse_addresses(text: &str) -> Result<Vec<String>, String> {
        units::parse_addresses(text)
    }

    /// As [`Config::parse_addresses`], for the nodes that a client connects to. These are HTTP URLs: a path is
    /// ignored, and the port is 80 if none is given.
    ///
    /// # Errors
    /// As [`Config::parse_address`].
    pub fn parse_endpoints(text: &str) -> Result<Vec<String>, String> {
        units::parse_endpoints(text)
    }

    /// Parses `true`, `on`, `yes` or `1`, or their opposites, ignoring case.
    ///
    /// # Errors
    /// A message that quotes the text and lists the accepted values.
    pub fn parse_bool(text: &str) -> Result<bool, String> {
        units::parse_bool(text)
    }

    /// Parses a log level, or a list such as `info,cribwork_client=debug`, and returns it as a `tracing` filter.
    ///
    /// # Errors
    /// A message that quotes the text and lists the levels.
    pub fn parse_log_level(text: &str) -> Result<String, String> {
        units::parse_log_level(text)
    }
}

impl LogFormat {
    /// The format that a configuration file asks for, even if its other settings are wrong. This lets the error about
    /// them be logged in that format.
    pub fn in_file(path: &Path) -> Option<Self> {
        let table: toml::Table = toml::from_str(&read(path).ok()?).ok()?;
        table.get("log")?.get("format")?.as_str()?.parse().ok()
    }
}

/// Removes the table or value `name` from `file`, and parses it.
fn take_table<'t, T: Deserialize<'t> + Default>(
    file: &mut DeTable<'t>,
    name: &str,
) -> Result<T, toml::de::Error> {
    let table = file.remove(name).map(|it| T::deserialize(ValueDeserializer::from(it)));
    Ok(table.transpose()?.unwrap_or_default())
}

/// Removes the keys of [`NetworkLimits`] from the `[limits]` of `file`, and parses them.
fn take_network_limits(file: &mut DeTable<'_>) -> Result<NetworkLimits, toml::de::Error> {
    let Some(limits) = file.get_mut("limits") else { return Ok(NetworkLimits::default()) };
    let whole = limits.clone();
    let DeValue::Table(table) = limits.get_mut() else { return Ok(NetworkLimits::default()) };
    for key in NETWORK_LIMIT_KEYS {
        table.remove(*key);
    }
    BTreeMap::<LimitKey, IgnoredAny>::deserialize(ValueDeserializer::from(whole.clone()))?;
    NetworkLimits::deserialize(ValueDeserializer::from(whole))
}

/// Any of [`LIMIT_KEYS`]. The error for another key lists them all, whichever type they belong to.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LimitKey;

impl<'t> Deserialize<'t> for LimitKey {
    fn deserialize<D: serde::Deserializer<'t>>(source: D) -> Result<Self, D::Error> {
        match String::deserialize(source)?.as_str() {
            key if LIMIT_KEYS.contains(&key) => Ok(Self),
            key => Err(D::Error::unknown_field(key, LIMIT_KEYS)),
        }
    }
}

fn in_file(path: &Path, error: &toml::de::Error) -> ServerError {
    ServerError::Config(format!("{}: {}", path.display(), printable(error)))
}

/// Formats a TOML error, which quotes the offending line. Escapes control characters and non-ASCII whitespace.
fn printable(error: &toml::de::Error) -> String {
    let escape = |c: char| match c {
        ' ' | '\t' | '\n' => c.to_string(),
        _ if c.is_control() || c.is_whitespace() => c.escape_default().to_string(),
        _ => c.to_string(),
    };
    error.to_string().replace("\r\n", "\n").trim_end().chars().map(escape).collect()
}

fn read(path: &Path) -> Result<String, ServerError> {
    let fail = |why: String| ServerError::File { path: path.to_owned(), why };
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| fail(error.to_string()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(fail("a configuration file must not be larger than 1MiB".to_owned()));
    }
    // UTF-16 without a byte order mark is valid UTF-8 in which every other byte is zero.
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| fail("the file is not UTF-8 text: save it as UTF-8".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(bytes: &[u8]) -> Result<Config, ServerError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        Config::load(Some(file.path()), None).map(|(config, _)| config)
    }

    #[test]
    fn a_file_from_windows_is_read_or_refused_with_the_cause() {
        let config = load("\u{feff}zone = 'a'\r\nworkers = 2\r\n".as_bytes()).unwrap();
        assert_eq!((config.zone.as_str(), config.workers), ("a", 2));
        for utf16 in [&b"\xFF\xFE#\0"[..], b"#\0\n\0"] {
            assert!(load(utf16).unwrap_err().to_string().contains("save it as UTF-8"));
        }
    }

    #[test]
    fn an_error_shows_invisible_characters() {
        let refusal = load("workers =\u{a0}2 # \u{1b}[2J".as_bytes()).unwrap_err().to_string();
        assert!(refusal.contains(r"workers =\u{a0}2 # \u{1b}[2J"), "{refusal}");
    }

    #[test]
    fn a_file_has_a_size_limit() {
        let mut comment = vec![b'#'; FILE_BYTES_MAX as usize];
        assert_eq!(load(&comment).unwrap(), Config::default());
        comment.push(b'#');
        assert!(load(&comment).unwrap_err().to_string().contains("1MiB"));
    }
}
