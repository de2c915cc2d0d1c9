//! Reads the settings from a file.

use std::io::Read;
use std::path::Path;

use cribwork_rpc::ServerError;

use crate::{LogFormat, NodeSettings, sizing};

/// Size limit of a configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;

impl NodeSettings {
    /// Reads the file, if there is one, and sizes what it omits. `chosen` overrides its setting `memory`, which
    /// overrides `available`.
    pub(crate) fn load(
        path: Option<&Path>,
        available: Option<u64>,
        chosen: Option<u64>,
    ) -> Result<Self, ServerError> {
        let text = path.map(read).transpose()?.unwrap_or_default();
        let locate = |error| in_file(path.unwrap_or(Path::new("")), &error);
        let mut settings = Self::parse(&text).map_err(locate)?;
        settings.memory = chosen.or(settings.memory);
        if let Some(memory) = settings.memory.or(available) {
            let file = toml::from_str(&text).map_err(locate)?;
            sizing::fit(&mut settings, memory, &file)?;
            // This respects the process's CPU affinity and the quota of its cgroup.
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            sizing::fit_threads(&mut settings, cores, &file);
        }
        settings.limits.check()?;
        Ok(settings)
    }

    pub(crate) fn parse(text: &str) -> Result<Self, toml::de::Error> {
        toml::from_str(text)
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

pub(crate) fn in_file(path: &Path, error: &toml::de::Error) -> ServerError {
    ServerError::Config(format!("{}: {}", path.display(), printable(error)))
}

/// Formats a TOML error, which quotes the offending line. Escapes control characters and non-ASCII whitespace.
pub(crate) fn printable(error: &toml::de::Error) -> String {
    let escape = |c: char| match c {
        ' ' | '\t' | '\n' => c.to_string(),
        _ if c.is_control() || c.is_whitespace() => c.escape_default().to_string(),
        _ => c.to_string(),
    };
    error.to_string().replace("\r\n", "\n").trim_end().chars().map(escape).collect()
}

pub(crate) fn read(path: &Path) -> Result<String, ServerError> {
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
    use crate::Config;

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
