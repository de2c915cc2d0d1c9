//! `config` and `users`.

use cribwork_proto::cribwork::admin;
use cribwork_proto::cribwork::monitor::NodeSetting;
use serde::Deserialize;
use serde_json::{Value, json};

use super::answer::{Answer, Extended, Meta, OLD_BUILD};
use crate::api::sources::Cluster;
use crate::extract::Query;
use crate::shapes::{Id, RightRow, RoleRow, Setting, UserRow, auth_name};
use crate::viewer::Viewer;

/// The node refuses to change these for the console, whose own access depends on them.
const READ_ONLY: [&str; 2] = ["tls", "auth"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConfigQuery {
    store: Option<Id>,
}

pub(super) fn rows(settings: Vec<admin::Setting>) -> Vec<Extended<Setting>> {
    let row = |it: admin::Setting| {
        let more = json!({ "editable": !READ_ONLY.contains(&it.key.as_str()) });
        Extended { shared: Setting::from(it), more }
    };
    settings.into_iter().map(row).collect()
}

pub(crate) async fn config(cluster: Cluster, Query(query): Query<ConfigQuery>) -> Answer {
    let target = match query.store {
        Some(Id(store)) => cluster.target(store)?,
        None => cluster.own(),
    };
    let (settings, report) = (cluster.settings(), cluster.report(&target));
    let (settings, report) = (settings.await, report.await);
    let mut meta = Meta::new(&cluster);
    let row = |it: &NodeSetting| json!({ "key": it.key, "value": it.value });
    let mut of_node = Vec::new();
    match meta.of_node(&target, &report) {
        Some(Ok(report)) if report.version.is_empty() => {
            meta.add_missing(&target, OLD_BUILD.to_owned(), true)
        }
        Some(Ok(report)) => of_node = report.settings.iter().map(row).collect(),
        Some(Err(why)) => meta.add_missing(&target, why.to_string(), false),
        None => {}
    }
    let settings = meta.of_placement(&settings).map(|it| rows(it.settings.clone()));
    meta.with(json!({
        "settings": settings.unwrap_or_default(),
        "store": Id(target.store),
        "node_settings": of_node,
    }))
}

/// Lists this node's copy of the policy, so it needs no quorum.
pub(crate) async fn users(cluster: Cluster, viewer: Viewer) -> Answer {
    let policy = viewer.node().policy();
    let users: Vec<_> = policy.users.into_iter().map(UserRow::from).collect();
    let roles: Value = policy.roles.into_iter().map(RoleRow::from).map(role).collect();
    let auth = auth_name(viewer.node().auth_mode());
    Meta::new(&cluster).with(json!({ "auth": auth, "users": users, "roles": roles }))
}

fn role(it: RoleRow) -> Value {
    let right =
        |shared: RightRow| Extended { more: json!({ "description": shared.description }), shared };
    let rights: Vec<_> = it.rights.into_iter().map(right).collect();
    json!({ "name": it.name, "rights": rights })
}
