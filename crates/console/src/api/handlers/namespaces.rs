//! `namespaces`: the state of each etcd namespace from the leader of its head, and the traffic on its ports.

use std::collections::BTreeMap;

use cribwork_proto::cribwork::inspect::NamespacePort;
use cribwork_proto::cribwork::namespaces::Summary;
use serde_json::{Value, json};

use super::answer::{Answer, Meta, OLD_BUILD};
use crate::api::sources::Cluster;
use crate::shapes::Id;

#[derive(Default)]
struct Namespace<'n> {
    /// A deposed leader may still report, but not a later revision.
    heads: Vec<&'n Summary>,
    ports: Vec<Value>,
}

pub(crate) async fn list(cluster: Cluster) -> Answer {
    let readings = cluster.each(cluster.targets(), Cluster::summary).await;
    let readings: Vec<_> = readings.into_iter().map(|(at, it)| (at, it.only_current())).collect();
    let (mut meta, mut all) = (Meta::new(&cluster), BTreeMap::<&str, Namespace<'_>>::new());
    for (target, reading) in &readings {
        let Some(node) = meta.of_node(target, reading) else { continue };
        // Every member that lists its namespaces also has a reserve.
        if node.store != 0 && node.disk_reserve_bytes.is_none() {
            meta.add_missing(target, OLD_BUILD.to_owned(), true);
        }
        for it in &node.namespace_ports {
            all.entry(&it.namespace).or_default().ports.push(port(node.store, it));
        }
        for it in &node.led_namespaces {
            all.entry(&it.name).or_default().heads.push(it);
        }
    }
    let row = |(name, it): (&str, Namespace<'_>)| {
        let state = it.heads.into_iter().max_by_key(|it| it.revision).map(state);
        json!({ "name": name, "state": state, "ports": it.ports })
    };
    meta.with(json!({ "namespaces": all.into_iter().map(row).collect::<Value>() }))
}

fn port(store: u64, it: &NamespacePort) -> Value {
    let figures: BTreeMap<_, _> = it.figures.iter().map(|it| (&it.name, it.value)).collect();
    json!({ "store": Id(store), "address": it.address, "figures": figures })
}

fn state(it: &Summary) -> Value {
    json!({
        "revision": it.revision.to_string(),
        "compacted": (it.compacted > 0).then(|| it.compacted.to_string()),
        "keys": it.keys,
        "leases": it.leases,
        "data_bytes": it.data_bytes,
        "quota_used_bytes": it.counted_bytes,
        "quota_bytes": it.quota_bytes,
        "used_bytes": it.used_bytes,
        "alarms": it.alarms,
        "own_auth": it.auth_enabled,
        "full": it.full,
        "importing": !it.importing.is_empty(),
        "head": Id(it.head),
        "leader_store": Id(it.leader),
    })
}
