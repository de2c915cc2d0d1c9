//! Fuzzes the parser of times.

use cribwork_backup::format_time;
use cribwork_fuzz::{Shape, target};

use super::tests::{BERLIN, RELATIVE, SPELLINGS, clock};
use super::{Time, parse_with};

#[test]
fn times() {
    let seeds = SPELLINGS.iter().map(|it| it.1).chain(RELATIVE.iter().map(|it| it.0));
    let (words, clock) = (["yesterday ", " local", " ago", "ä", "9999"], clock(BERLIN));
    // The name of a zone makes the library list the system's zones.
    target("times").seeds(seeds).words(words).memory_unbounded().run(|bytes| {
        let parsed = parse_with(&String::from_utf8_lossy(bytes), &clock).map(Time::timestamp);
        if let Ok(ts) = parsed {
            assert_eq!(parse_with(&format_time(ts), &clock), Ok(Time::UnixMs(ts.physical_ms())));
        }
        Shape::decoded(&parsed, |_| 0)
    });
}
