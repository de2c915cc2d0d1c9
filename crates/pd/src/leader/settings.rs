//! Cluster-wide settings, which the placement driver stores. Every setting here has an effect.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use cribwork_multiraft::QUIESCE_AFTER;
use cribwork_placement::{
    BalancePolicy, ExtraPolicy, MERGE_AFTER_MS, MERGE_BELOW_BYTES, PlacementPolicy,
    REPAIR_AFTER_MS, REPLICA_CHANGES_PER_STORE_MAX, ReplicationFactor, Rule, Rules, SLOW_SYNC_MS,
};
use cribwork_proto::cribwork::admin::{EtcdSettings, Setting};
use cribwork_rpc::units::{format_size, parse_bool, portable_duration, portable_size};
use cribwork_rpc::{ServerError, parse_duration, parse_size};
use cribwork_types::limits::SLOW_REQUEST_MS;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::scale::scaled;

const REPLICATION_FACTOR: &str = "replication_factor";
const REPAIR_AFTER: &str = "repair_after";
/// With less, a pause of a healthy node would re-replicate all its data.
const REPAIR_AFTER_MIN: Duration = Duration::from_secs(5);

const MOVES_PER_STORE: &str = "moves_per_store";
const SENDS_PER_STORE: &str = "sends_per_store";
/// With more, moves would only wait for the nodes' own limits on snapshots, and time out.
const PER_STORE_MAX: usize = 64;

const SHARED_RANGES: &str = "shared_ranges";
/// With less, the differences that balance tolerates would move replicas.
const SHARED_RANGES_MIN: u64 = 16;

const SPLIT_SIZE: &str = "split_size";
/// With less, the overhead of a range would outweigh its data.
const SPLIT_SIZE_MIN: u64 = 1 << 20;
/// With more, a range could outgrow the snapshots of the first release, and the response to an unlimited scan.
const SPLIT_SIZE_MAX: u64 = 256 << 20;

/// The default of `split_size`: a larger range is split.
pub const SPLIT_SIZE_BYTES: u64 = 256 << 20;
/// The default of `split_rows`: a range with more rows is split. Scans, checksums and snapshots pay for each row, so
/// this limits ranges whose rows are shorter than about 100 bytes.
#[doc(hidden)]
pub const SPLIT_ROWS: u64 = 2_500_000;
/// The default of `split_load`: a range with more requests per second is split. Every 4 KiB of data count as one more
/// request.
///
/// On two cores, a node serves some tens of thousands of requests per second, and does best with few ranges, whose log
/// entries each batch many commands. Moving half of a range to another node only pays off once the range uses most of a
/// node's capacity.
pub const SPLIT_LOAD: u64 = 20_000;

/// A hidden setting: the factor by which the defaults of `split_size` and `split_rows` have grown with the stores.
const GROWTH: &str = "range_growth";
/// The largest factor. A terabyte then has 400 to 800 ranges.
pub(super) const GROWTH_MAX: u64 = 10;

const SPLIT_ROWS_NAME: &str = "split_rows";
/// With less, the overhead of a range would outweigh its data.
const SPLIT_ROWS_MIN: u64 = 1_000;

const SPLIT_LOAD_NAME: &str = "split_load";
/// With less, short-lived clients would fragment the keyspace.
const SPLIT_LOAD_MIN: u64 = 100;

const MERGE: &str = "merge";
const MERGE_BELOW: &str = "merge_below";
/// A merged range may reach this fraction (a half) of the split thresholds. With more, it could be split again at once.
const MERGE_PART_MAX: u64 = 2;

const MERGE_AFTER: &str = "merge_after";
/// With less, a split could be undone before its ranges are used.
const MERGE_AFTER_MIN: Duration = Duration::from_secs(1);

const COLD_AFTER_NAME: &str = "cold_after";
/// With less, a range that is used occasionally would have to wake up for every request.
const COLD_AFTER_MIN: Duration = Duration::from_secs(1);

const GC_LIFE_TIME: &str = "gc_life_time";
/// The same as TiDB's default.
const GC_LIFE_TIME_DEFAULT: Duration = Duration::from_secs(600);
/// With less, running transactions would lose the versions that they read.
const GC_LIFE_TIME_MIN: Duration = Duration::from_secs(1);

/// An internal value, stored as a hidden setting: older builds ignore an unknown setting, but fail on an unknown kind
/// of row.
const EXTERNAL_TS: &str = "external_ts";
/// Another hidden setting: a [`ClientRetention`], as two numbers.
const CLIENT_RETENTION: &str = "gc_client_retention";

const DISK_RESERVE: &str = "disk_reserve";
const REPLACE_DIFFERING: &str = "replace_differing";

const SLOW_SYNC: &str = "slow_sync";
/// With less, disks would count as slow although they cause no noticeable delay.
const SLOW_SYNC_MIN: Duration = Duration::from_millis(10);

/// A build that does not know this name keeps the stored value and ignores it. That is safe, because a leader never
/// raises the level above that of its own build.
const HOLD_FEATURES: &str = "hold_features";

const ETCD_HISTORY: &str = "etcd_history";
/// Bounds the history of a namespace whose clients never compact it.
const ETCD_HISTORY_DEFAULT: Duration = Duration::from_secs(24 * 3600);
/// With less, running reads and watches would lose their revisions.
const ETCD_HISTORY_MIN: Duration = Duration::from_secs(1);

const ETCD_INDEX_MAX: &str = "etcd_index_max";
/// The index is one range, so this also bounds the size of that range's snapshots.
const ETCD_INDEX_MAX_DEFAULT: u64 = 4 << 30;
/// Excludes zero, which would reject every write instead of removing the limit.
const ETCD_INDEX_MAX_MIN: u64 = 1 << 10;

const SLOW_REQUEST: &str = "slow_request";
/// Heartbeats carry the value in milliseconds.
const SLOW_REQUEST_MIN: Duration = Duration::from_millis(1);

/// What the setting of each placement rule starts with.
pub(super) const RULE_PREFIX: &str = "rule.";

/// The value that unsets a setting.
const DEFAULT: &str = "default";
/// Length limit of a name or a value. An error quotes them, and must fit into a gRPC status.
const TEXT_BYTES_MAX: usize = 256;

const ON: &str = "on";
const OFF: &str = "off";

/// Lets each node choose its reserve.
const AUTO: &str = "auto";

/// The name and description of each setting.
const ALL: [(&str, &str); 20] = [
    (REPLICATION_FACTOR, "Replicas of each range: 1, 3 or 5."),
    (
        REPAIR_AFTER,
        "How long a node may be down before its ranges are re-replicated to other nodes; 5s or more.",
    ),
    (
        MOVES_PER_STORE,
        "Replicas that move to one node at a time in a repair; balancing moves half as many to or from a node; 1 to 64.",
    ),
    (
        SENDS_PER_STORE,
        "New replicas that one node sends at a time in a repair; balancing sends half as many; 1 to 64.",
    ),
    (
        SHARED_RANGES,
        "Ranges that two nodes share before replicas spread to further nodes. More makes writes cheaper, fewer makes repair faster; 16 or more, 0 to disregard it.",
    ),
    (
        SPLIT_SIZE,
        "Uncompressed size above which a range is split automatically; 1MiB to 256MiB. While unset, it grows with the stores.",
    ),
    (
        SPLIT_ROWS_NAME,
        "Rows (raw values and versions) above which a range is split automatically; 1000 or more.",
    ),
    (
        SPLIT_LOAD_NAME,
        "Requests per second (each 4KiB counts as one) above which a range is split automatically; 100 or more, 0 to disable.",
    ),
    (MERGE, "Whether small adjacent ranges are merged automatically; on or off."),
    (
        MERGE_BELOW,
        "Combined size below which adjacent ranges are merged automatically; at most half of split_size, 0B to disable.",
    ),
    (MERGE_AFTER, "How long after a split a range may be merged automatically; 1s or more."),
    (
        COLD_AFTER_NAME,
        "How long a replica is idle before it is quiesced, which stops its Raft instance until it is needed; 1s or more, 0s to disable.",
    ),
    (
        GC_LIFE_TIME,
        "How long overwritten versions stay readable; 1s or more, 0s to keep all. While unset, it grows to 3h when client-go is connected, or to the retention of a client that advances the GC safe point.",
    ),
    (
        DISK_RESERVE,
        "Disk space that a node keeps free; with less, it rejects new data. auto is 1GiB to 8GiB, by its memory, and at most 5 % of the disk.",
    ),
    (
        REPLACE_DIFFERING,
        "Whether a replica that is inconsistent with the majority of its range is deleted and re-replicated; on or off.",
    ),
    (
        SLOW_SYNC,
        "Disk sync time above which a node's leaders move to nodes that are several times as fast; 10ms or more, 0s to disable.",
    ),
    (
        HOLD_FEATURES,
        "Whether the feature level stays unchanged after an upgrade, so that nodes can be rolled back to the previous build; on or off.",
    ),
    (
        ETCD_HISTORY,
        "How long an etcd namespace keeps old revisions that no client has compacted; 1s or more, 0s to keep all.",
    ),
    (
        ETCD_INDEX_MAX,
        "Size of an etcd namespace's index above which it rejects new data; 1KiB or more.",
    ),
    (SLOW_REQUEST, "Time from which a request is logged as slow; 1ms or more, 0s to disable."),
];

/// How much history is kept by a client that advances the GC safe point itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientRetention {
    /// The age of the last safe point that it requested.
    pub(super) age_ms: u64,
    /// When this expires, in Unix milliseconds.
    pub(super) until_ms: u64,
}

/// The explicitly set values, by name. All other settings have their defaults.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    set: BTreeMap<String, String>,
}

impl Settings {
    pub(super) fn new(set: BTreeMap<String, String>) -> Self {
        Self { set }
    }

    /// The settings in which only the replication factor is set.
    pub(super) fn of_factor(factor: ReplicationFactor) -> Self {
        Self::new(BTreeMap::from([(REPLICATION_FACTOR.to_owned(), factor.get().to_string())]))
    }

    /// The values to persist, including those that only a later build knows.
    pub(super) fn stored(&self) -> &BTreeMap<String, String> {
        &self.set
    }

    /// Returns a copy with one setting changed. The value is stored in a form that released builds can parse, because
    /// one of them may become the placement leader, and would otherwise fall back to the default.
    pub(super) fn with(&self, key: &str, value: &str) -> Result<Self, ServerError> {
        if value.trim().eq_ignore_ascii_case(DEFAULT) {
            return self.without(key);
        }
        if value.trim().len() > TEXT_BYTES_MAX {
            return Err(ServerError::Invalid(format!(
                "a value has at most {TEXT_BYTES_MAX} bytes"
            )));
        }
        self.with_value(key, value)
    }

    fn without(&self, key: &str) -> Result<Self, ServerError> {
        let (name, mut set) = (stored_name(key), self.set.clone());
        if !ALL.iter().any(|(known, _)| *known == name) {
            return Err(unknown(key));
        }
        set.remove(&name);
        Ok(Self { set })
    }

    fn with_value(&self, key: &str, value: &str) -> Result<Self, ServerError> {
        let duration = |allowed: &dyn Fn(Duration) -> bool, rule: &str| match allowed(
            parse_duration(value)?,
        ) {
            true => Ok(portable_duration(value)),
            false => Err(format!("{value:?} is {rule}")),
        };
        let size = |allowed: RangeInclusive<u64>, rule: &str| {
            let bytes = parse_size(value)?;
            match allowed.contains(&bytes) {
                true => Ok(portable_size(value, bytes)),
                false => Err(format!("{value:?} is {rule}")),
            }
        };
        let zero_or = |min: Duration| move |time: Duration| time.is_zero() || time >= min;
        let name = stored_name(key);
        let checked = match name.as_str() {
            REPLICATION_FACTOR => match value.trim().parse().map(ReplicationFactor::new) {
                Ok(Ok(factor)) => Ok(factor.get().to_string()),
                _ => Err(format!("{value:?} is not 1, 3 or 5")),
            },
            REPAIR_AFTER => duration(&|after| after >= REPAIR_AFTER_MIN, "shorter than 5s"),
            MOVES_PER_STORE | SENDS_PER_STORE => match value.trim().parse() {
                Ok(count @ 1..=PER_STORE_MAX) => Ok(count.to_string()),
                _ => Err(format!("{value:?} is not a number between 1 and {PER_STORE_MAX}")),
            },
            SHARED_RANGES => match value.trim().parse() {
                Ok(count @ (0 | SHARED_RANGES_MIN..)) => Ok(count.to_string()),
                _ => Err(format!("{value:?} is neither 0 nor {SHARED_RANGES_MIN} or more")),
            },
            SPLIT_SIZE => size(SPLIT_SIZE_MIN..=SPLIT_SIZE_MAX, "not between 1MiB and 256MiB"),
            SPLIT_ROWS_NAME => match value.trim().parse() {
                Ok(SPLIT_ROWS_MIN..) => Ok(value.trim().to_owned()),
                _ => Err(format!("{value:?} is not a number of 1000 or more")),
            },
            SPLIT_LOAD_NAME => match value.trim().parse() {
                Ok(0 | SPLIT_LOAD_MIN..) => Ok(value.trim().to_owned()),
                _ => Err(format!("{value:?} is neither 0 nor 100 or more")),
            },
            MERGE_BELOW => {
                size(0..=self.split_size_bytes() / MERGE_PART_MAX, "more than half of split_size")
            }
            MERGE_AFTER => duration(&|after| after >= MERGE_AFTER_MIN, "shorter than 1s"),
            COLD_AFTER_NAME => duration(&zero_or(COLD_AFTER_MIN), "neither 0s nor 1s or more"),
            GC_LIFE_TIME => duration(&zero_or(GC_LIFE_TIME_MIN), "neither 0s nor 1s or more"),
            DISK_RESERVE if value.trim().eq_ignore_ascii_case(AUTO) => Ok(AUTO.to_owned()),
            DISK_RESERVE => parse_size(value).map(|bytes| portable_size(value, bytes)),
            MERGE | REPLACE_DIFFERING | HOLD_FEATURES => {
                parse_bool(value).map(|on| if on { ON } else { OFF }.to_owned())
            }
            SLOW_SYNC => duration(&zero_or(SLOW_SYNC_MIN), "neither 0s nor 10ms or more"),
            ETCD_HISTORY => duration(&zero_or(ETCD_HISTORY_MIN), "neither 0s nor 1s or more"),
            ETCD_INDEX_MAX => size(ETCD_INDEX_MAX_MIN..=u64::MAX, "less than 1KiB"),
            SLOW_REQUEST => duration(&zero_or(SLOW_REQUEST_MIN), "neither 0s nor 1ms or more"),
            _ => return Err(unknown(key)),
        };
        let checked = checked.map_err(|why| ServerError::Invalid(format!("{name}: {why}")))?;
        let mut set = self.set.clone();
        set.insert(name, checked);
        Ok(Self { set })
    }

    /// Returns a copy in which the rule `name` is replaced or removed.
    pub(super) fn with_rule(&self, name: &str, rule: Option<&Rule>) -> Self {
        let (mut set, key) = (self.set.clone(), format!("{RULE_PREFIX}{name}"));
        match rule {
            Some(rule) => set.insert(key, rule.to_string()),
            None => set.remove(&key),
        };
        Self { set }
    }

    /// The placement rules, ordered by name. One that this build cannot parse counts as unset.
    pub(super) fn rules(&self) -> Rules {
        let parse = |(key, text): (&String, &String)| {
            Rule::parse(key.strip_prefix(RULE_PREFIX)?, text).ok()
        };
        Rules::new(self.set.iter().filter_map(parse).collect())
    }

    /// Returns a copy with another external timestamp.
    pub(super) fn with_external_ts(&self, ts: u64) -> Self {
        let mut set = self.set.clone();
        set.insert(EXTERNAL_TS.to_owned(), ts.to_string());
        Self { set }
    }

    /// The external timestamp; 0 if none was set.
    pub(super) fn external_ts(&self) -> u64 {
        self.set.get(EXTERNAL_TS).and_then(|ts| ts.parse().ok()).unwrap_or(0)
    }

    /// Returns a copy with another client retention.
    pub(super) fn with_client_retention(&self, retention: ClientRetention) -> Self {
        let mut set = self.set.clone();
        set.insert(
            CLIENT_RETENTION.to_owned(),
            format!("{} {}", retention.age_ms, retention.until_ms),
        );
        Self { set }
    }

    /// The retention of the last client that advanced the safe point.
    pub(super) fn client_retention(&self) -> Option<ClientRetention> {
        let (age_ms, until_ms) = self.set.get(CLIENT_RETENTION)?.split_once(' ')?;
        Some(ClientRetention { age_ms: age_ms.parse().ok()?, until_ms: until_ms.parse().ok()? })
    }

    /// Returns a copy with another factor for the default limits of ranges.
    pub(super) fn with_growth(&self, factor: u64) -> Self {
        let mut set = self.set.clone();
        set.insert(GROWTH.to_owned(), factor.to_string());
        Self { set }
    }

    /// The stored factor, also while it has no effect.
    pub(super) fn growth(&self) -> u64 {
        self.set.get(GROWTH).and_then(|it| it.parse().ok()).unwrap_or(1).clamp(1, GROWTH_MAX)
    }

    /// The factor in effect. A `split_size` that is set keeps the other limits from growing too.
    fn growth_in_effect(&self) -> u64 {
        if self.set.contains_key(SPLIT_SIZE) { 1 } else { self.growth() }
    }

    /// True if an administrator has set `gc_life_time`.
    pub(super) fn has_gc_life_time(&self) -> bool {
        self.set.contains_key(GC_LIFE_TIME)
    }

    /// All settings, or the one with this name.
    pub(super) fn list(&self, key: &str) -> Result<Vec<Setting>, ServerError> {
        let asked = stored_name(key);
        let wanted = ALL.iter().filter(|(name, _)| key.is_empty() || asked == *name);
        let setting = |(name, meaning): &(&str, &str)| Setting {
            key: (*name).to_owned(),
            value: self.value(name),
            meaning: (*meaning).to_owned(),
            is_default: Some(!self.set.contains_key(*name)),
        };
        let settings: Vec<Setting> = wanted.map(setting).collect();
        match settings.is_empty() {
            true => Err(unknown(key)),
            false => Ok(settings),
        }
    }

    fn value(&self, name: &str) -> String {
        let default = match name {
            REPLICATION_FACTOR => ReplicationFactor::default().get().to_string(),
            MOVES_PER_STORE => REPLICA_CHANGES_PER_STORE_MAX.to_string(),
            SENDS_PER_STORE => ExtraPolicy::default().sends_per_store_max.to_string(),
            SHARED_RANGES => ExtraPolicy::default().shared_ranges_max.to_string(),
            SPLIT_SIZE => format_size(self.growth_in_effect() * scaled(SPLIT_SIZE_BYTES)),
            SPLIT_ROWS_NAME => (self.growth_in_effect() * scaled(SPLIT_ROWS)).to_string(),
            SPLIT_LOAD_NAME => SPLIT_LOAD.to_string(),
            MERGE => ON.to_owned(),
            MERGE_BELOW if self.growth_in_effect() > 1 => {
                format_size(self.split_size_bytes() / MERGE_PART_MAX)
            }
            MERGE_BELOW => format_size(scaled(MERGE_BELOW_BYTES)),
            MERGE_AFTER => format!("{}m", MERGE_AFTER_MS / 60_000),
            COLD_AFTER_NAME => format!("{}m", QUIESCE_AFTER.as_secs() / 60),
            GC_LIFE_TIME => format!("{}m", GC_LIFE_TIME_DEFAULT.as_secs() / 60),
            DISK_RESERVE => AUTO.to_owned(),
            REPLACE_DIFFERING | HOLD_FEATURES => OFF.to_owned(),
            SLOW_SYNC => format!("{SLOW_SYNC_MS}ms"),
            ETCD_HISTORY => format!("{}h", ETCD_HISTORY_DEFAULT.as_secs() / 3600),
            ETCD_INDEX_MAX => format!("{}GiB", ETCD_INDEX_MAX_DEFAULT >> 30),
            SLOW_REQUEST => format!("{SLOW_REQUEST_MS}ms"),
            _ => format!("{}s", REPAIR_AFTER_MS / 1000),
        };
        self.set.get(name).cloned().unwrap_or(default)
    }

    /// The size above which a range is split.
    pub(super) fn split_size_bytes(&self) -> u64 {
        parse_size(&self.value(SPLIT_SIZE)).unwrap_or(SPLIT_SIZE_BYTES)
    }

    /// The number of rows above which a range is split.
    pub(super) fn split_rows(&self) -> u64 {
        self.value(SPLIT_ROWS_NAME).parse().unwrap_or(SPLIT_ROWS)
    }

    /// Adjacent ranges with more rows together are not merged, because they would soon be split again.
    pub(super) fn merge_rows_max(&self) -> u64 {
        self.split_rows() / MERGE_PART_MAX
    }

    /// The load above which a range is split; 0 disables load-based splits.
    pub(super) fn split_load(&self) -> u64 {
        self.value(SPLIT_LOAD_NAME).parse().unwrap_or(SPLIT_LOAD)
    }

    /// Adjacent ranges with a higher combined load are not merged, because they would soon be split again.
    fn merge_load_max(&self) -> u64 {
        match self.split_load() {
            0 => u64::MAX,
            load => load / MERGE_PART_MAX,
        }
    }

    /// The combined size below which adjacent ranges are merged; 0 disables merges. It is capped here because
    /// `split_size` may have been lowered since it was set.
    fn merge_below_bytes(&self) -> u64 {
        if self.value(MERGE) == OFF {
            return 0;
        }
        let set = parse_size(&self.value(MERGE_BELOW)).unwrap_or(MERGE_BELOW_BYTES);
        set.min(self.split_size_bytes() / MERGE_PART_MAX)
    }

    /// How long a replica is idle before it is quiesced; zero disables quiescence.
    pub(super) fn quiesce_after(&self) -> Duration {
        parse_duration(&self.value(COLD_AFTER_NAME)).unwrap_or(QUIESCE_AFTER)
    }

    /// How long overwritten versions are kept; zero keeps them forever.
    pub(super) fn gc_life_time(&self) -> Duration {
        parse_duration(&self.value(GC_LIFE_TIME)).unwrap_or(GC_LIFE_TIME_DEFAULT)
    }

    /// The disk space that each node keeps free; `None` lets the node choose.
    pub(super) fn disk_reserve_bytes(&self) -> Option<u64> {
        parse_size(&self.value(DISK_RESERVE)).ok()
    }

    /// Whether inconsistent replicas may be deleted. Off by default: a corrupt replica may have spread its corruption
    /// through a snapshot, and then the minority replica is the last intact one.
    pub(super) fn replaces_inconsistent(&self) -> bool {
        self.value(REPLACE_DIFFERING) == ON
    }

    /// Whether the feature level must not rise.
    pub(super) fn holds_features(&self) -> bool {
        self.set.get(HOLD_FEATURES).is_some_and(|value| value == ON)
    }

    /// The time from which a request is logged as slow, in milliseconds; 0 disables the log.
    pub(super) fn slow_request_ms(&self) -> u64 {
        parse_duration(&self.value(SLOW_REQUEST))
            .map_or(SLOW_REQUEST_MS, |took| u64::try_from(took.as_millis()).unwrap_or(u64::MAX))
    }

    /// The settings of etcd namespaces.
    pub(super) fn etcd(&self) -> EtcdSettings {
        let history = parse_duration(&self.value(ETCD_HISTORY)).unwrap_or(ETCD_HISTORY_DEFAULT);
        EtcdSettings {
            history_ms: u64::try_from(history.as_millis()).unwrap_or(u64::MAX),
            index_bytes_max: parse_size(&self.value(ETCD_INDEX_MAX))
                .unwrap_or(ETCD_INDEX_MAX_DEFAULT),
        }
    }

    /// The scheduling policy that follows from the settings.
    pub(super) fn policy(&self) -> PlacementPolicy {
        // Stored values were validated. One that this build cannot parse counts as unset.
        let after = parse_duration(&self.value(REPAIR_AFTER)).ok();
        let after = after.map(|after| after.as_millis() as u64);
        PlacementPolicy {
            replication_factor: self.replication_factor(),
            repair_after_ms: after.unwrap_or(REPAIR_AFTER_MS),
            replica_changes_per_store_max: self
                .value(MOVES_PER_STORE)
                .parse()
                .unwrap_or(REPLICA_CHANGES_PER_STORE_MAX),
            leaders: leaders(),
            slow_sync_ms: parse_duration(&self.value(SLOW_SYNC))
                .map_or(SLOW_SYNC_MS, |took| took.as_millis() as u64),
            merge_below_bytes: self.merge_below_bytes(),
            merge_load_max: self.merge_load_max(),
            merge_after_ms: parse_duration(&self.value(MERGE_AFTER))
                .map_or(MERGE_AFTER_MS, |after| after.as_millis() as u64),
            ..PlacementPolicy::default()
        }
    }

    /// The limits that [`PlacementPolicy`] has no fields for.
    pub(super) fn extra_policy(&self) -> ExtraPolicy {
        let usual = ExtraPolicy::default();
        ExtraPolicy {
            sends_per_store_max: self
                .value(SENDS_PER_STORE)
                .parse()
                .unwrap_or(usual.sends_per_store_max),
            shared_ranges_max: self.value(SHARED_RANGES).parse().unwrap_or(usual.shared_ranges_max),
            merge_rows_max: self.merge_rows_max(),
            ..usual
        }
    }

    /// Called for every range lookup, so it parses no other setting.
    pub(super) fn replication_factor(&self) -> ReplicationFactor {
        let factor = self.set.get(REPLICATION_FACTOR).and_then(|factor| factor.parse().ok());
        factor.and_then(|factor| ReplicationFactor::new(factor).ok()).unwrap_or_default()
    }
}

/// The leader balance policy. The buggify site lowers the hot range threshold, because the simulator has few clients.
fn leaders() -> BalancePolicy {
    let usual = BalancePolicy::default();
    match at_work(Quirk::BusyRanges) {
        true => BalancePolicy { hot_load_min: 2, ..usual },
        false => usual,
    }
}

/// Accepts `split-size` for `split_size`, because the keys of the configuration file have hyphens.
fn stored_name(key: &str) -> String {
    key.trim().to_ascii_lowercase().replace('-', "_")
}

/// The name of the rule that the setting `key` holds, if it holds one.
pub(super) fn rule_name(key: &str) -> Option<String> {
    stored_name(key).strip_prefix(RULE_PREFIX).map(str::to_owned)
}

fn unknown(key: &str) -> ServerError {
    let key = &key[..key.floor_char_boundary(TEXT_BYTES_MAX)];
    let names: Vec<&str> = ALL.iter().map(|(name, _)| *name).collect();
    ServerError::Invalid(format!("unknown setting {key:?}; the settings are {}", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_checked_and_take_effect() {
        let settings = Settings::default();
        assert_eq!(settings.policy(), PlacementPolicy::default());
        let values: Vec<_> = settings.list("").unwrap().into_iter().map(|it| it.value).collect();
        let defaults = "3 300s 8 4 256 256MiB 2500000 20000 on 20MiB 60m 5m 10m auto off 100ms off 24h 4GiB 500ms";
        assert_eq!(values.join(" "), defaults);
        assert!(!settings.replaces_inconsistent());
        assert!(settings.with(REPLACE_DIFFERING, "on").unwrap().replaces_inconsistent());
        let settings = settings.with(REPLICATION_FACTOR, "5").unwrap();
        let settings = settings.with(REPAIR_AFTER, "1m 30s").unwrap();
        let policy = Settings::new(settings.stored().clone()).policy();
        assert_eq!((policy.replication_factor.get(), policy.repair_after_ms), (5, 90_000));
        assert_eq!(settings.list(REPAIR_AFTER).unwrap()[0].value, "1m 30s");
        let settings = settings.with(SPLIT_SIZE, "16MiB").unwrap();
        assert_eq!(settings.split_size_bytes(), 16 << 20);
        assert_eq!(settings.quiesce_after(), Duration::from_secs(300));
        let settings = settings.with(MERGE_BELOW, "8MiB").unwrap();
        assert_eq!(settings.policy().merge_below_bytes, 8 << 20);
        let off = settings.with(MERGE, "off").unwrap();
        assert_eq!(off.policy().merge_below_bytes, 0);
        assert_eq!(off.with(MERGE, "on").unwrap().policy().merge_below_bytes, 8 << 20);
        let small = settings.with(SPLIT_SIZE, "2MiB").unwrap();
        assert_eq!(small.policy().merge_below_bytes, 1 << 20, "never more than half");
        assert_eq!(settings.policy().merge_load_max, 10_000);
        let settings = settings.with(SPLIT_LOAD_NAME, "500").unwrap();
        assert_eq!((settings.split_load(), settings.policy().merge_load_max), (500, 250));
        let never = settings.with(SPLIT_LOAD_NAME, "0").unwrap();
        assert_eq!((never.split_load(), never.policy().merge_load_max), (0, u64::MAX));
        let settings = settings.with(MERGE_AFTER, "10s").unwrap();
        assert_eq!(settings.policy().merge_after_ms, 10_000);
        let settings = settings.with(COLD_AFTER_NAME, "0s").unwrap();
        assert_eq!(settings.quiesce_after(), Duration::ZERO);
        assert_eq!(settings.gc_life_time(), Duration::from_secs(600));
        let settings = settings.with(GC_LIFE_TIME, "1h").unwrap();
        assert_eq!(settings.gc_life_time(), Duration::from_secs(3600));
        assert_eq!(settings.disk_reserve_bytes(), None);
        let settings = settings.with(DISK_RESERVE, "2GiB").unwrap();
        assert_eq!(settings.disk_reserve_bytes(), Some(2 << 30));
        assert_eq!(settings.with(DISK_RESERVE, "auto").unwrap().disk_reserve_bytes(), None);
        assert_eq!(settings.with(SLOW_SYNC, "1s").unwrap().policy().slow_sync_ms, 1_000);
        assert_eq!(settings.with(SLOW_SYNC, "0s").unwrap().policy().slow_sync_ms, 0);
        assert_eq!(settings.with(SLOW_REQUEST, "2s").unwrap().slow_request_ms(), 2_000);
        for (key, value) in [
            (REPLICATION_FACTOR, "2"),
            (REPLICATION_FACTOR, ""),
            (REPAIR_AFTER, "1s"),
            (SPLIT_SIZE, "4KiB"),
            (SPLIT_ROWS_NAME, "999"),
            (SPLIT_ROWS_NAME, "1M"),
            (SPLIT_LOAD_NAME, "99"),
            (SPLIT_LOAD_NAME, "many"),
            (MERGE, "never"),
            (MERGE_BELOW, "9MiB"),
            (MERGE_AFTER, "0s"),
            (COLD_AFTER_NAME, "10ms"),
            (GC_LIFE_TIME, "10ms"),
            (DISK_RESERVE, "lots"),
            (REPLACE_DIFFERING, "maybe"),
            (SLOW_SYNC, "9ms"),
            (SLOW_REQUEST, "500us"),
            ("x", "1"),
        ] {
            assert!(settings.with(key, value).is_err(), "{key}={value}");
        }
        assert!(settings.list("x").unwrap_err().to_string().contains(REPAIR_AFTER));
    }

    #[test]
    fn the_limits_on_moves_are_checked_and_take_effect() {
        let settings = Settings::default().with(MOVES_PER_STORE, "64").unwrap();
        let settings =
            settings.with(SENDS_PER_STORE, " 1").unwrap().with(SHARED_RANGES, "0").unwrap();
        assert_eq!(settings.policy().replica_changes_per_store_max, 64);
        let extra = settings.extra_policy();
        assert_eq!((extra.sends_per_store_max, extra.shared_ranges_max), (1, 0));
        for (key, value) in [
            (MOVES_PER_STORE, "0"),
            (SENDS_PER_STORE, "65"),
            (SHARED_RANGES, "15"),
            (SHARED_RANGES, "all"),
        ] {
            assert!(settings.with(key, value).is_err(), "{key}={value}");
        }
    }

    #[test]
    fn values_are_stored_as_released_builds_read_them() {
        for (key, typed, stored) in [
            (SPLIT_SIZE, "64M", "64MiB"),
            (SPLIT_SIZE, "64mb", "62500KiB"),
            (SPLIT_SIZE, " 64 MB ", "64 MB"),
            ("Merge-Below", "1.5MiB", "1536KiB"),
            (DISK_RESERVE, "1TB", "976562500KiB"),
            (DISK_RESERVE, "Auto", "auto"),
            (REPAIR_AFTER, "10Min", "10min"),
            (MERGE, "false", "off"),
            (HOLD_FEATURES, "YES", "on"),
            (REPLICATION_FACTOR, " 5\r", "5"),
        ] {
            let settings = Settings::default().with(key, typed).unwrap();
            assert_eq!(settings.list(key).unwrap()[0].value, stored, "{key}={typed}");
        }
    }

    #[test]
    fn settings_of_a_later_build_are_kept_and_ignored() {
        let set = [("mood", "good"), (REPLICATION_FACTOR, "7")];
        let set = set.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let settings = Settings::new(BTreeMap::from(set));
        assert_eq!(settings.policy().replication_factor.get(), 3);
        assert!(settings.with(REPAIR_AFTER, "9s").unwrap().stored().contains_key("mood"));
    }
}
