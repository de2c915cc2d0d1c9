//! Durations and sizes as people write them: `10s`, `500ms`; `64MiB`, `16B`, `1024`.

use std::time::Duration;

use serde::{Deserialize, Deserializer, de};

/// Units, in any case. A bare letter is binary, as for `dd`, systemd and the JVM.
const UNITS: [(&[&str], u64); 9] = [
    (&["", "b"], 1),
    (&["k", "ki", "kib"], 1 << 10),
    (&["m", "mi", "mib"], 1 << 20),
    (&["g", "gi", "gib"], 1 << 30),
    (&["t", "ti", "tib"], 1 << 40),
    (&["kb"], 1_000),
    (&["mb"], 1_000_000),
    (&["gb"], 1_000_000_000),
    (&["tb"], 1_000_000_000_000),
];

/// Reads a duration such as `10s`, `500ms` or `1m 30s`.
///
/// # Errors
/// A sentence that names the text and an example.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let why = |error| format!("{text:?} is no duration such as \"10s\" or \"500ms\": {error}");
    humantime::parse_duration(text.trim()).map_err(why)
}

/// Reads a size in bytes such as `64MiB`, `1.5 GB`, `512M` or `1024`. A fraction of a byte is dropped.
///
/// # Errors
/// A sentence that names the text and an example.
pub fn parse_size(text: &str) -> Result<u64, String> {
    size_bytes(text.trim())
        .ok_or_else(|| format!("{text:?} is no size such as \"64MiB\", \"1.5GB\" or \"1024\""))
}

fn size_bytes(text: &str) -> Option<u64> {
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let unit = unit.trim_start().to_ascii_lowercase();
    let (_, factor) = UNITS.iter().find(|(names, _)| names.contains(&unit.as_str()))?;
    let (whole, fraction) = match number.split_once('.') {
        // "1.000" may be meant as a thousand.
        Some(_) if *factor == 1 => return None,
        Some(parts) => parts,
        None => (number, "0"),
    };
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let part = u128::from(fraction.parse::<u64>().ok()?) * u128::from(*factor) / scale;
    whole.parse::<u64>().ok()?.checked_mul(*factor)?.checked_add(u64::try_from(part).ok()?)
}

/// For `#[serde(deserialize_with)]`: a duration as text.
pub(crate) fn duration<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    parse_duration(&String::deserialize(input)?).map_err(de::Error::custom)
}

/// For `#[serde(deserialize_with)]`: a size as text or as a number of bytes.
pub(crate) fn size<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a size such as \"64MiB\" or a number of bytes")]
    enum Size {
        Bytes(u64),
        Text(String),
    }
    match Size::deserialize(input)? {
        Size::Bytes(bytes) => Ok(bytes),
        Size::Text(text) => parse_size(&text).map_err(de::Error::custom),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes() {
        for (text, bytes) in [
            ("16B", 16),
            ("1024", 1024),
            ("64MiB", 64 << 20),
            ("2 kB", 2000),
            ("0", 0),
            ("512M", 512 << 20),
            ("64mb", 64_000_000),
            (" 1.5GiB ", 3 << 29),
            ("2Gi", 2 << 30),
            ("0.001k", 1),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in [
            "",
            "MiB",
            "-1",
            "+1",
            "1.000",
            "1,5MiB",
            "1.2.3M",
            ".5M",
            "1.M",
            "1e3",
            "1 MiBs",
            "99999999999TiB",
        ] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert!(parse_duration("5").is_err());
    }
}
