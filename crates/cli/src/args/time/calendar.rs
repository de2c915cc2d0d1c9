//! Dates with a time of day, as `date`, SQL shells and logs print them.
//!
//! These programs print the same few parts in different orders. The parser cuts out the time of day, and then
//! recognises each remaining word by its form. It refuses an unknown word, and a part that has two values.

use jiff::civil::{Date, Time};
use jiff::{Timestamp, ToSpan};

use super::zone::{self, Zone};
use super::{Clock, EXPECTED, is_digits, milliseconds};

const MONTHS: &str =
    "january february march april may june july august september october november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";

#[derive(Default)]
struct Parts<'t> {
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    /// Monday is 1.
    weekday: Option<i8>,
    days_from_today: Option<i8>,
    is_pm: Option<bool>,
    zone: Zone<'t>,
}

pub(super) fn parse(text: &str, clock: &Clock) -> Result<Timestamp, String> {
    // JavaScript ends with `GMT+0100 (Central European Standard Time)`.
    let text = text.split_once(" (").filter(|it| it.0.contains("GMT")).map_or(text, |it| it.0);
    let text = with_separators(text).unwrap_or_else(|| text.to_owned());
    let (before, time, after) = split_at_time(&text).unwrap_or((&text, "", ""));
    let mut parts = Parts::default();
    let is_gap = |c: char| c.is_whitespace() || ",[]()".contains(c);
    for word in before.split(is_gap).chain(after.split(is_gap)).filter(|word| !word.is_empty()) {
        parts.add(word)?;
    }
    if parts.days_from_today.is_some() {
        if time.is_empty() {
            return Err(
                "a day alone is ambiguous; add the time of day, as in \"yesterday 00:00\", \
                        or count back from now, as in \"24h ago\""
                    .to_owned(),
            );
        }
        // No program prints these words, so the time is the user's own.
        parts.zone.name.get_or_insert(zone::LOCAL);
    } else if parts.day.or(parts.month).is_none() && !time.is_empty() {
        return Err("the date is missing; put one first, or \"today\" or \"yesterday\"".to_owned());
    }
    let date = parts.date(clock)?;
    if parts.weekday.is_some_and(|weekday| weekday != date.weekday().to_monday_one_offset()) {
        return Err(format!("the weekday is wrong: {date} is a {:?}", date.weekday()));
    }
    let time = match (time, parts.is_pm) {
        ("", None) => Time::midnight(),
        (time, is_pm) => time_of_day(time, is_pm).ok_or("the time of day is not valid")?,
    };
    parts.zone.instant(date.to_datetime(time), clock)
}

impl<'t> Parts<'t> {
    fn add(&mut self, word: &'t str) -> Result<(), String> {
        let lower = word.to_ascii_lowercase();
        if let Some(month) = position(MONTHS, word) {
            return set(&mut self.month, Some(month));
        }
        if let Some(weekday) = position(WEEKDAYS, word) {
            return set(&mut self.weekday, Some(weekday));
        }
        if let Some(offset) = zone::offset(&lower) {
            return set(&mut self.zone.offset, Some(offset));
        }
        let ordinal = ["st", "nd", "rd", "th", "."].iter().find_map(|end| lower.strip_suffix(end));
        match ordinal.filter(|day| is_digits(day)).unwrap_or(&lower) {
            "at" => Ok(()),
            // Go appends its monotonic clock.
            reading if reading.starts_with("m=+") => Ok(()),
            "am" | "pm" => set(&mut self.is_pm, Some(lower == "pm")),
            "yesterday" => set(&mut self.days_from_today, Some(-1)),
            "today" => set(&mut self.days_from_today, Some(0)),
            "tomorrow" => set(&mut self.days_from_today, Some(1)),
            year if is_digits(year) && year.len() == 4 => set(&mut self.year, year.parse().ok()),
            day if is_digits(day) => set(&mut self.day, day.parse().ok()),
            date if date.starts_with(|c: char| c.is_ascii_digit()) => self.add_date(date),
            name if name.starts_with(char::is_alphabetic) => set(&mut self.zone.name, Some(word)),
            _ => Err(EXPECTED.to_owned()),
        }
    }

    /// Adds a date such as `2030-01-31`, `31/Jan/2030` or `31.01.2030`.
    fn add_date(&mut self, date: &str) -> Result<(), String> {
        let fields: Vec<_> = date.split(['-', '/', '.']).collect();
        let [first, second, third] = fields[..] else {
            return Err(EXPECTED.to_owned());
        };
        let (year, month, day) = match (first.parse::<u8>(), second.parse::<u8>()) {
            _ if first.len() == 4 => (first, second, third),
            _ if third.len() != 4 => return Err("the year needs four digits".to_owned()),
            (Ok(one @ 1..=12), Ok(other @ 1..=12)) if one != other => {
                return Err(format!(
                    "the order of day and month is ambiguous; write {third}-{one:02}-{other:02} or \
                     {third}-{other:02}-{one:02}"
                ));
            }
            (_, Ok(13..)) => (third, first, second),
            _ => (third, second, first),
        };
        set(&mut self.year, year.parse().ok())?;
        set(&mut self.month, position(MONTHS, month).or(month.parse().ok()))?;
        set(&mut self.day, day.parse().ok())
    }

    fn date(&self, clock: &Clock) -> Result<Date, String> {
        let from_today = |days: i8| -> Result<Date, String> {
            Ok(clock.zone()?.to_datetime(clock.now).date().saturating_add(days.days()))
        };
        let (year, month, day) = match (self.days_from_today, self.year, self.month, self.day) {
            (Some(days), None, None, None) => return from_today(days),
            (None, Some(year), Some(month), Some(day)) => (year, month, day),
            // Syslog prints no year. Its dates are past, but in another zone it may be tomorrow already.
            (None, None, Some(month), Some(day)) => {
                let last = from_today(1)?;
                (last.year() - i16::from((month, day) > (last.month(), last.day())), month, day)
            }
            _ => return Err(EXPECTED.to_owned()),
        };
        Date::new(year, month, day)
            .map_err(|_| format!("there is no date {year}-{month:02}-{day:02}"))
    }
}

/// Stores a valid part, unless it already has another value.
fn set<T: PartialEq>(part: &mut Option<T>, value: Option<T>) -> Result<(), String> {
    if value.is_none() || (part.is_some() && *part != value) {
        return Err(EXPECTED.to_owned());
    }
    *part = value;
    Ok(())
}

/// The position, from 1, of the name that `word` abbreviates.
fn position(names: &str, word: &str) -> Option<i8> {
    let word = word.trim_end_matches('.').to_ascii_lowercase();
    let index = names.split(' ').position(|name| word.len() >= 3 && name.starts_with(&word))?;
    Some(index as i8 + 1)
}

/// Rewrites the basic format of ISO 8601, `20300131T120000Z`, in the extended one.
fn with_separators(text: &str) -> Option<String> {
    let (date, rest) = text.split_at_checked(8).filter(|(date, _)| is_digits(date))?;
    let date = format!("{}-{}-{}", &date[..4], &date[4..6], &date[6..]);
    let time = rest.strip_prefix(['T', 't', '-', '_', ' ']).unwrap_or(rest);
    match time.split_at_checked(6).filter(|(time, _)| is_digits(time)) {
        Some((time, zone)) => {
            Some(format!("{date} {}:{}:{}{zone}", &time[..2], &time[2..4], &time[4..]))
        }
        None => Some(format!("{date}{rest}")),
    }
}

/// Returns the text before the time of day, the time, and the text after it.
fn split_at_time(text: &str) -> Option<(&str, &str, &str)> {
    let is_digit = |c: char| c.is_ascii_digit();
    let before = text.match_indices(':').find_map(|(colon, _)| {
        let before = text[..colon].trim_end_matches(is_digit);
        let is_offset = before.ends_with('+')
            || before.strip_suffix('-').is_some_and(|date| !date.ends_with(is_digit));
        // An access log has a colon after the year too.
        (matches!(colon - before.len(), 1 | 2) && !is_offset).then_some(before)
    })?;
    let rest = &text[before.len()..];
    let after = rest.trim_start_matches(|c: char| is_digit(c) || ":.,".contains(c));
    let time = rest[..rest.len() - after.len()].trim_end_matches([',', '.']);
    Some((before.strip_suffix(['T', 't', ':', '-', '_']).unwrap_or(before), time, after))
}

fn time_of_day(text: &str, is_pm: Option<bool>) -> Option<Time> {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, "0"));
    let (hour, minute, second) = match whole.split(':').collect::<Vec<_>>()[..] {
        [hour, minute] if whole == text => (hour, minute, "00"),
        // Unix time has no leap seconds.
        [hour, minute, "60"] => (hour, minute, "59"),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let hour = match (hour.parse::<i8>().ok()?, is_pm) {
        (hour, None) => hour,
        (hour @ 1..=12, Some(is_pm)) => hour % 12 + 12 * i8::from(is_pm),
        _ => return None,
    };
    let two_digits = |text: &str| text.parse::<i8>().ok().filter(|_| text.len() == 2);
    let nanoseconds = i32::from(milliseconds(fraction)?) * 1_000_000;
    Time::new(hour, two_digits(minute)?, two_digits(second)?, nanoseconds).ok()
}
