//! The values that the operator gives to the cluster's settings, and its placement rules.

use crate::random::Random;

/// The value that resets a setting.
pub(super) const DEFAULT: &str = "default";

/// Each setting with its values. [`DEFAULT`] is drawn too.
const DRAWN: [(&str, &[&str]); 20] = [
    ("replication_factor", &["1", "3", "5", "5"]),
    ("repair_after", &["5s", "5s", "8s", "1h"]),
    ("moves_per_store", &["1", "2", "64"]),
    ("sends_per_store", &["1", "2", "64"]),
    ("shared_ranges", &["0", "16"]),
    ("split_size", &["1MiB", "64MiB"]),
    ("split_rows", &["1000"]),
    ("split_load", &["0", "100"]),
    ("merge", &["on", "off"]),
    ("merge_below", &["0B", "256KiB"]),
    ("merge_after", &["1s", "10s"]),
    ("cold_after", &["0s", "1s"]),
    ("gc_life_time", &["0s", "1s", "10s"]),
    // The largest is more than any disk has.
    ("disk_reserve", &["0B", "auto", "1GiB", "200GiB"]),
    ("replace_differing", &["on", "off"]),
    ("slow_sync", &["0s", "10ms"]),
    ("hold_features", &["on", "off"]),
    ("etcd_history", &["0s", "1s"]),
    ("etcd_index_max", &["1KiB", "1GiB"]),
    ("slow_request", &["0s", "1ms"]),
];

/// The settings that are never drawn, each with the reason.
const NOT_DRAWN: [(&str, &str); 2] = [
    ("tls", "the simulated network has no TLS"),
    ("auth", "the seeds with tenants run with it, and it moves no data"),
];

/// The schedulers that a bulk loader can pause.
const PAUSES: [&str; 3] = ["pause.merge", "pause.replica", "pause.rule"];

/// Each rule's name, and the keys that it names.
const RULES: [(&str, &str); 4] = [
    ("rule.default", ""),
    ("rule.tmp_raw", "prefix=raw"),
    ("rule.tmp_accounts", "prefix=acct"),
    ("rule.tmp_etcd", "namespace=tmp0"),
];

/// Where a rule puts replicas and leaders. The cluster refuses those that its zones cannot meet.
const PLACES: [&str; 9] = [
    "voters=3",
    "voters=5",
    "voters=a:1,b:1,c:1",
    "voters=a:2,1",
    "voters=a:2,b:2,1",
    "voters=3 leaders=a",
    "voters=b:1,2 leaders=b,c",
    "voters=3 non_voters=c:1",
    "voters=a:1,b:1,1 non_voters=a:1 leaders=a",
];

/// The value that removes a rule.
pub(super) const NO_RULE: &str = "none";

/// The settings that are drawn, or listed with a reason.
pub(super) fn known() -> impl Iterator<Item = &'static str> {
    DRAWN.map(|(name, _)| name).into_iter().chain(NOT_DRAWN.map(|(name, _)| name))
}

pub(super) fn is_drawn(key: &str) -> bool {
    DRAWN.iter().any(|(name, _)| *name == key)
}

pub(super) fn draw_setting(random: &mut Random) -> (&'static str, &'static str) {
    let (key, values) = *random.pick(&DRAWN);
    (key, if random.chance(20) { DEFAULT } else { *random.pick(values) })
}

pub(super) fn draw_factor(random: &mut Random) -> (&'static str, &'static str) {
    let (key, values) = DRAWN[0];
    (key, *random.pick(values))
}

/// A pause of a few seconds.
pub(super) fn draw_pause(random: &mut Random) -> (&'static str, String) {
    (*random.pick(&PAUSES), random.below(6).to_string())
}

pub(super) fn draw_rule(random: &mut Random) -> (&'static str, String) {
    let (key, keys) = *random.pick(&RULES);
    match random.chance(25) {
        true => (key, NO_RULE.to_owned()),
        false => (key, format!("{keys} {}", random.pick(&PLACES))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_documented_setting_is_drawn_or_has_a_reason() {
        let page = std::fs::read_to_string("../../docs/reference/settings.md").unwrap();
        let rows = page.lines().filter_map(|line| line.strip_prefix("| [`")?.split_once('`'));
        let mut documented: Vec<&str> = rows.map(|(name, _)| name).collect();
        let mut known: Vec<&str> = known().collect();
        documented.sort_unstable();
        known.sort_unstable();
        assert_eq!(known, documented);
    }
}
