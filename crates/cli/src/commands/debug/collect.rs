//! Asks the placement driver and the nodes for the contents of a bundle. A request that fails is listed, and does not
//! fail the bundle.

use std::collections::BTreeSet;

use cribwork_proto::addressee::{Addressed, Addressee};
use cribwork_proto::cribwork::admin::explain_request::Subject;
use cribwork_proto::cribwork::admin::{NodeInfo, RangeInfo};
use cribwork_proto::cribwork::inspect::inspect_client::InspectClient;
use cribwork_proto::cribwork::inspect::{
    DiagnosticsRequest, EventsRequest, HeatMapRequest, LocalReplica, ReplicaRequest,
    ReplicasRequest, SeriesRequest, SummaryRequest, TransactionsRequest,
};
use cribwork_server::ServerError;
use cribwork_server::health::{Prober, Survey};
use cribwork_types::{ClusterId, RangeId, RuntimeExt};
use prost_reflect::prost::Name;
use serde::Serialize;
use serde_json::Value;
use tonic::{Code, Response, Status};

use super::redact::Redactor;
use crate::context::Context;
use crate::context::nodes::inspect;
use crate::output::json_file;

/// Problem ranges that are explained, and whose Raft state each node is asked for.
const PROBLEM_RANGES_MAX: usize = 64;

/// A part that the bundle lacks.
#[derive(Serialize)]
pub(super) struct Missing {
    /// The file or directory.
    pub(super) part: String,
    /// Null for a part of the placement driver.
    store: Option<u64>,
    pub(super) reason: String,
}

/// The files of one node, or of the placement driver.
#[derive(Default)]
pub(super) struct Section {
    store: Option<u64>,
    /// Paths and contents.
    pub(super) files: Vec<(String, String)>,
    pub(super) missing: Vec<Missing>,
}

impl Section {
    /// Adds a file, or the reason for its absence. An empty `name` stands for the whole section.
    fn add_text(&mut self, name: &str, text: Result<String, String>) {
        let part = match self.store {
            Some(store) => format!("nodes/{store}/{name}"),
            None => format!("cluster/{name}"),
        };
        match text {
            Ok(text) => self.files.push((part, text)),
            Err(reason) => self.missing.push(Missing { part, store: self.store, reason }),
        }
    }

    fn add(&mut self, name: &str, json: Result<Value, String>) {
        self.add_text(name, json.map(|json| json_file(&json)));
    }
}

pub(super) struct Collector<'c> {
    context: &'c Context,
    survey: &'c Survey,
    prober: Prober,
    redactor: Redactor,
}

impl<'c> Collector<'c> {
    pub(super) fn new(context: &'c Context, survey: &'c Survey) -> Self {
        Self { context, survey, prober: context.prober(), redactor: Redactor::new() }
    }

    /// The nodes that have not left the cluster.
    pub(super) fn nodes(&self) -> Vec<NodeInfo> {
        self.survey.nodes().into_iter().filter(|node| node.state != "decommissioned").collect()
    }

    /// The placement driver's files, and the ranges that have a problem.
    pub(super) async fn cluster(&self) -> (Section, BTreeSet<u64>) {
        let (mut section, admin) = (Section::default(), self.context.admin());
        section.add("nodes.json", Ok(self.redactor.list(&self.survey.nodes())));
        let lagging = self.survey.members().flat_map(|(_, report)| &report.lagging);
        let mut problems: BTreeSet<u64> = lagging.map(|replica| replica.range).collect();
        let ranges = match self.survey.placement {
            Some(_) => admin.ranges().await.map_err(|error| self.reason(&error)),
            None => Err("no placement leader responded".to_owned()),
        };
        let ranges = match ranges {
            Ok(ranges) => ranges,
            Err(reason) => {
                section.add("", Err(reason));
                return (section, problems);
            }
        };
        problems.extend(ranges.iter().filter_map(problem_id));
        section.add("ranges.json", Ok(self.redactor.list(&ranges)));
        let settings = admin.config("", None).await.map_err(|error| self.reason(&error));
        section.add("settings.json", settings.map(|it| self.redactor.list(&it)));

        let stores = self
            .nodes()
            .into_iter()
            .map(|it| (format!("store-{}", it.store), Subject::Store(it.store)));
        let listed = ranges.iter().filter(|it| problems.contains(&it.id)).take(PROBLEM_RANGES_MAX);
        let subjects =
            stores.chain(listed.map(|it| (format!("range-{}", it.id), Subject::Range(it.id))));
        for (name, subject) in subjects {
            match admin.explain(subject).await {
                Ok(it) => section.add(&format!("explain/{name}.json"), Ok(self.redactor.json(&it))),
                // Each of the remaining requests could take the whole timeout too.
                Err(error) => {
                    section.add("explain/", Err(self.reason(&error)));
                    break;
                }
            }
        }
        (section, problems)
    }

    /// The files of one node.
    pub(super) async fn node(&self, node: NodeInfo, problems: &BTreeSet<u64>) -> Section {
        let mut section = Section { store: Some(node.store), ..Section::default() };
        let report = self.survey.report(node.store);
        if let Some(report) = report {
            section.add("report.json", Ok(self.redactor.json(report)));
        }
        // An endpoint may reach a node whose advertised address does not.
        let reached = self.survey.members().find(|(_, it)| Some(*it) == report);
        let address = reached.map_or(node.address.as_str(), |(address, _)| address);
        if let Err(reason) = self.ask_node(address, problems.clone(), &mut section).await {
            section.add("", Err(reason));
        }
        section
    }

    /// Gives up at the first failure, so that a node that hangs costs few timeouts.
    async fn ask_node(
        &self,
        address: &str,
        mut problems: BTreeSet<u64>,
        section: &mut Section,
    ) -> Result<(), String> {
        let addressee = Addressee::cluster(ClusterId(self.survey.cluster().unwrap_or_default()));
        let client = inspect(&self.prober, address, addressee).await;
        let mut client = client.map_err(|error| self.reason(&error))?;
        let summary = self.call(client.summary(SummaryRequest::default())).await?;
        if Some(summary.store) != section.store {
            return Err(format!("another node responds at {address}"));
        }
        section.add("summary.json", Ok(self.redactor.json(&summary)));
        self.add_diagnostics(&mut client, section).await;
        self.add(section, "events.json", client.events(EventsRequest::default())).await?;
        for (name, day) in [("history-hour.json", false), ("history-day.json", true)] {
            self.add(section, name, client.series(SeriesRequest { day, ..Default::default() }))
                .await?;
        }
        self.add(
            section,
            "transactions.json",
            client.transactions(TransactionsRequest { with_open: true }),
        )
        .await?;
        self.add(section, "heat-map.json", client.heat_map(HeatMapRequest::default())).await?;
        let replicas = self.replicas(&mut client).await?;
        section.add("replicas.json", Ok(self.redactor.list(&replicas)));
        problems.extend(replicas.iter().filter_map(|it| problem_id(it.range.as_ref()?)));
        problems.insert(RangeId::PLACEMENT.get());
        for range in problems.into_iter().take(PROBLEM_RANGES_MAX) {
            let name = format!("raft/range-{range}.json");
            self.add(section, &name, client.replica(ReplicaRequest { range })).await?;
        }
        Ok(())
    }

    /// These files need the right `admin`. A user without it still gets the others.
    async fn add_diagnostics(&self, client: &mut InspectClient<Addressed>, section: &mut Section) {
        let response = self.call(client.diagnostics(DiagnosticsRequest::default())).await;
        let found = || response.as_ref().map_err(String::clone);
        section.add("settings.json", found().map(|it| self.redactor.list(&it.settings)));
        section.add_text("metrics.txt", found().map(|it| it.metrics.clone()));
        let redacted = |line: &String| self.redactor.log_line(line.trim_end()) + "\n";
        section.add_text("log.txt", found().map(|it| it.log_lines.iter().map(redacted).collect()));
    }

    async fn replicas(
        &self,
        client: &mut InspectClient<Addressed>,
    ) -> Result<Vec<LocalReplica>, String> {
        let (mut replicas, mut from_range) = (Vec::new(), 0);
        loop {
            let page = self.call(client.replicas(ReplicasRequest { from_range, limit: 0 })).await?;
            replicas.extend(page.replicas);
            if page.next_range <= from_range {
                return Ok(replicas);
            }
            from_range = page.next_range;
        }
    }

    async fn add<M: Name>(
        &self,
        section: &mut Section,
        name: &str,
        request: impl Future<Output = Result<Response<M>, Status>> + Send,
    ) -> Result<(), String> {
        let response = self.call(request).await?;
        section.add(name, Ok(self.redactor.json(&response)));
        Ok(())
    }

    async fn call<M>(
        &self,
        request: impl Future<Output = Result<Response<M>, Status>> + Send,
    ) -> Result<M, String> {
        let limit = self.context.global.timeout();
        match self.context.runtime.timeout(limit, request).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                Err("the node runs an older build".to_owned())
            }
            Ok(Err(status)) => Err(self.reason(&ServerError::from(status))),
            Err(_) => Err(format!("no response within {limit:?}")),
        }
    }

    fn reason(&self, error: &impl ToString) -> String {
        self.redactor.sentence(&error.to_string())
    }
}

/// The id of a range that is leaderless or under-replicated.
fn problem_id(range: &RangeInfo) -> Option<u64> {
    (range.state != "ok").then_some(range.id)
}
