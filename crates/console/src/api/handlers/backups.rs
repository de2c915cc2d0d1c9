//! `backups`: the last result of each chain, and the times that it can restore, as backup commands have reported them.

use std::cmp::Reverse;

use cribwork_proto::cribwork::backups::{Backup, Chain, Failure, Window};
use cribwork_rpc::feed_error::may_see_backup;
use cribwork_types::{KeyRange, Timestamp};
use serde_json::{Value, json};

use super::answer::{Answer, Meta, shown};
use super::feeds::span;
use crate::api::sources::Cluster;
use crate::shapes::Id;
use crate::viewer::Viewer;

pub(crate) async fn list(cluster: Cluster, viewer: Viewer) -> Answer {
    let (mut meta, reading) = (Meta::new(&cluster), cluster.backups().await);
    let listed = meta.of_placement(&reading);
    let mut chains: Vec<&Chain> = listed.into_iter().flatten().flatten().collect();
    chains.retain(|it| viewer.allows(|rights| may_see_backup(rights, &it.spans).is_ok()));
    chains.sort_by_key(|it| (it.failure.is_none(), Reverse(it.updated_ms)));
    let chains: Value = chains.into_iter().map(row).collect();
    meta.with(json!({ "chains": chains, "supported": listed.map(Option::is_some) }))
}

fn spans(chain: &Chain) -> Vec<KeyRange> {
    chain.spans.iter().cloned().map(Into::into).collect()
}

fn row(it: &Chain) -> Value {
    let coverage = it.coverage.as_ref();
    json!({
        "location": shown(it.location.as_bytes()),
        "spans": spans(it).iter().map(span).collect::<Value>(),
        "updated_ms": it.updated_ms,
        "newest": it.newest.as_ref().map(backup),
        "failure": it.failure.as_ref().map(failure),
        "windows": coverage.map(|it| it.windows.iter().map(window).collect::<Value>()),
        "unusable": coverage.map_or(0, |it| it.unusable),
    })
}

fn backup(it: &Backup) -> Value {
    json!({
        "number": Id(it.number),
        "ts": Id(it.ts),
        "time_ms": Timestamp(it.ts).physical_ms(),
        "full": it.full,
        "encrypted": it.encrypted,
        "stored_bytes": it.stored_bytes,
        "omissions": it.omissions,
    })
}

fn failure(it: &Failure) -> Value {
    let [code, message, hint] = [&it.code, &it.message, &it.hint].map(|it| shown(it.as_bytes()));
    json!({ "time_ms": it.time_ms, "code": code, "message": message, "hint": hint })
}

fn window(it: &Window) -> Value {
    json!({
        "first_ts": Id(it.first_ts),
        "last_ts": Id(it.last_ts),
        "first_ms": Timestamp(it.first_ts).physical_ms(),
        "last_ms": Timestamp(it.last_ts).physical_ms(),
    })
}
