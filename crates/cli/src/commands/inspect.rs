//! `status`, `health`, `can-stop`, `nodes`, `top`, `node-config` and `version`. They query the nodes directly, so they
//! also work without a quorum.

mod can_stop;
mod check;
mod node_config;
mod report;
mod top;
mod version;

use cribwork_server::health::{ProblemKind, Survey, Verdict};
use serde::Serialize;

use self::check::{Check, WaitFor};
use self::report::Report;
use crate::args::{Format, Inspect};
use crate::commands::backup;
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::shapes::{Node, Status, nodes_table};
use crate::output::{line, print, print_fields, warn};

#[derive(Serialize)]
struct WithRestore<'r> {
    #[serde(flatten)]
    status: Status,
    /// Absent if there is none, or if that could not be determined at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    unfinished_restore: Option<&'r backup::Unfinished>,
}

pub(crate) async fn inspect(context: &Context, command: Inspect) -> Result<(), Failure> {
    match command {
        Inspect::Status => status(context).await,
        Inspect::Health { wait } => health(context, wait).await,
        Inspect::CanStop(args) => can_stop::can_stop(context, args).await,
        Inspect::Nodes => nodes(context).await,
        Inspect::Top { limit } => {
            within(context, Kind::Read, Box::pin(top::top(context, limit))).await
        }
        Inspect::NodeConfig { node } => node_config::node_config(context, node).await,
        Inspect::Version => version::version(context).await,
    }
}

async fn status(context: &Context) -> Result<(), Failure> {
    let check = Check::of_cluster(context, WaitFor::Status).await?;
    let restore = match check.health.verdict {
        Verdict::Unavailable => None,
        Verdict::Healthy | Verdict::Degraded => backup::unfinished(context).await,
    };
    let (report, status) = (Report::new(&check), Status::new(&check.survey));
    match context.global.output {
        Format::Json => {
            let unfinished_restore = restore.as_ref();
            print_fields(Format::Json, &report.with(WithRestore { status, unfinished_restore }))?;
        }
        Format::Table => {
            report.print_verdict()?;
            if let Some(restore) = &restore {
                line(format!("     note: the cluster holds {}", restore.description).as_bytes())?;
            }
            line(b"")?;
            report.print_endpoints()?;
            if check.survey.placement.is_some() {
                line(b"")?;
                print_fields(Format::Table, &status)?;
            }
        }
    }
    check.require_placement()
}

/// Surveys the cluster, with or without a quorum. Also returns the JSON of `status`.
pub(crate) async fn survey(context: &Context) -> Result<(Survey, serde_json::Value), Failure> {
    let check = Check::of_cluster(context, WaitFor::Placement).await?;
    let status = serde_json::json!(Report::new(&check).with(Status::new(&check.survey)));
    Ok((check.survey, status))
}

async fn health(context: &Context, wait: bool) -> Result<(), Failure> {
    let wait_for = if wait { WaitFor::UntilHealthy } else { WaitFor::Health };
    let check = Check::run(context, wait_for).await;
    check.require_admission(context).await?;
    let report = Report::new(&check);
    match context.global.output {
        Format::Json => print_fields(Format::Json, &report)?,
        Format::Table => report.print_verdict()?,
    }
    match check.health.verdict {
        Verdict::Healthy => Ok(()),
        Verdict::Degraded | Verdict::Unavailable => Err(check.failure()),
    }
}

async fn nodes(context: &Context) -> Result<(), Failure> {
    let check = Check::of_cluster(context, WaitFor::Placement).await?;
    let survey = &check.survey;
    // The node list has no row for these endpoints, so warn about them.
    let non_members = [ProblemKind::OtherCluster, ProblemKind::NotMember];
    for problem in check.health.problems.iter().filter(|it| non_members.contains(&it.kind)) {
        warn(&context.global, &problem.message);
    }
    let node = |node| Node::new(node, survey);
    let nodes: Vec<_> = survey.nodes().into_iter().map(node).collect();
    print(context.global.output, &nodes, nodes_table)?;
    if survey.placement.is_none() && context.global.output == Format::Table {
        line(b"")?;
        Report::new(&check).print_endpoints()?;
    }
    check.require_placement()
}
