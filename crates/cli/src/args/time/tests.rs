//! One table of spellings, tried on every argument that takes a time.

use std::collections::BTreeSet;

use super::*;
use crate::args::feed::Start;
use crate::args::help;

/// 2030-01-31T12:00:00Z.
const NOON_MS: u64 = 1_896_091_200_000;
const HOUR_MS: i64 = 3_600_000;
pub(super) const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

/// Where a spelling comes from, the spelling, and its milliseconds after noon.
pub(super) const SPELLINGS: &[(&str, &str, u64)] = &[
    ("RFC 3339", "2030-01-31T12:00:00Z", 0),
    ("lower case", "2030-01-31t11:00:00.25-01:00", 250),
    ("date", "Thu Jan 31 12:00:00 UTC 2030", 0),
    ("date in Berlin", "Thu Jan 31 13:00:00 CET 2030", 0),
    ("date in Dubai", "Thu Jan 31 16:00:00 +04 2030", 0),
    ("date, en_US", "Thu Jan 31 07:00:00 AM EST 2030", 0),
    ("date, older en_US", "Thu 31 Jan 2030 12:00:00 PM UTC", 0),
    ("date, en_GB", "Thu 31 Jan 12:00:00 GMT 2030", 0),
    ("date -R", "Thu, 31 Jan 2030 17:30:00 +0530", 0),
    ("date -Iminutes", "2030-01-31T13:00+01:00", 0),
    ("date -Ins", "2030-01-31T12:00:00,250999999+00:00", 250),
    ("date --rfc-3339", "2030-01-31 13:00:00+01:00", 0),
    ("date +%s", "1896091200", 0),
    ("date +%s.%N", "1896091200.250000000", 250),
    ("date -d", "@1896091200", 0),
    ("Unix milliseconds", "1896091200250", 250),
    ("Unix microseconds", "1896091200250999", 250),
    ("Unix nanoseconds", "1896091200250999999", 250),
    ("ISO 8601, basic", "20300131T120000Z", 0),
    ("psql", " 2030-01-31 13:00:00.250123+01\n", 250),
    ("sqlcmd", "2030-01-31 04:00:00.2500000 -08:00", 250),
    ("PostgreSQL's log", "2030-01-31 12:00:00.250 UTC", 250),
    ("TiKV's log", "[2030/01/31 20:00:00.250 +08:00]", 250),
    ("etcd's log", "2030-01-31T13:00:00.250+0100", 250),
    ("access log", "[31/Jan/2030:05:00:00 -0700]", 0),
    ("systemd", "Thu 2030-01-31 21:00:00 JST", 0),
    ("git log", "Thu Jan 31 13:00:00 2030 +0100", 0),
    ("HTTP", "Thu, 31 Jan 2030 12:00:00 GMT", 0),
    ("Go", "2030-01-31 20:00:00.25 +0800 CST m=+0.01", 250),
    ("Java", "2030-01-31T13:00+01:00[Europe/Berlin]", 0),
    ("JavaScript", "Thu Jan 31 2030 13:00:00 GMT+0100 (CET)", 0),
    ("a browser", "1/31/2030, 1:00:00\u{202f}PM GMT+1", 0),
    ("German", "31.01.2030 13:00 CET", 0),
    ("prose", "February 1st, 2030 at 12:00am +12", 0),
    ("a timestamp", "497048931532800007", 0),
    ("jq", "\"497048931532800007\"", 0),
    ("a message", "497048931532800007 (2030-01-31T12:00:00.000Z)", 0),
];

pub(super) const RELATIVE: &[(&str, i64)] = &[
    ("now", 0),
    ("NOW()", 0),
    ("-1h", -HOUR_MS),
    ("now-1h", -HOUR_MS),
    ("now - 60m", -HOUR_MS),
    ("an hour ago", -HOUR_MS),
    ("5 minutes ago", -300_000),
    ("1h30m ago", -5_400_000),
    ("1.5h ago", -5_400_000),
    ("2 days ago", -48 * HOUR_MS),
    ("now() - interval '5 minutes'", -300_000),
    ("-PT5M", -300_000),
    ("+10s", 10_000),
    ("in 1 week", 168 * HOUR_MS),
];

/// Command lines that end where a time follows.
const COMMANDS: &[&str] = &[
    "backup verify URL --at",
    "feed follow --after",
    "feed follow --until",
    "kv export --at",
    "kv get KEY --at",
    "kv scan --at",
    "restore URL --to",
    "timestamp",
    "txn apply --at",
    "txn export --at",
    "txn get KEY --at",
    "txn scan --at",
];

pub(super) fn clock(zone: &str) -> Clock {
    let now = jiff::Timestamp::from_millisecond(NOON_MS as i64).unwrap();
    Clock { now, zone: TimeZone::posix(zone).ok() }
}

/// The millisecond that the command receives.
fn received(root: &mut clap::Command, line: &str, text: &str) -> u64 {
    let words = ["cribwork"].into_iter().chain(line.split(' ')).chain([text]);
    let mut matches = root.try_get_matches_from_mut(words).unwrap_or_else(|why| panic!("{why}"));
    while let Some((_, inner)) = matches.remove_subcommand() {
        matches = inner;
    }
    let id = line.split_once("--").map_or("time", |(_, flag)| flag);
    match (matches.try_get_one::<RestorePoint>(id), matches.try_get_one::<Start>(id)) {
        (Ok(Some(RestorePoint::TimeMs(ms))), _) => *ms,
        (Ok(Some(RestorePoint::Timestamp(ts))), _) => ts.physical_ms(),
        (_, Ok(Some(start))) => start.time.timestamp().physical_ms(),
        _ => matches.get_one::<Time>(id).unwrap().timestamp().physical_ms(),
    }
}

#[test]
fn every_flag_takes_every_spelling() {
    let mut root = help::command();
    for line in COMMANDS {
        for (source, text, ms) in SPELLINGS {
            assert_eq!(received(&mut root, line, text), NOON_MS + ms, "{line}: {source}");
        }
        for (text, offset_ms) in RELATIVE {
            let before = jiff::Timestamp::now().as_millisecond();
            let now = received(&mut root, line, text) as i64 - offset_ms;
            let after = jiff::Timestamp::now().as_millisecond();
            assert!((before..=after).contains(&now), "{line} {text}");
        }
    }
}

#[test]
fn the_table_has_every_flag_that_takes_a_time() {
    let root = help::command();
    let (mut commands, mut found) = (vec![(String::new(), &root)], BTreeSet::new());
    while let Some((path, command)) = commands.pop() {
        commands
            .extend(command.get_subcommands().map(|it| (format!("{path} {}", it.get_name()), it)));
        for argument in command.get_arguments() {
            let names = argument.get_value_names().unwrap_or_default();
            if names.iter().any(|name| matches!(name.as_str(), "TIME" | "POSITION")) {
                let flag = argument.get_long().map(|it| format!(" --{it}")).unwrap_or_default();
                found.insert(format!("{}{flag}", path.trim()));
            }
        }
    }
    let listed = COMMANDS.iter().map(|line| line.replace(" URL", "").replace(" KEY", ""));
    assert_eq!(found, listed.collect::<BTreeSet<_>>());
}

#[test]
fn a_time_without_a_zone_needs_a_machine_in_utc() {
    for (text, ms) in [
        ("2030-01-31 12:00:00", NOON_MS),
        ("2030-01-31 12:00:00,250", NOON_MS + 250),
        ("2030/01/31-12:00:00.250123", NOON_MS + 250),
        ("Thu Jan 31 12:00:00 2030", NOON_MS),
        ("Jan 31 12:00:00", NOON_MS),
        ("Dec 31 12:00:00", NOON_MS - 31 * 86_400_000),
        ("20300131120000", NOON_MS),
        ("2030-01-31", NOON_MS - 43_200_000),
        ("20300131", NOON_MS - 43_200_000),
    ] {
        assert_eq!(parse_with(text, &clock("UTC0")), Ok(Time::UnixMs(ms)), "{text}");
        let why = parse_with(text, &clock(BERLIN)).unwrap_err();
        let offered = why.split('"').skip(1).step_by(2).map(|it| parse_with(it, &clock(BERLIN)));
        let expected = [ms, ms - HOUR_MS as u64].map(|ms| Ok(Time::UnixMs(ms)));
        assert_eq!(offered.collect::<Vec<_>>(), expected, "{why}");
        assert!(parse_with(text, &clock("?")).unwrap_err().contains("TZ"));
    }
}

#[test]
fn this_machine_decides_what_local_words_mean() {
    for (zone, text) in [
        (BERLIN, "today 13:00"),
        (BERLIN, "today 12:00 UTC"),
        ("NZDT-13", "yesterday 12:00Z"),
        ("CST-8", "Thu Jan 31 20:00:00 CST 2030"),
        ("CST6", "Thu Jan 31 06:00:00 CST 2030"),
    ] {
        assert_eq!(parse_with(text, &clock(zone)), Ok(Time::UnixMs(NOON_MS)), "{text}");
    }
}

#[test]
fn a_refusal_names_its_cause() {
    for (text, cause) in [
        ("01/02/2030 12:00Z", "2030-01-02 or 2030-02-01"),
        ("31-JAN-30 12:00Z", "four digits"),
        ("2030-01-31 12:00 IST", "several time zones"),
        ("2030-01-31 12:00 Mars/Olympus", "not a time zone"),
        ("2030-01-31 12:00 +1 hour", "not a time zone"),
        ("2030-10-27 02:30 local", "occurs twice"),
        ("2030-03-31 02:30 local", "does not exist"),
        ("2030-02-30 12:00Z", "no date 2030-02-30"),
        ("Fri Jan 31 12:00:00 UTC 2030", "is a Thursday"),
        ("2030-01-31 13:00 PM UTC", "time of day"),
        ("2030-01-31 12:3Z", "time of day"),
        ("12:00:00", "date is missing"),
        ("yesterday", "add the time of day"),
        ("5m", "\"5m ago\""),
        ("5M ago", "unit M"),
        ("300", "3 digits"),
        ("49704893153280000", "17 digits"),
        ("4.970489315328e+17", "rounded"),
        ("497048931532800007@9", "its timestamp is 497048931532800007"),
        ("1969-12-31T00:00:00Z", "1970 to 4199"),
        ("9999-01-01T00:00:00Z", "1970 to 4199"),
        ("2030-01-31T12:00:00+25:00", "expected a time"),
        ("2030-01-31T12:00:00Z -1h", "expected a time"),
        ("-5m ago", "expected a time"),
        ("", "expected a time"),
    ] {
        let why = parse_with(text, &clock(BERLIN)).unwrap_err();
        assert!(why.contains(cause), "{text}: {why}");
    }
}

#[test]
fn timestamps_are_exact_and_relative_times_follow_the_cluster() {
    let now = Timestamp::new(5000, 3);
    let on_cluster = |text: &str| parse(text).unwrap().on_cluster(now);
    for ts in [0, 7, 497_048_931_532_800_007, i64::MAX as u64, u64::MAX] {
        assert_eq!(on_cluster(&ts.to_string()), Timestamp(ts));
    }
    assert_eq!(on_cluster("1970-01-01T00:00:01Z"), Timestamp::new(1001, 0).prev());
    assert_eq!(on_cluster("1s ago"), Timestamp::new(4001, 0).prev());
    assert_eq!(on_cluster("now"), now);
}
