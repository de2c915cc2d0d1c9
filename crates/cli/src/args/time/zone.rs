//! Finds the instant that a date and a time of day name in a time zone.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use super::{Clock, OUT_OF_RANGE, is_digits};

/// The name of this machine's zone.
pub(super) const LOCAL: &str = "local";

/// Minutes east of UTC, with the abbreviations that commonly mean only that offset.
const ABBREVIATIONS: &[(i32, &str)] = &[
    (-600, "HST"),
    (-540, "AKST"),
    (-480, "PST AKDT"),
    (-420, "PDT MST"),
    (-360, "MDT"),
    (-300, "EST CDT"),
    (-240, "EDT"),
    (0, "Z UT UTC GMT WET"),
    (60, "CET WEST WAT"),
    (120, "CEST EET SAST CAT"),
    (180, "EEST MSK EAT"),
    (300, "PKT"),
    (420, "WIB"),
    (480, "HKT SGT AWST"),
    (540, "JST KST"),
    (570, "ACST"),
    (600, "AEST"),
    (630, "ACDT"),
    (660, "AEDT"),
    (720, "NZST"),
    (780, "NZDT"),
];
/// Abbreviations that several countries use for different offsets.
const AMBIGUOUS: [&str; 4] = ["AST", "BST", "CST", "IST"];

/// What the text says about its zone. Go and Java print both an offset and a name.
#[derive(Default)]
pub(super) struct Zone<'t> {
    pub(super) offset: Option<Offset>,
    pub(super) name: Option<&'t str>,
}

impl Zone<'_> {
    pub(super) fn instant(&self, time: DateTime, clock: &Clock) -> Result<Timestamp, String> {
        let is_zone = |name: &str| {
            name == LOCAL || name.contains('/') || name.bytes().all(|it| it.is_ascii_uppercase())
        };
        let offset = match (self.offset, self.name) {
            (Some(_), Some(name)) if !is_zone(name) => return Err(unknown(name)),
            (Some(offset), _) => offset,
            (None, Some(name)) => offset_of(name, time, clock)?,
            // Some programs print UTC without saying so, and others local time.
            (None, None) if offset_in(&clock.zone()?, time) == Ok(Offset::UTC) => Offset::UTC,
            (None, None) => {
                return Err(format!(
                    "the time zone is missing, and this machine's is not UTC; write \"{time} UTC\" or \
                     \"{time} {LOCAL}\", or add an offset such as +01:00"
                ));
            }
        };
        offset.to_timestamp(time).map_err(|_| OUT_OF_RANGE.to_owned())
    }
}

/// Parses `+01`, `+0100`, `+01:00` or `gmt+1`.
pub(super) fn offset(word: &str) -> Option<Offset> {
    let signed = word.strip_prefix("utc").or(word.strip_prefix("gmt")).unwrap_or(word);
    let digits = signed.strip_prefix(['+', '-'])?;
    let (hours, minutes) = match digits.len() {
        1 | 2 => (digits, "00"),
        _ => digits.split_once(':').or(digits.split_at_checked(2))?,
    };
    let below = |text: &str, limit: i32| {
        text.parse::<i32>().ok().filter(|it| is_digits(text) && *it < limit)
    };
    let seconds =
        below(hours, 24)? * 3600 + below(minutes, 60).filter(|_| minutes.len() == 2)? * 60;
    Offset::from_seconds(if signed.starts_with('-') { -seconds } else { seconds }).ok()
}

fn offset_of(name: &str, time: DateTime, clock: &Clock) -> Result<Offset, String> {
    if name.eq_ignore_ascii_case(LOCAL) {
        return offset_in(&clock.zone()?, time);
    }
    if name.contains('/') {
        return offset_in(&TimeZone::get(name).map_err(|_| unknown(name))?, time);
    }
    let upper = name.to_ascii_uppercase();
    // `date` prints this machine's abbreviation, whatever that means elsewhere.
    if let Some(zone) = &clock.zone
        && let Ok(instant) = zone.to_timestamp(time)
        && zone.to_offset_info(instant).abbreviation().eq_ignore_ascii_case(name)
    {
        return Ok(zone.to_offset(instant));
    }
    if AMBIGUOUS.contains(&upper.as_str()) {
        return Err(format!(
            "{upper} is ambiguous: it names several time zones; use an offset such as +08:00, or a name \
             such as America/Chicago"
        ));
    }
    let found = ABBREVIATIONS.iter().find(|(_, names)| names.split(' ').any(|it| it == upper));
    found
        .and_then(|(minutes, _)| Offset::from_seconds(minutes * 60).ok())
        .ok_or_else(|| unknown(name))
}

fn offset_in(zone: &TimeZone, time: DateTime) -> Result<Offset, String> {
    match zone.to_ambiguous_timestamp(time).offset() {
        AmbiguousOffset::Unambiguous { offset } => Ok(offset),
        AmbiguousOffset::Gap { .. } => {
            Err(format!("{time} does not exist in that zone, because the clocks go forward"))
        }
        AmbiguousOffset::Fold { before, after } => Err(format!(
            "the time occurs twice, because the clocks go back; write {time}{before} or {time}{after}"
        )),
    }
}

fn unknown(name: &str) -> String {
    let name: String = name.escape_debug().take(40).collect();
    format!("\"{name}\" is not a time zone that this machine knows; use an offset such as +01:00")
}
