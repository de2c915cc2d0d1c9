//! The setting `memory`: a size, or a percentage of what the process may use.

use cribwork_rpc::parse_size;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

/// A smaller number probably lacks its unit.
const MEMORY_MIN: u64 = 128 << 20;

/// The value in a configuration file, in bytes.
pub(crate) fn field<'t, D: Deserializer<'t>>(source: D) -> Result<Option<u64>, D::Error> {
    let text = match toml::Value::deserialize(source)? {
        toml::Value::String(text) => text,
        other => other.to_string(),
    };
    bytes(&text, available()).map(Some).map_err(D::Error::custom)
}

pub(crate) fn available() -> Option<u64> {
    #[cfg(target_os = "linux")]
    return crate::machine::available(&|path| std::fs::read_to_string(path).ok());
    #[cfg(not(target_os = "linux"))]
    None
}

pub(crate) fn bytes(text: &str, available: Option<u64>) -> Result<u64, String> {
    let bytes = match (text.trim().strip_suffix('%').map(|it| it.trim().parse::<f64>()), available)
    {
        (None, _) => {
            parse_size(text).map_err(|why| format!("{why}, or a percentage such as \"50%\""))?
        }
        (Some(Ok(percent @ 0.0..=100.0)), Some(all)) => (all as f64 * percent / 100.0) as u64,
        (Some(_), Some(_)) => return Err(format!("{text:?} is not a percentage up to 100")),
        (Some(_), None) => {
            return Err("the system does not report its memory: give a size".to_owned());
        }
    };
    match bytes {
        ..MEMORY_MIN => Err(format!("{text:?} is less than 128MiB")),
        // The kernel reserves part of a nominal "4GiB" machine, so clamp the value instead of rejecting it.
        _ => Ok(bytes.min(available.unwrap_or(bytes))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_a_size_or_a_percentage() {
        for (text, gib) in [("2GiB", 2), ("50%", 4), (" 12.5 % ", 1), ("100%", 8), ("1TiB", 8)] {
            assert_eq!(bytes(text, Some(8 << 30)), Ok(gib << 30), "{text}");
        }
        for text in ["512", "0.5", "0%", "1%", "101%", "-5%", "%", "NaN%"] {
            assert!(bytes(text, Some(8 << 30)).is_err(), "{text}");
        }
        assert!(bytes("50%", None).is_err());
    }
}
