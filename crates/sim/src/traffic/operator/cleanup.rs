//! Undoes all that the operator has done, and sometimes replaces every node. The cluster must then be like one that
//! never had any of it.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cribwork_client::Dial;
use cribwork_client::feed::CursorOptions;
use cribwork_client::proto::namespaces::{ExportRequest, HoldRequest};
use cribwork_placement::StoreState;
use cribwork_proto::etcd::etcdserverpb::kv_client::KvClient;
use cribwork_proto::etcd::etcdserverpb::{CompactionRequest, PutRequest};
use cribwork_server::health::Verdict;
use cribwork_types::namespace::Name;
use cribwork_types::{RangeId, StoreId};
use tokio::time::sleep;
use tonic::transport::Endpoint;

use super::commands::remove_decommissioned;
use super::objects::{self, MARK};
use super::review::{REPAIR_MAX, STEP_MAX};
use super::session::Operator;
use super::settings::{DEFAULT, NO_RULE, is_drawn};
use super::site::{Duty, Stage};
use crate::env::network::{SimNetwork, etcd_address};

/// The default replication factor, and so the fewest nodes that must stay.
const NODES_MIN: usize = 3;
/// The chance that all nodes are replaced in turn, percent.
const REPLACED_PERCENT: u64 = 20;
/// The chance that the cluster's cursors reach their limit, percent.
const ABANDONED_CURSORS_PERCENT: u64 = 3;
/// The chance that ranges are left to automatic merges, which take longer, percent.
const AUTOMATIC_MERGES_PERCENT: u64 = 10;
/// Time limit for all residue to go.
const AUDIT_MAX: Duration = Duration::from_secs(240);
/// How long a namespace takes to purge compacted revisions that nothing holds.
const PURGE_TIME: Duration = Duration::from_secs(3);

/// The settings that make the cluster clean up soon.
const EAGER: [(&str, &str); 3] =
    [("repair_after", "5s"), ("merge_after", "1s"), ("gc_life_time", "2s")];

pub(super) async fn run(operator: &mut Operator) {
    if let Err(error) = undo(operator).await {
        return operator.violation("repair", error.context("the cleanup has failed"));
    }
    match audit(operator).await {
        Ok(()) => operator.count("operator-audits"),
        Err(error) => operator.violation("residue", error),
    }
}

async fn undo(operator: &mut Operator) -> anyhow::Result<()> {
    operator.insist(STEP_MAX, async || reset_settings(operator).await).await?;
    // Each node that does not work is either repaired or decommissioned.
    let failed = operator.shared.site.lock().select(|it| it.duty != Duty::Running || it.is_full);
    let mut leaving = Vec::new();
    for at in failed {
        let machine = &mut operator.shared.site.lock().machines[at];
        if machine.store.is_some() && operator.random.chance(60) {
            leaving.extend(machine.store);
        } else {
            machine.duty = Duty::Running;
            machine.is_full = false;
        }
    }
    decommission(operator, &leaving).await?;
    if operator.random.chance(REPLACED_PERCENT) {
        let old = operator.shared.site.lock().running();
        for store in old {
            decommission(operator, &[store]).await?;
        }
        operator.count("operator-replacements");
    }
    operator.insist(STEP_MAX, async || objects::remove_all(operator).await).await
}

async fn reset_settings(operator: &Operator) -> anyhow::Result<()> {
    for setting in operator.admin().config("", None).await? {
        let eager = EAGER.iter().find(|(key, _)| *key == setting.key);
        if setting.key.starts_with("rule.") {
            operator.set(&setting.key, NO_RULE).await?;
        } else if let Some((key, value)) = eager {
            operator.set(key, value).await?;
        } else if is_drawn(&setting.key) && setting.is_default != Some(true) {
            operator.set(&setting.key, DEFAULT).await?;
        }
    }
    Ok(())
}

/// Decommissions `stores`, and finishes the decommissions that have begun. Returns drained stores to service, and adds
/// nodes until enough stay.
async fn decommission(operator: &mut Operator, stores: &[StoreId]) -> anyhow::Result<()> {
    let done = operator.insist(REPAIR_MAX, async || {
        let admin = operator.admin();
        let mut leaving = stores.to_vec();
        for node in admin.nodes().await? {
            let is = |state: StoreState| node.state == state.name();
            if is(StoreState::Decommissioning) || is(StoreState::Decommissioned) {
                leaving.push(StoreId(node.store));
            } else if !stores.contains(&StoreId(node.store)) {
                // A node that has just started may know only the addresses of those that leave.
                ensure!(!is(StoreState::Down), "store {} is down", node.store);
                admin.drain(StoreId(node.store), true).await?;
            }
        }
        add_nodes(operator, &leaving)?;
        let mut unfinished = None;
        for store in leaving {
            let progress = admin.decommission(store).await?;
            unfinished = unfinished.or((!progress.done).then_some(progress.text));
        }
        unfinished.map_or(Ok(()), |text| bail!(text))
    });
    done.await?;
    let mut remover = operator.fork();
    operator.insist(STEP_MAX, async || remove_decommissioned(&mut remover).await).await
}

/// Fails until [`NODES_MIN`] nodes have joined that are not `leaving`.
fn add_nodes(operator: &Operator, leaving: &[StoreId]) -> anyhow::Result<()> {
    let mut site = operator.shared.site.lock();
    let staying = site.select(|it| it.store.is_none_or(|store| !leaving.contains(&store)));
    for _ in staying.len()..NODES_MIN {
        site.add_machine().context("no machine is left")?;
    }
    ensure!(site.select(|it| it.store.is_none()).is_empty(), "a new node has not joined");
    Ok(())
}

async fn audit(operator: &mut Operator) -> anyhow::Result<()> {
    if operator.random.chance(ABANDONED_CURSORS_PERCENT) {
        check_room_for_cursors(operator).await?;
    }
    let was_full = operator.shared.site.lock().machines.iter().any(|machine| machine.is_full);
    if was_full {
        operator.insist(STEP_MAX, async || check_hold(operator).await).await?;
    }
    let merges = !operator.random.chance(AUTOMATIC_MERGES_PERCENT);
    operator.shared.site.lock().stage = Stage::Audit;
    let clean = operator.insist(AUDIT_MAX, async || {
        if merges {
            merge_all(operator).await?;
        }
        let residue = operator.shared.site.lock().residue.clone().context("no audit has run")?;
        ensure!(residue.is_empty(), "{}", residue.join("; "));
        let health = operator.health().await;
        ensure!(health.verdict == Verdict::Healthy, "{:?}", health.problems);
        let mut texts = health.warnings.into_iter().map(|it| it.message).chain(health.notes);
        texts.find(|text| text.contains(MARK)).map_or(Ok(()), |text| bail!("health says: {text}"))
    });
    clean.await
}

/// Asks for every merge. The cluster refuses those of busy ranges, and those that it never makes.
async fn merge_all(operator: &Operator) -> anyhow::Result<()> {
    let admin = operator.admin();
    for range in admin.ranges().await? {
        admin.merge(RangeId(range.id), None).await.ok();
    }
    Ok(())
}

/// Checks that expired cursors make room for a new one.
async fn check_room_for_cursors(operator: &Operator) -> anyhow::Result<()> {
    let client = operator.insist(STEP_MAX, async || operator.connect().await).await?;
    operator.insist(REPAIR_MAX, async || objects::abandon_cursors(&client).await).await?;
    let open = async || Ok(client.open_cursor(MARK, CursorOptions::default()).await?);
    operator.insist(STEP_MAX, open).await.context("expired cursors make no room")?;
    operator.count("operator-cursor-limits");
    operator.insist(REPAIR_MAX, async || objects::remove_cursors(&client).await).await
}

/// Checks that the default namespace keeps a held revision. It drops its holds while any store is short of space.
async fn check_hold(operator: &Operator) -> anyhow::Result<()> {
    let host = *operator.hosts().first().context("no node runs")?;
    let endpoint = Endpoint::from_shared(format!("http://{}", etcd_address(host)))?;
    let mut kv = KvClient::new(SimNetwork::default().dial(endpoint).await?);
    let mut put = async || {
        let request = PutRequest { key: "key".into(), value: "value".into(), ..Default::default() };
        let header = kv.put(request).await?.into_inner().header;
        anyhow::Ok(header.context("a response has no header")?.revision)
    };
    let namespaces = operator.connect().await?.namespaces();
    let namespace = Name::DEFAULT.to_owned();
    let revision = put().await?;
    let ttl_ms = STEP_MAX.as_millis() as u64;
    let hold = HoldRequest { namespace: namespace.clone(), name: "audit".into(), revision, ttl_ms };
    namespaces.hold(hold).await?;
    put().await?;
    let newest = put().await?;
    kv.compact(CompactionRequest { revision: newest, physical: false }).await?;
    sleep(PURGE_TIME).await;
    let export = namespaces.export(ExportRequest { namespace, revision, ..Default::default() });
    export.await.context("a held revision is gone, although no store is full")?;
    operator.count("operator-holds");
    Ok(())
}
