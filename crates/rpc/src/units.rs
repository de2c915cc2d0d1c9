//! Parsers for durations, sizes, booleans, addresses and log levels. Flags, environment variables, the configuration
//! file and `config set` all use them.

mod address;
pub mod field;
mod log_level;

use std::time::Duration;

pub use self::address::{parse_address, parse_addresses, parse_endpoints};
pub use self::log_level::parse_log_level;

/// The binary units that sizes are printed in, largest first.
const PRINTED_UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
/// The units that every released build reads, after a whole number.
const PORTABLE_UNITS: [&str; 9] = ["", "B", "kB", "MB", "GB", "KiB", "MiB", "GiB", "TiB"];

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

/// Parses a duration such as `10s`, `500ms` or `1m 30s`.
///
/// # Errors
/// A message that quotes the text and gives an example.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let why = |error| format!("{text:?} is not a duration such as \"10s\" or \"500ms\": {error}");
    humantime::parse_duration(&portable_duration(text)).map_err(why)
}

/// Normalises a duration so that every released build can parse it: units are put in lower case. `M` is kept, because
/// it means months while `m` means minutes.
pub fn portable_duration(text: &str) -> String {
    let has_months = text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M");
    match has_months {
        true => text.trim().to_owned(),
        false => text.trim().to_ascii_lowercase(),
    }
}

/// Parses `true`, `on`, `yes` or `1`, or their opposites, ignoring case.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Ok(true),
        "false" | "off" | "no" | "0" => Ok(false),
        _ => Err(format!("{text:?} is not one of true, false, on, off, yes, no, 1 and 0")),
    }
}

/// Parses a size in bytes such as `64MiB`, `1.5 GB`, `512M` or `1024`. A fraction of a byte is dropped.
///
/// # Errors
/// A message that quotes the text and gives an example.
pub fn parse_size(text: &str) -> Result<u64, String> {
    size_bytes(text.trim())
        .ok_or_else(|| format!("{text:?} is not a size such as \"64MiB\", \"1.5GB\" or \"1024\""))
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

/// Prints a size exactly, in the largest binary unit that divides it.
pub fn format_size(bytes: u64) -> String {
    match PRINTED_UNITS.iter().find(|(_, bits)| bytes > 0 && bytes.trailing_zeros() >= *bits) {
        Some((unit, bits)) => format!("{}{unit}", bytes >> bits),
        None => format!("{bytes}B"),
    }
}

/// Prints a size with one decimal, in the largest unit that gives at least 1.
#[doc(hidden)]
pub fn approximate_size(bytes: u64) -> String {
    match PRINTED_UNITS.iter().find(|(_, bits)| bytes >> bits > 0) {
        Some((unit, bits)) => format!("{:.1}{unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes}B"),
    }
}

/// Formats a size so that every released build can parse it. `text` is kept if it already has such a form.
pub fn portable_size(text: &str, bytes: u64) -> String {
    let unit = text.trim().trim_start_matches(|c: char| c.is_ascii_digit()).trim_start();
    match PORTABLE_UNITS.contains(&unit) {
        true => text.trim().to_owned(),
        false => format_size(bytes),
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
        assert_eq!(parse_duration(" 1Min 500MS\r"), Ok(Duration::from_millis(60_500)));
        assert_eq!(parse_duration("1M"), parse_duration("1month"));
        for text in ["5", "", "-1s", "1,5s", "5M 30S"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn booleans() {
        for (yes, no) in [("true", "false"), ("ON", "Off"), (" yes", "no\r"), ("1", "0")] {
            assert_eq!((parse_bool(yes), parse_bool(no)), (Ok(true), Ok(false)));
        }
        for text in ["", "2", "maybe", "o"] {
            assert!(parse_bool(text).is_err(), "{text}");
        }
    }

    #[test]
    fn printed_sizes_are_exact() {
        for (bytes, text) in
            [(0, "0B"), (1025, "1025B"), (3 << 29, "1536MiB"), (1 << 50, "1024TiB")]
        {
            assert_eq!(format_size(bytes), text);
            assert_eq!(parse_size(text), Ok(bytes));
        }
    }
}
