//! Reading settings: from a file, and one value at a time for flags and environment variables.

use std::io::Read;
use std::path::Path;

use cribwork_rpc::{ServerError, units};
use serde::Deserialize;
use toml::de::{DeTable, Deserializer, ValueDeserializer};

use super::{Config, ConsoleConfig, EtcdConfig, LogFormat, SecurityConfig, TraceConfig, sizing};

/// Size limit of a configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The tables of the file that are not part of [`Config`].
const SECURITY_TABLE: &str = "security";
const ETCD_TABLE: &str = "etcd";
const CONSOLE_TABLE: &str = "console";
const TRACE_TABLE: &str = "trace";

impl Config {
    /// Parses settings from TOML text. Omitted settings keep their defaults.
    ///
    /// # Errors
    /// [`ServerError::Config`], with the line and column.
    pub fn from_toml(text: &str) -> Result<Self, ServerError> {
        toml::from_str(text).map_err(|error| ServerError::Config(printable(&error)))
    }

    /// Reads settings from a file.
    ///
    /// # Errors
    /// [`ServerError::File`], or [`ServerError::Config`] that names file, line and column.
    pub fn from_file(path: &Path) -> Result<Self, ServerError> {
        Self::load(Some(path), None)
    }

    /// Reads settings from a file, if there is one, and sizes the caches and budgets that it does not set for `memory`
    /// bytes, usually [`Config::available_memory`]. It also sizes the threads for the available cores. Without
    /// `memory`, all of these keep their defaults.
    ///
    /// # Errors
    /// As [`Config::from_file`], and [`ServerError::Config`] if the file's caches cannot fit into `memory`.
    pub fn load(path: Option<&Path>, memory: Option<u64>) -> Result<Self, ServerError> {
        Ok(Self::load_tables(path, memory, &[])?.0)
    }

    /// As [`Config::load`], for a file that may have a `[security]` table. The functions above refuse that table,
    /// because their callers would start a node without it.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn load_secure(
        path: Option<&Path>,
        memory: Option<u64>,
    ) -> Result<(Self, SecurityConfig), ServerError> {
        let (config, security, ..) = Self::load_tables(path, memory, &[SECURITY_TABLE])?;
        Ok((config, security))
    }

    /// As [`Config::load_secure`], for a file that may have an `[etcd]` table too.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn load_with_etcd(
        path: Option<&Path>,
        memory: Option<u64>,
    ) -> Result<(Self, SecurityConfig, EtcdConfig), ServerError> {
        let (config, security, etcd, ..) =
            Self::load_tables(path, memory, &[SECURITY_TABLE, ETCD_TABLE])?;
        Ok((config, security, etcd))
    }

    /// As [`Config::load_with_etcd`], for a file that may have `[console]` and `[trace]` tables too.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn load_all(
        path: Option<&Path>,
        memory: Option<u64>,
    ) -> Result<(Self, SecurityConfig, EtcdConfig, ConsoleConfig, TraceConfig), ServerError> {
        Self::load_tables(path, memory, &[SECURITY_TABLE, ETCD_TABLE, CONSOLE_TABLE, TRACE_TABLE])
    }

    fn load_tables(
        path: Option<&Path>,
        memory: Option<u64>,
        allowed: &[&str],
    ) -> Result<(Self, SecurityConfig, EtcdConfig, ConsoleConfig, TraceConfig), ServerError> {
        let text = path.map(read).transpose()?.unwrap_or_default();
        let in_file = |mut error: toml::de::Error| {
            error.set_input(Some(&text));
            ServerError::Config(format!(
                "{}: {}",
                path.unwrap_or(Path::new("")).display(),
                printable(&error)
            ))
        };
        let mut table = DeTable::parse(&text).map_err(in_file)?;
        let [security, etcd, console, trace] =
            [SECURITY_TABLE, ETCD_TABLE, CONSOLE_TABLE, TRACE_TABLE].map(|name| {
                allowed.contains(&name).then(|| table.get_mut().remove(name)).flatten()
            });
        let trace = trace.map(|it| TraceConfig::deserialize(ValueDeserializer::from(it)));
        let trace = trace.transpose().map_err(in_file)?.unwrap_or_default();
        let console = console.map(|it| ConsoleConfig::deserialize(ValueDeserializer::from(it)));
        let console = console.transpose().map_err(in_file)?.unwrap_or_default();
        let etcd = etcd.map(|it| EtcdConfig::deserialize(ValueDeserializer::from(it)));
        let etcd = etcd.transpose().map_err(in_file)?.unwrap_or_default();
        let security = security.map(|it| SecurityConfig::deserialize(ValueDeserializer::from(it)));
        let security = security.transpose().map_err(in_file)?.unwrap_or_default();
        let mut config = Self::deserialize(Deserializer::from(table)).map_err(in_file)?;
        if let Some(memory) = memory {
            let file = toml::from_str(&text).map_err(in_file)?;
            sizing::fit(&mut config, memory, &file)?;
            // This respects the process's CPU affinity and the quota of its cgroup.
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            sizing::fit_threads(&mut config, cores, &file);
        }
        Ok((config, security, etcd, console, trace))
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
        Config::from_file(file.path())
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
