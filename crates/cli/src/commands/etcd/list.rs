//! `etcd list`. Scripts rely on the JSON: fields may be added, but never renamed or removed.

use comfy_table::Table;
use cribwork_backup::{is_being_deleted, is_deleted};
use cribwork_client::proto::namespaces::Summary;
use serde::Serialize;

use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::shapes::size;
use crate::output::{print, table};

#[derive(Serialize)]
struct Namespace {
    name: String,
    state: &'static str,
    revision: i64,
    /// Null before the first compaction.
    compacted: Option<i64>,
    keys: u64,
    leases: u64,
    index_bytes: u64,
    /// The part of the index that the quota counts, the quota, and the part that only backups' holds keep. All are null
    /// if the node does not tell them.
    counted_bytes: Option<u64>,
    quota_bytes: Option<u64>,
    held_bytes: Option<u64>,
    /// Puts are refused for the quota.
    full: bool,
    data_bytes: u64,
    /// Clients must log in as one of the namespace's own users.
    auth_enabled: bool,
    /// The range that orders the writes, and the store that leads it.
    head: u64,
    leader: u64,
    /// The ids of the import in progress, and of the one that has filled the namespace.
    importing: Option<String>,
    imported: Option<String>,
}

impl From<Summary> for Namespace {
    fn from(it: Summary) -> Self {
        let given = |id: String| Some(id).filter(|id| !id.is_empty());
        let known = |bytes| (it.quota_bytes > 0).then_some(bytes);
        let state = match it.importing.is_empty() {
            true => "open",
            false if is_being_deleted(&it) => "deleting",
            false => "importing",
        };
        Self {
            name: it.name,
            state,
            revision: it.revision,
            compacted: Some(it.compacted).filter(|revision| *revision >= 0),
            keys: it.keys,
            leases: it.leases,
            index_bytes: it.index_bytes,
            counted_bytes: known(it.counted_bytes),
            quota_bytes: known(it.quota_bytes),
            held_bytes: known(it.held_bytes),
            full: it.full,
            auth_enabled: it.auth_enabled,
            data_bytes: it.data_bytes,
            head: it.head,
            leader: it.leader,
            importing: given(it.importing),
            imported: given(it.imported),
        }
    }
}

pub(super) async fn list(context: &Context) -> Result<(), Failure> {
    let listed = context.connect().await?.namespaces().list().await?;
    let namespaces: Vec<Namespace> =
        listed.into_iter().filter(|it| !is_deleted(it)).map(Namespace::from).collect();
    print(context.global.output, &namespaces, |it| namespaces_table(it))
}

fn namespaces_table(namespaces: &[Namespace]) -> Table {
    let mut rows = table([
        "NAMESPACE",
        "STATE",
        "REVISION",
        "COMPACTED",
        "KEYS",
        "LEASES",
        "INDEX",
        "DATA",
        "HEAD",
        "LEADER",
        "QUOTA USED",
    ]);
    for it in namespaces {
        rows.add_row(vec![
            it.name.clone(),
            it.state.to_owned(),
            it.revision.to_string(),
            it.compacted.map_or("-".to_owned(), |revision| revision.to_string()),
            it.keys.to_string(),
            it.leases.to_string(),
            size(it.index_bytes),
            size(it.data_bytes),
            it.head.to_string(),
            it.leader.to_string(),
            match it.counted_bytes.zip(it.quota_bytes) {
                Some((counted, quota)) => format!("{}%", counted.saturating_mul(100) / quota),
                None => "-".to_owned(),
            },
        ]);
    }
    rows
}
