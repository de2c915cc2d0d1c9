//! The JSON documents and tables that several commands share. Scripts rely on the JSON: fields may be added, but never
//! renamed or removed.

use bytes::Bytes;
use comfy_table::Table;
use cribwork_proto::cribwork::admin;
use cribwork_server::health::Survey;
use cribwork_types::key;
use cribwork_types::namespace::Name;
use serde::Serialize;

use crate::output::hex;
use crate::output::table;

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

/// The figures of `status`. Those that come from the placement driver are null if it does not respond.
#[derive(Debug, Serialize)]
pub(crate) struct Status {
    cluster_id: Option<u64>,
    nodes_up: Option<u32>,
    nodes_down: Option<u32>,
    ranges: Option<u64>,
    under_replicated: Option<u64>,
    leaderless: Option<u64>,
    operators: Option<u64>,
    tso_physical_ms: Option<u64>,
    placement_stores: Option<Vec<u64>>,
    placement_leader: Option<u64>,
    nodes_full: Option<u32>,
    feature_level: Option<u32>,
    /// The last three are also null if the placement leader was not reached directly, or runs an older build.
    replication_factor: Option<u32>,
    below_factor: Option<u64>,
    without_quorum: Option<u64>,
}

impl Status {
    pub(crate) fn new(survey: &Survey) -> Self {
        let status = survey.placement.as_ref().map(|view| &view.status);
        let figures = survey.figures();
        Self {
            cluster_id: survey.cluster(),
            nodes_up: status.map(|it| it.nodes_up),
            nodes_down: status.map(|it| it.nodes_down),
            ranges: status.map(|it| it.ranges),
            under_replicated: status.map(|it| it.under_replicated),
            leaderless: status.map(|it| it.leaderless),
            operators: status.map(|it| it.operators),
            tso_physical_ms: status.map(|it| it.tso_physical_ms),
            placement_stores: status.map(|it| it.placement_stores.clone()),
            placement_leader: status.map(|it| it.placement_leader),
            nodes_full: status.map(|it| it.nodes_full),
            feature_level: status.map(|it| it.feature_level),
            replication_factor: figures.map(|it| it.replication_factor),
            below_factor: figures.map(|it| it.below_factor),
            without_quorum: figures.map(|it| it.without_quorum),
        }
    }
}

/// A row of `nodes`.
#[derive(Debug, Serialize)]
pub(crate) struct Node {
    store: u64,
    address: String,
    http: String,
    zone: String,
    state: String,
    leaders: u64,
    replicas: u64,
    used_bytes: u64,
    capacity_bytes: u64,
    disk_full: bool,
    /// Null if the node did not respond, or its build does not report a version.
    version: Option<String>,
    /// The TLS level that the node enforces; null if it did not respond.
    tls: Option<String>,
    /// Open client connections without TLS; null unless the node has certificates.
    plaintext_connections: Option<u64>,
}

impl Node {
    pub(crate) fn new(node: admin::NodeInfo, survey: &Survey) -> Self {
        let report = survey.report(node.store);
        let version = report.map(|report| report.version.clone());
        Self {
            tls: report.map(|it| if it.tls.is_empty() { "off" } else { &it.tls }.to_owned()),
            plaintext_connections: report.and_then(|it| it.plaintext_connections),
            version: version.filter(|version| !version.is_empty()),
            store: node.store,
            address: node.address,
            http: node.http,
            zone: node.zone,
            state: node.state,
            leaders: node.leaders,
            replicas: node.replicas,
            used_bytes: node.used_bytes,
            capacity_bytes: node.capacity_bytes,
            disk_full: node.disk_full,
        }
    }
}

#[derive(Debug, Serialize)]
struct Replica {
    id: u64,
    store: u64,
    role: String,
}

/// A row of `ranges`. The bounds are encoded keys, in hexadecimal; an empty end means unbounded.
#[derive(Debug, Serialize)]
pub(crate) struct Range {
    id: u64,
    start_hex: String,
    end_hex: String,
    conf_ver: u64,
    version: u64,
    /// 0 if the range has no leader.
    leader_store: u64,
    replicas: Vec<Replica>,
    size_bytes: u64,
    state: String,
    /// The decoded bounds, for the table.
    #[serde(skip)]
    plain: (String, String),
}

impl From<admin::RangeInfo> for Range {
    fn from(range: admin::RangeInfo) -> Self {
        let replica = |replica: admin::ReplicaInfo| Replica {
            id: replica.id,
            store: replica.store,
            role: replica.role,
        };
        Self {
            id: range.id,
            start_hex: hex(&range.start),
            end_hex: hex(&range.end),
            conf_ver: range.conf_ver,
            version: range.version,
            leader_store: range.leader_store,
            replicas: range.replicas.into_iter().map(replica).collect(),
            size_bytes: range.size_bytes,
            state: range.state,
            plain: (plain_bound(&range.start, "-inf"), plain_bound(&range.end, "+inf")),
        }
    }
}

fn plain_bound(bound: &[u8], empty: &str) -> String {
    if bound.is_empty() {
        return empty.to_owned();
    }
    match key::decode(bound) {
        Ok(plain) => namespace_bound(&plain).unwrap_or_else(|| plain.escape_ascii().to_string()),
        Err(_) => format!("0x{}", hex(bound)),
    }
}

/// `etcd:NAME` for the decoded start of a namespace's head, and `etcd:NAME/HEX` for that of a segment.
fn namespace_bound(plain: &[u8]) -> Option<String> {
    // The start of a head has whole groups of eight bytes, and at most six of them.
    (1..=6).find_map(|groups| {
        let (head, rest) = plain.split_at_checked(8 * groups)?;
        let name = Name::of_head(&key::encode(head))?;
        Some(match rest.is_empty() {
            true => format!("etcd:{name}"),
            false => format!("etcd:{name}/{}", hex(rest)),
        })
    })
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

/// The output of `transfer-leader`.
#[derive(Debug, Serialize)]
pub(crate) struct Transferred {
    pub(crate) range: u64,
    pub(crate) store: u64,
}

/// A row of `config`.
#[derive(Debug, Serialize)]
pub(crate) struct Setting {
    key: String,
    value: String,
    meaning: String,
}

impl From<admin::Setting> for Setting {
    fn from(setting: admin::Setting) -> Self {
        Self { key: setting.key, value: setting.value, meaning: setting.meaning }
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
    #[serde(skip)]
    plain: (String, String),
}

impl Pair {
    pub(crate) fn new((key, value): (Bytes, Bytes)) -> Self {
        let text = |bytes: &Bytes| std::str::from_utf8(bytes).ok().map(str::to_owned);
        let plain = |bytes: &Bytes| text(bytes).unwrap_or_else(|| bytes.escape_ascii().to_string());
        Self {
            plain: (plain(&key), plain(&value)),
            key_hex: hex(&key),
            value_hex: hex(&value),
            key: text(&key),
            value: text(&value),
        }
    }
}

/// The JSON output of a write.
#[derive(Debug, Serialize)]
pub(crate) struct Acknowledged {
    pub(crate) acknowledged: bool,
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
    let has_tls = nodes.iter().any(|node| node.plaintext_connections.is_some());
    let columns = if has_tls { header.len() } else { header.len() - 2 };
    let mut rows = table([]);
    rows.set_header(&header[..columns]);
    for node in nodes {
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
        rows.add_row(&cells[..columns]);
    }
    rows
}

pub(crate) fn ranges_table<'a>(ranges: impl IntoIterator<Item = &'a Range>) -> Table {
    let mut rows = table(["RANGE", "START", "END", "EPOCH", "LEADER", "REPLICAS", "SIZE", "STATE"]);
    for range in ranges {
        let leader = match range.leader_store {
            0 => "-".to_owned(),
            store => store.to_string(),
        };
        let stores: Vec<_> =
            range.replicas.iter().map(|replica| replica.store.to_string()).collect();
        rows.add_row(vec![
            range.id.to_string(),
            range.plain.0.clone(),
            range.plain.1.clone(),
            format!("{}:{}", range.conf_ver, range.version),
            leader,
            stores.join(","),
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

/// Formats a size in the largest unit that gives a value of at least 1.
pub(crate) fn size(bytes: u64) -> String {
    let units = [(1_u64 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{:.1}{name}", bytes as f64 / unit as f64),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use cribwork_server::health::PlacementView;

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
            r#"{"store":1,"address":"","http":"","zone":"","state":"up","leaders":0,"replicas":0,"used_bytes":0,"capacity_bytes":0,"disk_full":false,"version":null,"tls":null,"plaintext_connections":null}"#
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

    #[test]
    fn the_bounds_of_a_namespace_show_its_name() {
        for text in ["a", "default", &"z".repeat(32)] {
            let name: Name = text.parse().unwrap();
            let segment = [name.prefix(), &key::encode(&[1, 2])].concat();
            assert_eq!(plain_bound(name.start(), ""), format!("etcd:{text}"));
            assert_eq!(plain_bound(&segment, ""), format!("etcd:{text}/0102"));
        }
        assert_eq!(plain_bound(&key::encode(b"a longer user key"), ""), "a longer user key");
    }
}
