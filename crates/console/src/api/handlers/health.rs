//! `status` and `nodes`, from the same survey and health check as the commands of these names.

use std::collections::BTreeMap;

use cribwork_proto::cribwork::admin::NodeInfo;
use cribwork_proto::cribwork::inspect::SummaryResponse;
use cribwork_proto::cribwork::monitor::{Link, NodeReport};
use cribwork_server::health::{Contact, NoAnswer, Survey, judge};
use serde_json::{Value, json};

use super::answer::{Answer, Extended, Meta, is_old_build};
use crate::api::sources::{Cluster, Reading};
use crate::shapes::{Encryption, Id, Node, ProblemRow, Status};

/// Uses only current readings: an earlier one would make a dead node look healthy.
async fn survey(cluster: &Cluster, meta: &mut Meta) -> Survey {
    let placement = cluster.placement();
    let reports = cluster.each(cluster.targets(), Cluster::report).await;
    let placement = placement.await.only_current();
    let (own, mut contacts) = (cluster.own().store, Vec::new());
    for (target, reading) in reports {
        let answer = meta.of_node(&target, &reading.only_current()).cloned();
        let answer = answer.unwrap_or(Err(NoAnswer::TimedOut));
        if let Err(why) = &answer {
            meta.add_missing(&target, why.to_string(), false);
        }
        contacts.push(Contact {
            address: target.address,
            is_endpoint: target.store == own,
            answer,
        });
    }
    // The first contact decides which cluster is meant.
    contacts.sort_by_key(|contact| !contact.is_endpoint);
    Survey { contacts, placement: meta.of_placement(&placement).cloned() }
}

pub(crate) async fn status(cluster: Cluster) -> Answer {
    let mut meta = Meta::new(&cluster);
    let survey = survey(&cluster, &mut meta).await;
    let health = judge(&survey);
    let problems: Vec<ProblemRow<'_, Id>> = health.problems.iter().map(Into::into).collect();
    let warnings: Vec<ProblemRow<'_, Id>> = health.warnings.iter().map(Into::into).collect();
    let more = json!({
        "store": Id::nonzero(cluster.own().store),
        "verdict": health.verdict.name(),
        "summary": health.summary,
        "problems": problems,
        "warnings": warnings,
        "notes": health.notes,
    });
    meta.with(Extended { shared: Status::<Id>::new(&survey), more })
}

pub(crate) async fn nodes(cluster: Cluster) -> Answer {
    let mut meta = Meta::new(&cluster);
    let pending = cluster.each(cluster.targets(), Cluster::summary);
    let survey = survey(&cluster, &mut meta).await;
    let mut summaries = BTreeMap::new();
    for (target, reading) in pending.await {
        let reading = reading.only_current();
        meta.of_node(&target, &reading);
        summaries.insert(target.store, reading);
    }
    let row = |node: NodeInfo| node_row(summaries.get(&node.store), node, &survey);
    let nodes: Vec<_> = survey.nodes().into_iter().map(row).collect();
    meta.with(json!({ "nodes": nodes }))
}

fn node_row(
    reading: Option<&Reading<SummaryResponse>>,
    node: NodeInfo,
    survey: &Survey,
) -> Extended<Node<Id>> {
    let (report, summary) = (survey.report(node.store), reading.and_then(Reading::current));
    let figures = summary.into_iter().flat_map(|it| &it.figures);
    let figures: BTreeMap<_, _> = figures.map(|it| (&it.name, it.value)).collect();
    let leader = survey.placement.as_ref().map(|view| view.status.placement_leader);
    let more = json!({
        "old_build": reading.and_then(|it| it.error.as_ref()).is_some_and(is_old_build),
        "placement_leader": leader == Some(node.store),
        "not_ready": report.map(|it| &it.not_ready).filter(|why| !why.is_empty()),
        "sync_ms": report.and_then(|it| it.sync_ms),
        "uptime_ms": summary.map(|it| it.uptime_ms),
        "certificate_expires_ms": summary.and_then(|it| it.certificate_expires_ms),
        "connections": summary.map(|it| it.connections),
        "free_bytes": summary.and_then(|it| it.disk_free_bytes),
        "reserve_bytes": summary.and_then(|it| it.disk_reserve_bytes),
        "encryption": Encryption::of(node.store, survey),
        "figures": figures,
        "links": report.map(links).unwrap_or_default(),
    });
    Extended { shared: Node::new(node, survey), more }
}

fn links(report: &NodeReport) -> Vec<Value> {
    let row = |link: &Link| {
        json!({
            "store": Id::nonzero(link.store),
            "round_trip_ms": link.round_trip_us.map(|us| us as f64 / 1e3),
            "via": Id::nonzero(link.via),
            "silent": report.silent_peers.contains(&link.store),
        })
    };
    report.links.iter().map(row).collect()
}
