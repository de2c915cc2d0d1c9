//! Parsers for keys, times, durations and sizes, and the handling of blank environment variables.

use std::num::NonZeroU64;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use cribwork_backup::RestorePoint;
pub(crate) use cribwork_console::shapes::parse_bound as bound;
use cribwork_server::{parse_duration, parse_size};
use cribwork_types::Timestamp;

/// Parses a key: text, or `0x` followed by hexadecimal digits.
pub(crate) fn key(text: &str) -> Result<Bytes, String> {
    let key = bound(text)?;
    if key.is_empty() {
        return Err("a key must not be empty".to_owned());
    }
    Ok(key)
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

/// Parses a timestamp, or an RFC 3339 time.
pub(crate) fn restore_point(text: &str) -> Result<RestorePoint, String> {
    if let Ok(ts) = text.parse() {
        return Ok(RestorePoint::Timestamp(Timestamp(ts)));
    }
    let expected = "expected a timestamp, or a time such as 2030-01-31T12:00:00.250Z";
    unix_ms(&text.to_ascii_uppercase()).map(RestorePoint::TimeMs).ok_or_else(|| expected.to_owned())
}

/// Parses a timestamp, or an RFC 3339 time, which stands for the last timestamp of its millisecond.
pub(crate) fn timestamp(text: &str) -> Result<Timestamp, String> {
    if let Ok(ts) = text.parse() {
        return Ok(Timestamp(ts));
    }
    unix_ms(&text.to_ascii_uppercase())
        .filter(|ms| *ms <= Timestamp::MAX.physical_ms())
        .map(|ms| Timestamp::new(ms, Timestamp::LOGICAL_LIMIT - 1))
        .ok_or_else(|| {
            "expected a timestamp, or a time such as 2030-01-31T12:00:00.250Z".to_owned()
        })
}

/// Parses an RFC 3339 time. `humantime` accepts only UTC, so the offset is applied here.
fn unix_ms(text: &str) -> Option<u64> {
    let ms = |time: &str| {
        let time = humantime::parse_rfc3339(&format!("{}Z", time.replacen(' ', "T", 1))).ok()?;
        Some(time.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64)
    };
    if let Some(utc) = text.strip_suffix('Z') {
        return ms(utc);
    }
    let (local, zone) = text.split_at_checked(text.len().checked_sub("+00:00".len())?)?;
    let (sign, offset) = zone.split_at_checked(1)?;
    let (local_ms, offset_ms) = (ms(local)?, ms(&format!("1970-01-01T{offset}:00"))?);
    match sign {
        "+" => local_ms.checked_sub(offset_ms),
        "-" => Some(local_ms + offset_ms),
        _ => None,
    }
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
    fn a_restore_point_is_a_timestamp_or_a_time_with_a_zone() {
        assert_eq!(restore_point("7"), Ok(RestorePoint::Timestamp(Timestamp(7))));
        for text in [
            "1970-01-02T00:00:00.25Z",
            "1970-01-02 05:30:00.250+05:30",
            "1970-01-01t23:00:00.25-01:00",
        ] {
            assert_eq!(restore_point(text), Ok(RestorePoint::TimeMs(86_400_250)), "{text}");
        }
        for text in [
            "",
            "yesterday",
            "1970-01-02",
            "1970-01-02T00:00:00",
            "1970-01-02T00:00:00+25:00",
            "ääää",
        ] {
            assert!(restore_point(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_time_includes_its_whole_millisecond() {
        assert_eq!(timestamp("7"), Ok(Timestamp(7)));
        assert_eq!(timestamp("1970-01-01T00:00:01Z"), Ok(Timestamp::new(1001, 0).prev()));
        for text in ["", "-1", "noon", "9999-01-01T00:00:00Z"] {
            assert!(timestamp(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_have_units() {
        assert_eq!(duration("1m 30s"), Ok(Duration::from_secs(90)));
        assert!(duration("5").is_err_and(|why| why.contains("500ms")));
    }
}
