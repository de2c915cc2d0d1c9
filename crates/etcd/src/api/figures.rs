//! The figures of a namespace, for the metrics and health checks of its port.

use cribwork_proto::etcd::etcdserverpb::maintenance_server::Maintenance;
use cribwork_proto::etcd::etcdserverpb::{StatusRequest, StatusResponse};
use cribwork_types::{RangeId, RuntimeExt};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tonic::Request;

use super::{CLUSTER_VERSION, EtcdApi, HEALTH_TIMEOUT, VERSION};

impl EtcdApi {
    /// What `etcdctl endpoint status` shows; `None` if neither the leader nor this store can tell.
    #[doc(hidden)]
    pub async fn member_status(&self) -> Option<StatusResponse> {
        let asked = Maintenance::status(self, Request::new(StatusRequest::default()));
        Some(
            self.client
                .parts()
                .runtime
                .timeout(HEALTH_TIMEOUT, asked)
                .await
                .ok()?
                .ok()?
                .into_inner(),
        )
    }

    /// Reads what this store has of the namespace, without another node.
    ///
    /// # Errors
    /// Why the store cannot.
    #[doc(hidden)]
    pub fn check_local_read(&self) -> Result<(), String> {
        self.client.read_local_state().map(drop).map_err(|failure| failure.text())
    }

    /// The namespace's current figures, under etcd's names. One that this node cannot learn is left out.
    #[doc(hidden)]
    pub async fn figures(&self) -> Registry {
        let (client, parts) = (&self.client, self.client.parts());
        let confirmed = parts.runtime.timeout(HEALTH_TIMEOUT, client.member_status());
        let (member, confirmed) = futures::join!(self.member_status(), confirmed);
        let (state, head) = confirmed.ok().and_then(Result::ok).unzip();
        let head = head.filter(|it| it.store != 0);
        // Without a leader, only a replica knows anything.
        let is_known = head.is_some() || client.context().head(&client.name).is_some();
        let is_leader = head.as_ref().is_some_and(|it| it.store == parts.store.get());
        let traffic = &client.hub.traffic;
        let mut gauges: Vec<(&str, &str, i64)> = vec![
            ("server_has_leader", "1 if the namespace's leader answers", head.is_some().into()),
            ("server_is_leader", "1 if this node leads the namespace", is_leader.into()),
            ("server_proposals_pending", "Writes in flight", traffic.proposals_pending.get()),
            ("debugging_mvcc_watcher_total", "Watchers on this node", traffic.watchers.get()),
        ];
        if let Some(it) = member.filter(|_| is_known) {
            // It is 0 until the node has learned the cluster's settings.
            let quota =
                ("server_quota_backend_bytes", "The size at which it is full", it.db_size_quota);
            gauges.extend((it.db_size_quota > 0).then_some(quota));
            gauges.extend([
                ("mvcc_db_total_size_in_bytes", "The namespace's size", it.db_size),
                ("mvcc_db_total_size_in_use_in_bytes", "The part in use", it.db_size_in_use),
                ("server_proposals_committed_total", "The head's Raft index", it.raft_index as i64),
                (
                    "server_proposals_applied_total",
                    "Its applied index",
                    it.raft_applied_index as i64,
                ),
            ]);
        }
        if let Some(it) = state.filter(|_| is_known) {
            gauges.extend([
                ("debugging_mvcc_keys_total", "Keys", it.keys as i64),
                ("debugging_mvcc_current_revision", "The current revision", it.revision),
                ("debugging_mvcc_compact_revision", "The last compaction", it.compacted.max(0)),
            ]);
        }
        let mut registry = Registry::with_prefix("etcd");
        for (name, help, value) in gauges {
            registry.register(name, help, ConstGauge::new(value));
        }
        let current = head.map(|it| (RangeId(it.range), client.hub.term()));
        let leaders = ConstCounter::new(parts.elections.leaders_seen(&client.name, current));
        registry.register("server_leader_changes_seen", "Leaders that this node has seen", leaders);
        let help = "Writes that found no leader, timed out or were cancelled";
        registry.register("server_proposals_failed", help, traffic.proposals_failed.clone());
        for (name, value) in [
            ("server_version", VERSION.to_owned()),
            ("cluster_version", CLUSTER_VERSION.trim_end_matches(".0").to_owned()),
            ("server_id", format!("{:x}", parts.store.get())),
        ] {
            let labelled = registry.sub_registry_with_label((name.into(), value.into()));
            labelled.register(name, "Always 1; see the label", ConstGauge::new(1_i64));
        }
        registry
    }
}
