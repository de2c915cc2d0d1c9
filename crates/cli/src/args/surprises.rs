//! Warnings about values that are valid, but often meant otherwise. They keep their meaning, because scripts may rely
//! on it.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use clap::ArgMatches;
use cribwork_server::{parse_duration, parse_size};

/// A rate or a reserve of fewer bytes probably lacks its unit.
const BARE_BYTES_MIN: u64 = 4096;

/// The warnings about the arguments of the innermost command.
pub(crate) fn of_arguments(matches: &ArgMatches) -> Vec<String> {
    if let Some((_, inner)) = matches.subcommand() {
        return of_arguments(inner);
    }
    let mut warnings = Vec::new();
    for id in matches.ids().map(clap::Id::as_str) {
        let is_duration = matches.try_get_one::<Duration>(id).is_ok() || id.ends_with("_interval");
        let check = match id {
            "prefix" => wildcard,
            "rate_limit" if matches.try_get_one::<NonZeroU64>(id).is_ok() => size,
            _ if is_duration => months,
            _ => continue,
        };
        let values = matches.try_get_raw(id).ok().flatten().into_iter().flatten();
        let found = values.filter_map(|value| check(value.to_str()?));
        warnings.extend(found.map(|it| format!("--{}: {it}", id.replace('_', "-"))));
    }
    warnings.extend(of_span(matches));
    if matches!(matches.try_get_one::<Duration>("ttl"), Ok(Some(ttl)) if ttl.is_zero()) {
        warnings
            .push("--ttl: 0 means that the key never expires; leave it out for that".to_owned());
    }
    warnings
}

/// The warning about the keys of `kv` and `txn`, whose `--prefix` is a switch for a positional key.
fn of_span(matches: &ArgMatches) -> Option<String> {
    if *matches.try_get_one::<bool>("prefix").ok()?? {
        let typed = |id: &str| matches.try_get_raw(id).ok()??.next()?.to_str();
        let prefix = typed("key").or_else(|| typed("start"))?;
        return wildcard(prefix).map(|it| format!("--prefix: {it}"));
    }
    let bound = |id: &str| matches.try_get_one::<Bytes>(id).ok().flatten();
    let (start, end) = (bound("start")?, bound("end")?);
    let warning = "no key matches, because END is not above START; put the lower bound first, also with --reverse";
    (!end.is_empty() && end <= start).then(|| warning.to_owned())
}

/// The warning about the stored value of a cluster setting. A stored size never has the unit `M`.
pub(crate) fn of_setting(key: &str, value: &str) -> Option<String> {
    let warning = if key == "disk_reserve" { size(value) } else { months(value) };
    warning.map(|it| format!("{key}: {it}"))
}

fn months(text: &str) -> Option<String> {
    let has_months = text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M");
    let days = parse_duration(text).ok().filter(|_| has_months)?.as_secs() / (24 * 3600);
    let (minutes, months) = (text.replace('M', "m"), text.replace('M', "months"));
    Some(format!(
        "M means months, so {text} is {days} days; write {minutes} for minutes, or {months}"
    ))
}

fn size(text: &str) -> Option<String> {
    let text = text.trim().trim_end_matches("/s");
    let bytes = parse_size(text).ok()?;
    if ["Kb", "Mb", "Gb"].iter().any(|unit| text.ends_with(unit)) {
        return Some(format!("{text} counts bytes, not bits; divide a number of bits by 8"));
    }
    let is_bare = text.parse::<u64>().is_ok() && (1..BARE_BYTES_MIN).contains(&bytes);
    is_bare.then(|| format!("{text} means {bytes} bytes; add a unit, as in {text}MiB or {text}B"))
}

fn wildcard(text: &str) -> Option<String> {
    let warning = "* is no wildcard, so only keys with that character match; leave it out";
    text.ends_with('*').then(|| warning.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::help;

    #[test]
    fn only_doubtful_values_get_a_warning() {
        let warnings = |line: &str| {
            let words = std::iter::once("cribwork").chain(line.split(' '));
            of_arguments(&help::command().try_get_matches_from(words).unwrap()).join("\n")
        };
        for (line, warning) in [
            ("--timeout 5M status", "--timeout: M means months, so 5M is 152 days; write 5m"),
            ("backup follow a --interval 1M", "--interval: M means months"),
            ("start --etcd-progress-interval 1M", "M means months"),
            ("backup create a --rate-limit 20", "20 means 20 bytes"),
            ("restore a --rate-limit 100Mb/s", "not bits"),
            ("backup create a --prefix user/*", "no wildcard"),
            ("txn delete --prefix user/*", "no wildcard"),
            ("kv export --prefix user/*", "no wildcard"),
            ("txn scan z a --reverse", "lower bound first"),
            ("kv put a b --ttl 0", "never expires"),
        ] {
            assert!(warnings(line).contains(warning), "{line}: {}", warnings(line));
        }
        for line in [
            "kv put 5M 5M",
            "kv put a b --ttl 1",
            "kv get a*",
            "kv scan --prefix 0x2a",
            "txn scan a z --reverse",
            "backup create a --rate-limit 5M --max-lag 5Min",
            "backup prune a --older-than 3months --keep 7",
        ] {
            assert_eq!(warnings(line), "", "{line}");
        }
        assert!(of_setting("repair_after", "5M").is_some());
        assert!(of_setting("disk_reserve", "10").is_some());
        assert_eq!(of_setting("split_size", "5MiB"), None);
    }
}
