//! The node's busiest senders, ranges and keys, as a response and as metrics. It reads only what is already in
//! memory, so it is cheap on an overloaded node too.

use std::fmt;
use std::sync::Weak;

use bytes::Bytes;
use cribwork_auth::{ANONYMOUS, Access, AuthMode, Caller, Rights, Space, Tenant};
use cribwork_proto::cribwork::inspect::{BusyRange, HotKey, LoadResponse};
use cribwork_proto::keyspace::Scope;
use cribwork_router::KeyForm;
use cribwork_types::key;
use cribwork_types::keyspace::KeyspaceId;
use cribwork_types::namespace::Name;
use cribwork_types::redact::{self, Shown};
use cribwork_workers::busiest_ranges::{BusiestRange, StoredKey};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use crate::state::{NodeState, RunningStore};

/// The number of senders, and of ranges, that the metrics have.
const EXPORTED_MAX: usize = 10;

/// Hides the keys that `caller` may not read. A node has no `caller`.
pub(crate) fn report(
    node: &NodeState,
    running: &RunningStore,
    caller: Option<&Caller>,
) -> LoadResponse {
    let (tenant, redacts) = (caller.and_then(Caller::tenant), redact::is_enabled());
    let rights = tenant.as_ref().and_then(Tenant::restriction);
    // As on its port, a namespace with its own authentication admits only named users whose rights are enforced.
    let is_cluster_user = node.guard.authorizer.mode() == AuthMode::On
        && caller.is_none_or(|it| it.identity().user != ANONYMOUS);
    let range = |it: BusiestRange| {
        let hot = it.keys.into_iter();
        let keys: Vec<HotKey> = match &it.namespace {
            Some(name) => {
                let hides = redacts || !(is_cluster_user || running.etcd.is_auth_disabled(name));
                hot.filter_map(|((key, _), load)| etcd_key(name, key, load, rights, hides))
                    .collect()
            }
            None => hot.map(|(key, load)| hot_key(key, load, rights, redacts)).collect(),
        };
        BusyRange { range: it.range.get(), load: it.load, keys }
    };
    let senders = node.inspect.senders.lock().busiest.clone();
    LoadResponse {
        store: running.store().get(),
        time_ms: node.runtime.wall_ms(),
        senders,
        ranges: running.heartbeat.busiest_ranges().into_iter().map(range).collect(),
    }
}

fn hot_key((stored, form): StoredKey, load: u64, rights: Option<&Rights>, redacts: bool) -> HotKey {
    let (raw, is_in_keyspace) = (form == KeyForm::Plain, KeyspaceId::of_key(&stored).is_some());
    // The raw keys of a keyspace are stored encoded too.
    let plain = match key::decode(&stored) {
        Ok(plain) if !raw || is_in_keyspace => Bytes::from(plain),
        _ => stored,
    };
    let scope = if is_in_keyspace { Scope::Keyspace } else { Scope::V1 };
    let space = if raw { Space::Raw } else { Space::Txn };
    let may_read = rights.is_none_or(|it| it.in_scope(scope).allows(Access::Read, space, &plain));
    let hash = redact::forced(|| Shown(&plain).to_string());
    let key = if may_read && !redacts { plain } else { Bytes::new() };
    HotKey { key, hash, raw, load }
}

/// Reports `NAMESPACE/KEY`, or `None` for a key of another API. The hash has the same prefix, by which a client knows
/// an etcd key.
fn etcd_key(
    name: &Name,
    qualified: Bytes,
    load: u64,
    rights: Option<&Rights>,
    hides: bool,
) -> Option<HotKey> {
    let plain = qualified.strip_prefix(name.as_str().as_bytes())?.strip_prefix(b"/")?;
    let hash = redact::forced(|| format!("{name}/{}", Shown(plain)));
    let may_read = rights.is_none_or(|it| it.allows(Access::Read, Space::Etcd, &qualified));
    let key = if may_read && !hides { qualified } else { Bytes::new() };
    Some(HotKey { key, hash, raw: false, load })
}

/// Exports the busiest senders and ranges. No label holds a key.
#[derive(Debug)]
pub(crate) struct LoadMetrics(pub(crate) Weak<NodeState>);

impl Collector for LoadMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(node) = self.0.upgrade() else { return Ok(()) };
        let Ok(running) = node.running() else { return Ok(()) };
        let mut gauge = |name: &str, help: &str, label: &str, rows: Vec<(String, u64)>| {
            encode_rates(&mut encoder, name, help, label, rows)
        };
        let senders = node.inspect.senders.lock().busiest_by_host.clone();
        let rows = senders.iter().map(|it| (it.name.clone(), it.requests)).collect();
        gauge("sender_requests", "Requests of the busiest senders", "sender", rows)?;
        let rows = senders.iter().map(|it| (it.name.clone(), it.bytes)).collect();
        gauge("sender_bytes", "Bytes of the busiest senders", "sender", rows)?;
        let rows = senders.iter().map(|it| (it.name.clone(), it.refused)).collect();
        gauge("sender_refusals", "Refused requests of the busiest senders", "sender", rows)?;
        let ranges = running.heartbeat.busiest_ranges();
        let rows = ranges.iter().map(|it| (it.range.get().to_string(), it.load)).collect();
        gauge("range_requests", "Requests of the busiest ranges", "range", rows)?;
        let hottest = |it: &BusiestRange| it.keys.first().map_or(0, |(_, load)| *load);
        let rows = ranges.iter().map(|it| (it.range.get().to_string(), hottest(it))).collect();
        gauge("hot_key_requests", "Requests for the busiest key of those ranges", "range", rows)
    }
}

fn encode_rates(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    label: &str,
    rows: Vec<(String, u64)>,
) -> fmt::Result {
    let name = format!("cribwork_load_{name}_per_second");
    let mut gauge = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
    for (subject, rate) in rows.into_iter().take(EXPORTED_MAX) {
        gauge.encode_family(&[(label, subject.as_str())])?.encode_gauge(&rate)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cribwork_auth::Right;
    use cribwork_proto::cribwork::security::Grant;

    use super::*;

    #[test]
    fn a_key_is_shown_only_to_its_readers_and_without_redaction() {
        let (right, space) = (Right::Read.into(), Space::Txn.into());
        let rights = Rights::of(&[Grant { right, space, start: "a".into(), end: "y".into() }]);
        let txn = |plain: &[u8], rights: Option<&Rights>| {
            hot_key((key::encode(plain).into(), KeyForm::Encoded), 1, rights, false)
        };
        assert_eq!(txn(b"mine", Some(&rights)).key, "mine");
        assert_eq!(txn(b"yours", None).key, "yours");
        for hidden in [
            txn(b"yours", Some(&rights)),
            txn(b"x\0\0\0in a keyspace", Some(&rights)),
            hot_key(("mine".into(), KeyForm::Plain), 1, Some(&rights), false),
            hot_key(("mine".into(), KeyForm::Plain), 1, None, true),
        ] {
            assert!(hidden.key.is_empty() && hidden.hash.starts_with('<'), "{hidden:?}");
        }
    }

    #[test]
    fn an_etcd_key_needs_a_grant_in_its_namespace() {
        let grant = |space: Space| {
            let (right, space) = (Right::Read.into(), space.into());
            Rights::of(&[Grant { right, space, start: "a/m".into(), end: "a/n".into() }])
        };
        let (etcd, raw) = (grant(Space::Etcd), grant(Space::Raw));
        let report = |name: &str, key: &str, rights: Option<&Rights>, hides: bool| {
            let (name, key) = (name.parse::<Name>().unwrap(), format!("{name}/{key}"));
            etcd_key(&name, key.into(), 1, rights, hides).unwrap()
        };
        assert_eq!(report("a", "mine", Some(&etcd), false).key, "a/mine");
        assert_eq!(report("b", "yours", None, false).key, "b/yours");
        for (hidden, prefix) in [
            (report("a", "yours", Some(&etcd), false), "a/<"),
            (report("b", "mine", Some(&etcd), false), "b/<"),
            (report("a", "mine", Some(&raw), false), "a/<"),
            (report("a", "mine", None, true), "a/<"),
        ] {
            assert!(hidden.key.is_empty() && hidden.hash.starts_with(prefix), "{hidden:?}");
        }
    }
}
