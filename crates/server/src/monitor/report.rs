//! A node's report about itself, for health checks and metrics.

mod stop_check;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cribwork_config::NodeSettings;
use cribwork_placement::StoreState;
use cribwork_proto::cribwork::admin::NodeInfo;
use cribwork_proto::cribwork::monitor::{
    LaggingReplica, Link, NamespaceUsage, NodeReport, NodeSetting, PortAccess, Stall,
    StoreEncryption,
};
use cribwork_proto::cribwork::namespaces::Summary;
use cribwork_proto::cribwork::security::{AuthMode, TlsLevel};
use cribwork_security::policy::level_name;
use cribwork_types::{FeatureLevel, RangeId, StoreId};
use cribwork_workers::scan;

use super::expected_peers;
use crate::process_log;
use crate::state::{NodeState, RunningStore, is_leaderless};
pub(crate) use stop_check::stop_check;

/// Maximum number of lagging replicas in one report.
const LAGGING_MAX: usize = 16 * 1024;

/// The configuration, with the address that `advertise` defaults to.
pub(crate) fn settings(node: &NodeState) -> Vec<NodeSetting> {
    let config = NodeSettings { advertise: Some(node.address.clone()), ..node.config.clone() };
    let setting = |(key, value): (&str, String)| NodeSetting { key: key.to_owned(), value };
    let site = node.monitor.site_settings.lock().clone();
    config.list().into_iter().chain(site).map(setting).collect()
}

/// As [`report`], without holding up a worker of a node with many replicas.
pub(crate) async fn scanned_report(node: &Arc<NodeState>) -> NodeReport {
    let replicas = node.running().map_or(0, |running| running.multi.replicas().len());
    let reporter = node.clone();
    scan(&*node.runtime, replicas, move || report(&reporter)).await
}

/// The node's current report about itself.
pub(crate) fn report(node: &NodeState) -> NodeReport {
    let row = NodeInfo {
        address: node.address.clone(),
        http: node.http.clone(),
        zone: node.config.zone.clone(),
        ..NodeInfo::default()
    };
    let mut report = NodeReport {
        instance: node.instance,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: node.config.commit.to_owned(),
        feature_level: FeatureLevel::OWN.0,
        not_ready: node.readiness().err().unwrap_or_default(),
        stopping: node.stopping.load(Ordering::Acquire),
        ports: ports(node),
        encryption: encryption(node),
        plaintext_connections: node.guard.plaintext_clients(),
        ..NodeReport::default()
    };
    if node.guard.has_certificates() {
        level_name(node.guard.level()).clone_into(&mut report.tls);
    }
    node.guard.report_certificates(&mut report);
    match node.running() {
        Ok(running) => {
            add_cluster(&mut report, node, running);
            add_store(&mut report, row, node, running);
        }
        Err(_) => {
            report.join_refusal.clone_from(&node.monitor.join_refusal.lock());
            report.node = Some(row);
        }
    }
    report
}

/// `None` if the store is plain.
pub(crate) fn encryption(node: &NodeState) -> Option<StoreEncryption> {
    let status = node.engine.encryption()?.status()?;
    let age_ms = |(_, created_ms)| node.runtime.wall_ms().saturating_sub(created_ms);
    Some(StoreEncryption {
        master_key: status.master_key.to_string(),
        data_key: status.data_key.map(|(id, _)| id.to_string()).unwrap_or_default(),
        data_key_age_ms: status.data_key.map_or(0, age_ms),
        data_keys: status.data_keys as u64,
        plain_bytes: status.plain_bytes,
        retired_bytes: status.retired_bytes,
        rewriting: status.is_rewriting,
    })
}

/// Adds this node's view of the other stores and of the placement group.
fn add_cluster(report: &mut NodeReport, node: &NodeState, running: &RunningStore) {
    let (pd, monitor) = (&running.pd, &node.monitor);
    report.cluster_id = running.cluster().get();
    report.stores = node.addresses.all().iter().map(Into::into).collect();
    report.placement_stores = pd.members().into_iter().map(StoreId::get).collect();
    let silent = expected_peers(node, running).into_iter().filter(|(_, process)| process.is_none());
    report.silent_peers = silent.map(|(store, _)| store.get()).collect();
    report.links = links(node, running);
    report.stalls = stalls(running);
    report.resigned_for_ms = running.multi.resigned_for().as_millis() as u64;
    let leader = pd.leader_store().map(StoreId::get);
    report.placement_leader = leader.filter(|it| !report.silent_peers.contains(it)).unwrap_or(0);
    let now = node.runtime.now();
    report.unstable_peers = monitor.peers.lock().unstable(now).map(StoreId::get).collect();
    let replica = |(range, store): &(RangeId, StoreId)| LaggingReplica {
        range: range.get(),
        store: store.get(),
    };
    report.lagging = monitor.lag.lock().lagging().iter().take(LAGGING_MAX).map(replica).collect();
    report.placement = pd.figures().ok();
    pd.report_risks(report);
}

/// The stalls of this store and of its peers.
fn stalls(running: &RunningStore) -> Vec<Stall> {
    let multi = &running.multi;
    let peers = multi.peers().into_iter().map(|(store, _)| (store, multi.stall_of(store)));
    let stalls = peers.chain([(running.store(), multi.stall())]).filter_map(|(store, stall)| {
        let stall = stall?;
        Some(Stall {
            store: store.get(),
            stage: stall.stage.name().to_owned(),
            stuck: stall.is_stuck,
            delay_ms: stall.delay.as_millis() as u64,
            description: stall.to_string(),
        })
    });
    // The node serves on and keeps its leaderships, so this is no stage of the store, and it is never stuck.
    let stderr = process_log::stalled_for().map(|time| Stall {
        store: running.store().get(),
        stage: "stderr".to_owned(),
        stuck: false,
        delay_ms: time.as_millis() as u64,
        description: format!("unable to log: its stderr has been blocked for {} s", time.as_secs()),
    });
    stalls.chain(stderr).collect()
}

/// The links to the peers, and to any other store that this node reaches through a tunnel.
fn links(node: &NodeState, running: &RunningStore) -> Vec<Link> {
    let direct = expected_peers(node, running).into_iter().map(|(store, _)| (store, 0));
    let mut routes: BTreeMap<StoreId, u64> = direct.collect();
    routes.extend(node.tunnels.routes().into_iter().map(|(store, via)| (store, via.get())));
    let link = |(store, via): (StoreId, u64)| {
        let round_trip_us = running.multi.round_trip_to(store).map(|it| it.as_micros() as u64);
        Link { store: store.get(), round_trip_us, via }
    };
    routes.into_iter().map(link).collect()
}

/// Adds the state of this store's replicas, disk and clock.
fn add_store(report: &mut NodeReport, mut row: NodeInfo, node: &NodeState, running: &RunningStore) {
    row.store = running.store().get();
    running.heartbeat.state().unwrap_or(StoreState::Up).name().clone_into(&mut row.state);
    running.heartbeat.describe_disk(&mut row);
    let replicas = running.multi.replicas();
    let ranges = replicas.iter().filter(|it| it.range_id() != RangeId::PLACEMENT);
    for replica in ranges.filter(|replica| replica.is_initialised()) {
        row.replicas += 1;
        row.leaders += u64::from(replica.leads());
        report.leaderless += u64::from(is_leaderless(replica));
        report.differing += u64::from(replica.is_inconsistent());
    }
    report.node = Some(row);
    report.sync_ms =
        running.writer.recent_sync_time(node.runtime.now()).map(|it| it.as_millis() as u64);
    report.wrong_clock = running.pd.has_wrong_clock();
    report.blocking_transaction = running.heartbeat.blocking_transaction();
    let usage = |Summary { name, counted_bytes, quota_bytes, full, .. }| NamespaceUsage {
        name,
        counted_bytes,
        quota_bytes,
        full,
    };
    let led = running.etcd.led_namespaces();
    let authenticating = led.iter().filter(|it| it.auth_enabled);
    report.authenticating_namespaces = authenticating.map(|it| it.name.clone()).collect();
    report.namespaces = led.into_iter().map(usage).collect();
}

/// Whom the gRPC port and each etcd port admit.
fn ports(node: &NodeState) -> Vec<PortAccess> {
    let takes_plaintext = node.guard.level() < TlsLevel::Required;
    let open = takes_plaintext && node.guard.authorizer.mode() != AuthMode::On;
    let etcd = node.etcd_ports.keys().map(|name| {
        let port = node.config.etcd.port_of(name);
        PortAccess {
            namespace: name.to_string(),
            takes_plaintext: takes_plaintext && port.cert_file.is_none(),
            open: open && port.trusted_ca_file.is_none(),
        }
    });
    etcd.chain([PortAccess { namespace: String::new(), takes_plaintext, open }]).collect()
}
