//! The JSON documents and tables that several commands share. Scripts rely on the JSON: fields may be added, but never
//! renamed or removed.

use std::time::SystemTime;

use bytes::Bytes;
use comfy_table::Table;
pub(crate) use cribwork_console::shapes::Setting;
use cribwork_console::shapes::{self, plain};
use cribwork_proto::cribwork::admin;
pub(crate) use cribwork_rpc::units::approximate_size as size;
use cribwork_server::health::Survey;
use serde::Serialize;

use crate::output::table;
use crate::output::{hex, plain_key};

pub(crate) type Status = shapes::Status<u64>;
pub(crate) type Range = shapes::Range<u64>;
pub(crate) type Transferred = shapes::Transferred<u64>;

/// The output of `init`.
#[derive(Debug, Serialize)]
pub(crate) struct Created {
    cluster_id: u64,
    stores: u32,
    ranges: u32,
}

impl From<admin::InitResponse> for Created {
    fn from(response: admin::InitResponse) -> Self {
        Self { cluster_id: response.cluster_id, stores: response.stores, ranges: response.ranges }
    }
}

/// The output of `split`.
#[derive(Debug, Serialize)]
pub(crate) struct Split {
    left: Option<Range>,
    right: Option<Range>,
}

impl From<admin::SplitResponse> for Split {
    fn from(split: admin::SplitResponse) -> Self {
        Self { left: split.left.map(Range::from), right: split.right.map(Range::from) }
    }
}

impl Split {
    pub(crate) fn ranges(&self) -> impl Iterator<Item = &Range> {
        self.left.iter().chain(&self.right)
    }
}

pub(crate) fn settings_table(settings: &Vec<Setting>) -> Table {
    let mut rows = table(["KEY", "VALUE", "MEANING"]);
    for setting in settings {
        rows.add_row(vec![setting.key.clone(), setting.value.clone(), setting.meaning.clone()]);
    }
    rows
}

/// A key and its value. The text fields are null if the bytes are not UTF-8.
#[derive(Debug, Serialize)]
pub(crate) struct Pair {
    key: Option<String>,
    value: Option<String>,
    key_hex: String,
    value_hex: String,
    /// Only for a transactional value that expires, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    deadline_ms: Option<u64>,
    #[serde(skip)]
    plain: (String, String),
}

impl Pair {
    pub(crate) fn new((key, value): (Bytes, Bytes)) -> Self {
        let text = |bytes: &Bytes| std::str::from_utf8(bytes).ok().map(str::to_owned);
        Self {
            plain: (plain_key(&key), plain(&value)),
            deadline_ms: None,
            key_hex: hex(&key),
            value_hex: hex(&value),
            key: text(&key),
            value: text(&value),
        }
    }

    pub(crate) fn expiring(self, deadline_ms: Option<u64>) -> Self {
        Self { deadline_ms, ..self }
    }
}

/// The JSON output of a write.
#[derive(Debug, Serialize)]
pub(crate) struct Acknowledged {
    pub(crate) acknowledged: bool,
}

/// A row of `nodes`.
#[derive(Serialize)]
pub(crate) struct Node {
    #[serde(flatten)]
    node: shapes::Node<u64>,
    /// Null if the node did not respond, or its build does not report a commit.
    commit: Option<String>,
    /// Whether the store needs a master key. Null if the node did not respond.
    encrypted: Option<bool>,
    /// Null unless `encrypted` is true.
    encryption: Option<shapes::Encryption>,
}

impl Node {
    pub(crate) fn new(node: admin::NodeInfo, survey: &Survey) -> Self {
        let commit = survey.report(node.store).map(|report| report.commit.clone());
        Self {
            commit: commit.filter(|it| !it.is_empty()),
            encrypted: survey.report(node.store).map(|report| report.encryption.is_some()),
            encryption: shapes::Encryption::of(node.store, survey),
            node: shapes::Node::new(node, survey),
        }
    }

    /// The cells under [`ENCRYPTION_HEADER`].
    fn encryption_cells(&self) -> [String; 4] {
        let none = || "-".to_owned();
        let Some(it) = &self.encryption else {
            let is_known = self.encrypted.is_some();
            let plain = if is_known { size(self.node.used_bytes) } else { none() };
            return [if is_known { "off".to_owned() } else { none() }, none(), plain, none()];
        };
        let (age, plain) = match it.data_key_age_ms {
            Some(age_ms) => (age(age_ms), size(it.plain_bytes)),
            None => ("decrypting".to_owned(), none()),
        };
        [it.master_key.clone(), age, plain, size(it.retired_bytes)]
    }
}

/// The columns that `nodes` adds if a store is encrypted.
const ENCRYPTION_HEADER: [&str; 4] = ["MASTER KEY", "DATA KEY AGE", "PLAIN", "RETIRED"];

/// A time in its largest unit, such as `3d`.
fn age(ms: u64) -> String {
    let mut units = [(86_400_000, 'd'), (3_600_000, 'h'), (60_000, 'm')].into_iter();
    let (unit_ms, letter) = units.find(|(unit_ms, _)| ms >= *unit_ms).unwrap_or((1000, 's'));
    format!("{}{letter}", ms / unit_ms)
}

pub(crate) fn nodes_table(nodes: &Vec<Node>) -> Table {
    let header = [
        "STORE",
        "ADDRESS",
        "HTTP",
        "ZONE",
        "STATE",
        "LEADERS",
        "REPLICAS",
        "USED",
        "CAPACITY",
        "TLS",
        "PLAINTEXT",
    ];
    let has_tls = nodes.iter().any(|row| row.node.plaintext_connections.is_some());
    let columns = if has_tls { header.len() } else { header.len() - 2 };
    let mut rows = table([]);
    let is_any_encrypted = nodes.iter().any(|row| row.encryption.is_some());
    let key_columns = if is_any_encrypted { ENCRYPTION_HEADER.len() } else { 0 };
    rows.set_header(
        header[..columns].iter().chain(&ENCRYPTION_HEADER[..key_columns]).chain(&["COMMIT"]),
    );
    for row @ Node { node, commit, .. } in nodes {
        let state = match node.disk_full {
            true => format!("{}, full", node.state),
            false => node.state.clone(),
        };
        let cells = [
            node.store.to_string(),
            node.address.clone(),
            node.http.clone(),
            node.zone.clone(),
            state,
            node.leaders.to_string(),
            node.replicas.to_string(),
            size(node.used_bytes),
            size(node.capacity_bytes),
            node.tls.clone().unwrap_or("-".to_owned()),
            node.plaintext_connections.map_or("-".to_owned(), |count| count.to_string()),
        ];
        let key_cells = row.encryption_cells();
        let cells = cells[..columns].iter().chain(&key_cells[..key_columns]).map(String::as_str);
        rows.add_row(cells.chain([commit.as_deref().unwrap_or("-")]));
    }
    rows
}

/// A deadline in RFC 3339 form.
pub(crate) fn deadline_text(deadline_ms: u64) -> String {
    cribwork_backup::format_time(cribwork_types::Timestamp::new(deadline_ms, 0))
}

/// A deadline of the client, in Unix milliseconds.
pub(crate) fn unix_ms(deadline: SystemTime) -> u64 {
    deadline.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |it| it.as_millis() as u64)
}

pub(crate) fn ranges_table<'a>(ranges: impl IntoIterator<Item = &'a Range>) -> Table {
    let mut rows = table(["RANGE", "START", "END", "EPOCH", "LEADER", "REPLICAS", "SIZE", "STATE"]);
    for range in ranges {
        let leader = match range.leader_store {
            0 => "-".to_owned(),
            store => store.to_string(),
        };
        let stores = range.replicas.iter().map(|replica| match replica.role == "learner" {
            true => format!("{}(learner)", replica.store),
            false => replica.store.to_string(),
        });
        rows.add_row(vec![
            range.id.to_string(),
            range.tuples.0.as_ref().unwrap_or(&range.plain.0).clone(),
            range.tuples.1.as_ref().unwrap_or(&range.plain.1).clone(),
            format!("{}:{}", range.conf_ver, range.version),
            leader,
            stores.collect::<Vec<_>>().join(","),
            size(range.size_bytes),
            range.state.clone(),
        ]);
    }
    rows
}

pub(crate) fn pairs_table(pairs: &Vec<Pair>) -> Table {
    let mut rows = table(["KEY", "VALUE"]);
    for pair in pairs {
        rows.add_row(vec![pair.plain.0.clone(), pair.plain.1.clone()]);
    }
    rows
}

#[cfg(test)]
mod tests {
    use cribwork_server::health::PlacementView;
    use cribwork_types::key;

    use super::*;

    fn json(value: &impl Serialize) -> String {
        serde_json::to_string(value).unwrap()
    }

    fn range() -> admin::RangeInfo {
        admin::RangeInfo {
            id: 7,
            start: key::encode(b"a").into(),
            end: Bytes::new(),
            conf_ver: 1,
            version: 2,
            leader_store: 3,
            replicas: vec![admin::ReplicaInfo { id: 9, store: 3, role: "voter".to_owned() }],
            size_bytes: 4096,
            state: "ok".to_owned(),
        }
    }

    #[test]
    fn status_has_the_documented_shape() {
        let status = admin::StatusResponse {
            cluster_id: 5,
            nodes_up: 3,
            placement_stores: vec![1, 2],
            ..Default::default()
        };
        let placement = Some(PlacementView { status, nodes: Vec::new() });
        assert_eq!(
            json(&Status::new(&Survey { contacts: Vec::new(), placement })),
            r#"{"cluster_id":5,"nodes_up":3,"nodes_down":0,"ranges":0,"under_replicated":0,"leaderless":0,"operators":0,"tso_physical_ms":0,"placement_stores":[1,2],"placement_leader":0,"nodes_full":0,"feature_level":0,"replication_factor":null,"below_factor":null,"without_quorum":null}"#
        );
    }

    #[test]
    fn nodes_have_the_documented_shape() {
        let node = admin::NodeInfo { store: 1, state: "up".to_owned(), ..Default::default() };
        assert_eq!(
            json(&Node::new(node, &Survey::default())),
            r#"{"store":1,"address":"","http":"","zone":"","state":"up","leaders":0,"replicas":0,"used_bytes":0,"capacity_bytes":0,"disk_full":false,"version":null,"tls":null,"plaintext_connections":null,"commit":null,"encrypted":null,"encryption":null}"#
        );
    }

    #[test]
    fn ranges_have_the_documented_shape() {
        assert_eq!(
            json(&Range::from(range())),
            r#"{"id":7,"start_hex":"6100000000000000f8","end_hex":"","conf_ver":1,"version":2,"leader_store":3,"replicas":[{"id":9,"store":3,"role":"voter"}],"size_bytes":4096,"state":"ok"}"#
        );
        let row = ranges_table(&[Range::from(range())]).trim_fmt();
        let cells: Vec<_> = row.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(cells, ["7", "a", "+inf", "1:2", "3", "3", "4.0KiB", "ok"]);
    }

    #[test]
    fn pairs_are_text_and_bytes() {
        let pair = Pair::new((Bytes::from_static(b"k"), Bytes::from_static(b"\xFF")));
        assert_eq!(json(&pair), r#"{"key":"k","value":null,"key_hex":"6b","value_hex":"ff"}"#);
    }

    #[test]
    fn sizes_are_human_readable() {
        assert_eq!([size(0), size(1023), size(1536)], ["0B", "1023B", "1.5KiB"]);
    }
}
