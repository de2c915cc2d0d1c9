//! Parsers for keys, durations and sizes, and the handling of blank environment variables.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use cribwork_console::shapes::parse_bound;
use cribwork_server::{parse_duration, parse_size};

use crate::args::spelling;

/// Parses one bound of a span: a key, or nothing for an open one.
pub(crate) fn bound(text: &str) -> Result<Bytes, String> {
    parse_bound(text).map_err(|why| format!("{why}; {}", spelling::for_text(text)))
}

/// Parses a key: text, a tuple, or `0x` followed by hexadecimal digits.
pub(crate) fn key(text: &str) -> Result<Bytes, String> {
    let key = bound(text)?;
    if key.is_empty() {
        return Err("a key must not be empty".to_owned());
    }
    Ok(key)
}

/// Parses the name of a log into the prefix of its keys. As in the clients, text stands for a tuple of one string.
pub(crate) fn log(text: &str) -> Result<Bytes, String> {
    let key = key(text)?;
    if key != text.as_bytes() {
        return Ok(key);
    }
    Ok(cribwork_client::tuple::pack(&(text,)).into())
}

/// Parses a duration such as `10s` or `500ms`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text)
}

/// Parses a size such as `64MiB`, `16B` or `1024`. It must be below 4 GiB.
pub(crate) fn size(text: &str) -> Result<u32, String> {
    u32::try_from(parse_size(text)?).map_err(|_| "too large for a key or value".to_owned())
}

/// Parses bytes per second, such as `20MiB` or `20MiB/s`.
pub(crate) fn rate(text: &str) -> Result<NonZeroU64, String> {
    let bytes = parse_size(text.strip_suffix("/s").unwrap_or(text))?;
    NonZeroU64::new(bytes).ok_or_else(|| "must be above zero; omit it for no limit".to_owned())
}

/// Returns `name` for clap's `env`, or `None` if that variable is blank. Templates and service files leave a variable
/// empty when they have no value for it, so blank counts as unset.
pub(crate) fn variable(name: &'static str) -> Option<&'static str> {
    let is_blank = std::env::var(name).is_ok_and(|value| value.trim().is_empty());
    (!is_blank).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_text_or_hexadecimal() {
        for (text, bytes) in
            [("a", &b"a"[..]), ("0x00fF", &[0, 0xFF]), ("x0", b"x0"), ("ä", "ä".as_bytes())]
        {
            assert_eq!(key(text).as_deref(), Ok(bytes), "{text}");
        }
        for text in ["", "0x", "0x0", "0x0g", "0x+1"] {
            assert!(key(text).is_err(), "{text}");
        }
        assert_eq!(bound("").as_deref(), Ok(&b""[..]));
    }

    #[test]
    fn sizes_have_units() {
        for (text, bytes) in [("16B", 16), ("1024", 1024), ("64MiB", 64 << 20), ("2 kB", 2000)] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in ["", "MiB", "-1", "+1", "1,5MiB", "1 MiBs", "5GiB", "99999999999TiB"] {
            assert!(size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_have_units() {
        assert_eq!(duration("1m 30s"), Ok(Duration::from_secs(90)));
        assert!(duration("5").is_err_and(|why| why.contains("500ms")));
    }
}
