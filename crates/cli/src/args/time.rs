//! The parser of every argument that takes a time.
//!
//! - This file: numbers and relative times.
//! - `calendar`: dates with a time of day.
//! - `zone`: the instant that those name in a time zone.
//!
//! A time selects the data that is read or restored, so the parser refuses a spelling that has two meanings.

mod calendar;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
mod zone;

use cribwork_backup::RestorePoint;
use cribwork_types::Timestamp;
use jiff::tz::TimeZone;

pub(super) const TIMESTAMP_HELP: &str = "\
Every flag that takes a TIME accepts the same spellings:
  497048931532800000              a timestamp of the cluster
  2030-01-31T12:00:00.250Z        RFC 3339 or ISO 8601
  '2030-01-31 13:00:00+01'        the output of an SQL shell or a log
  'Thu Jan 31 13:00:00 CET 2030'  the output of date
  '2030-01-31 13:00 local'        the time zone of this machine
  1896091200                      Unix seconds, milliseconds, microseconds or nanoseconds
  '5 minutes ago', -5m, now       a relative time

A time stands for the last timestamp of its millisecond. With a TIME, this command needs no cluster.";

const TEXT_BYTES_MAX: usize = 128;
const EXPECTED: &str = "expected a time such as 2030-01-31T12:00:00Z or \"5m ago\", a Unix time, or a \
                        timestamp; `cribwork timestamp --help` lists the spellings";
const OUT_OF_RANGE: &str = "the time is outside the range of timestamps, 1970 to 4199";
/// The year 2100 in Unix nanoseconds. A larger number is a timestamp, which scripts use for "never".
const UNIX_NANOSECONDS_MAX: u64 = 4_102_444_800_000_000_000;

/// A time as the user gave it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Time {
    Timestamp(Timestamp),
    UnixMs(u64),
    /// `offset_ms` from now, which is `unix_ms` by this machine's clock.
    Relative {
        offset_ms: i64,
        unix_ms: u64,
    },
}

impl Time {
    /// The timestamp by this machine's clock. A millisecond stands for its last timestamp.
    pub(crate) fn timestamp(self) -> Timestamp {
        match self {
            Self::Timestamp(ts) => ts,
            Self::UnixMs(unix_ms) | Self::Relative { unix_ms, .. } => end_of(unix_ms),
        }
    }

    /// The timestamp in a cluster whose clock shows `now`.
    pub(crate) fn on_cluster(self, now: Timestamp) -> Timestamp {
        match self {
            Self::Relative { offset_ms: 0, .. } => now,
            Self::Relative { offset_ms, .. } => {
                end_of(now.physical_ms().saturating_add_signed(offset_ms))
            }
            absolute => absolute.timestamp(),
        }
    }
}

/// The clock and the time zone of this machine.
struct Clock {
    now: jiff::Timestamp,
    /// `None` if `TZ` names an unknown zone.
    zone: Option<TimeZone>,
}

impl Clock {
    fn zone(&self) -> Result<TimeZone, String> {
        let unknown = "the time zone in TZ is unknown; give a date with an offset such as +01:00";
        self.zone.clone().ok_or_else(|| unknown.to_owned())
    }
}

/// The time zone of this machine. As in the C library, it is UTC if none is configured.
pub(crate) fn local_zone() -> Option<TimeZone> {
    TimeZone::try_system()
        .ok()
        .or_else(|| std::env::var_os("TZ").is_none().then_some(TimeZone::UTC))
}

pub(crate) fn parse(text: &str) -> Result<Time, String> {
    parse_with(text, &Clock { now: jiff::Timestamp::now(), zone: local_zone() })
}

pub(crate) fn restore_point(text: &str) -> Result<RestorePoint, String> {
    Ok(match parse(text)? {
        Time::Timestamp(ts) => RestorePoint::Timestamp(ts),
        time => RestorePoint::TimeMs(time.timestamp().physical_ms()),
    })
}

fn parse_with(text: &str, clock: &Clock) -> Result<Time, String> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(EXPECTED.to_owned());
    }
    // Without `-r`, jq prints a string in quotes.
    let text = text.trim().trim_matches(['"', '\'']);
    // Messages print a timestamp with its time in parentheses.
    let text = text.split_once(" (").filter(|(ts, _)| is_digits(ts)).map_or(text, |(ts, _)| ts);
    if let Some((ts, _)) = text.split_once('@').filter(|(ts, _)| is_digits(ts)) {
        return Err(format!("this is the position of a feed; its timestamp is {ts}"));
    }
    number(text)
        .or_else(|| relative(text, clock))
        .unwrap_or_else(|| unix_ms(calendar::parse(text, clock)?).map(Time::UnixMs))
}

/// Parses a timestamp or a Unix time. From 2001 to 2090, each unit has a number of digits of its own.
fn number(text: &str) -> Option<Result<Time, String>> {
    if text.to_ascii_lowercase().contains('e') && text.parse::<f64>().is_ok() {
        let why =
            "a number with an exponent has been rounded; in JSON, use the field that ends in _str";
        return Some(Err(why.to_owned()));
    }
    let bare = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = bare.split_once('.').unwrap_or((bare, "0"));
    if !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    let Ok(number) = whole.parse::<u64>() else {
        return Some(Err(OUT_OF_RANGE.to_owned()));
    };
    let (is_marked, is_plain) = (bare != text, whole == text);
    Some(Ok(match whole.len() {
        digits @ ..=10 if digits == 10 || is_marked => {
            Time::UnixMs(number * 1000 + u64::from(milliseconds(fraction)?))
        }
        13 => Time::UnixMs(number),
        16 => Time::UnixMs(number / 1000),
        19 if number <= UNIX_NANOSECONDS_MAX => Time::UnixMs(number / 1_000_000),
        // Scripts pass 0 or 1 for "before everything".
        1 | 18.. if is_plain => Time::Timestamp(Timestamp(number)),
        // A date without separators.
        8 | 14 if !is_marked => return None,
        digits => {
            return Some(Err(format!(
                "a number of {digits} digits is ambiguous: a timestamp has 18, a Unix time has 10, 13, 16 \
                 or 19, and a relative time has a unit, as in \"30s ago\""
            )));
        }
    }))
}

/// Parses `now`, `5m ago`, `-5m`, `now-5m`, `in 5m` and the like. A day has 24 hours.
fn relative(text: &str, clock: &Clock) -> Option<Result<Time, String>> {
    let lower = text.to_ascii_lowercase();
    let rest = lower.strip_prefix("now").map_or(&*lower, |it| it.trim_start_matches("()").trim());
    let back = rest.strip_prefix('-').or_else(|| rest.strip_suffix(" ago"));
    let ahead = rest.strip_prefix('+').or_else(|| rest.strip_prefix("in "));
    let amount = back.or(ahead).unwrap_or(rest).trim();
    let amount = amount.strip_prefix("interval ").map_or(amount, |sql| sql.trim_matches('\''));
    let span: jiff::Span = match amount.split_once(' ') {
        _ if rest.is_empty() && !lower.is_empty() => jiff::Span::new(),
        // `-01:00` is an offset, and `12:00:00` a time of day.
        _ if amount.contains([':', '+', '-']) || amount.ends_with("ago") => return None,
        Some(("a" | "an", unit)) => format!("1 {unit}").parse().ok()?,
        _ => amount.parse().ok()?,
    };
    if !amount.starts_with('p') && text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M")
    {
        return Some(Err(
            "the unit M is ambiguous; use \"m\" for minutes, or \"months\"".to_owned()
        ));
    }
    if back.or(ahead).is_none() && !rest.is_empty() {
        return Some(Err(format!(
            "a duration needs a direction: \"{amount} ago\" or \"in {amount}\""
        )));
    }
    let span = if back.is_some() { span.negate() } else { span };
    let Ok(then) = clock.now.to_zoned_datetime(TimeZone::UTC).checked_add(span) else {
        return Some(Err(OUT_OF_RANGE.to_owned()));
    };
    let offset_ms = then.timestamp().as_millisecond() - clock.now.as_millisecond();
    Some(unix_ms(then.timestamp()).map(|unix_ms| Time::Relative { offset_ms, unix_ms }))
}

fn unix_ms(instant: jiff::Timestamp) -> Result<u64, String> {
    let ms = u64::try_from(instant.as_millisecond()).ok();
    ms.filter(|ms| *ms <= Timestamp::MAX.physical_ms()).ok_or_else(|| OUT_OF_RANGE.to_owned())
}

fn end_of(unix_ms: u64) -> Timestamp {
    Timestamp::new(unix_ms.min(Timestamp::MAX.physical_ms()), Timestamp::LOGICAL_LIMIT - 1)
}

/// The whole milliseconds in the digits after a decimal point.
fn milliseconds(fraction: &str) -> Option<u16> {
    format!("{fraction:0<3.3}").parse().ok().filter(|_| is_digits(fraction))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}
