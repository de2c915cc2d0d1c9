//! `cribwork can-stop`: whether every quorum survives the stop of one node.

use std::time::Duration;

use cribwork_proto::addressee::Addressee;
use cribwork_proto::cribwork::monitor::AnnounceStopRequest;
use cribwork_proto::cribwork::monitor::monitor_client::MonitorClient;
use cribwork_server::ServerError;
use cribwork_server::health::{Prober, StopRisk, stop_risk};
use cribwork_types::RuntimeExt;
use serde::Serialize;

use super::check::{Check, not_responding};
use crate::args::{CanStop, Format};
use crate::context::Context;
use crate::output::failure::{Failure, exit};
use crate::output::{line, note, print_fields};

/// Time limit for a node's response, for which it first asks its peers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// Interval between checks.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long `--wait` waits for the node itself to respond. A node that hangs is of no use to a quorum.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Time for a node whose own check has just passed to finish its survey, and to receive its signal.
const RIVAL_WAIT: Duration = Duration::from_secs(6);

/// The result of one check.
struct Finding {
    /// `None` if the node is not a member of a cluster.
    store: Option<u64>,
    risk: Option<StopRisk>,
}

#[derive(Serialize)]
struct Output<'f> {
    store: Option<u64>,
    safe: bool,
    reason: Option<&'f str>,
}

pub(super) async fn can_stop(context: &Context, args: CanStop) -> Result<(), Failure> {
    if args.node.is_none() && context.global.endpoints.len() > 1 {
        let hint = "pass a store ID from `cribwork nodes`, or only that node in --endpoints";
        return Err(Failure::usage("several endpoints are given, but no node", hint));
    }
    let prober = context.prober().with_stop_checks();
    let mut checker = Checker { context, args, prober, has_announced: false };
    let Finding { store, risk } = checker.run().await?;
    let name = store.map_or("the node".to_owned(), |store| format!("store {store}"));
    let reason = risk.as_ref().map(|risk| risk.message.as_str());
    match (context.global.output, reason) {
        (Format::Json, _) => {
            print_fields(Format::Json, &Output { store, safe: risk.is_none(), reason })?;
        }
        (Format::Table, None) => line(format!("{name} can be stopped safely").as_bytes())?,
        (Format::Table, Some(_)) => {}
    }
    let Some(risk) = risk else { return Ok(()) };
    let message = format!("{name} cannot be stopped safely; {}", risk.message);
    let failure = Failure::new("CW-CLI-UNSAFE-STOP", message, risk.hint);
    Err(Failure { exit: exit::UNSAFE, retryable: risk.may_pass, ..failure })
}

struct Checker<'c> {
    context: &'c Context,
    args: CanStop,
    prober: Prober,
    has_announced: bool,
}

impl Checker<'_> {
    /// Returns the last completed check, within `--timeout`.
    async fn run(&mut self) -> Result<Finding, Failure> {
        let Context { global, runtime, .. } = self.context;
        let limit = if self.args.wait { global.move_timeout() } else { global.timeout() };
        let (mut answered_at, mut noted) = (runtime.now(), String::new());
        let deadline = answered_at.saturating_add(limit);
        let mut last = self.check(deadline).await;
        while self.args.wait {
            match &last {
                Ok(Finding { risk: Some(risk), .. }) if risk.may_pass => {
                    answered_at = runtime.now();
                    if noted != risk.message {
                        noted.clone_from(&risk.message);
                        note(global, &format!("waiting: {noted}"));
                    }
                }
                Err(failure) if failure.retryable && runtime.now() < answered_at + SILENCE_MAX => {}
                _ => break,
            }
            // A survey with shortened limits would report running nodes as silent.
            let again = async {
                runtime.sleep(INTERVAL).await;
                self.check(Duration::MAX).await
            };
            match runtime.timeout(deadline.saturating_sub(runtime.now()), again).await {
                Ok(next) => last = next,
                Err(_) => break,
            }
        }
        last
    }

    async fn check(&mut self, deadline: Duration) -> Result<Finding, Failure> {
        let context = self.context;
        let endpoints = context.options().endpoints;
        let left = || deadline.saturating_sub(context.runtime.now());
        let mut has_waited = false;
        loop {
            let check = Check::new(self.prober.survey(&endpoints, RESPONSE_TIMEOUT, left()).await);
            check.require_admission(context).await?;
            let contact = check.contact_of(self.args.node)?;
            let (Some(store), Ok(report)) = (contact.store(), &contact.answer) else {
                return Ok(Finding { store: None, risk: None });
            };
            if report.stop_check.is_none() {
                let message = format!("store {store} runs a build that does not report its voters");
                let hint = "until it is upgraded, use `cribwork health --wait`";
                return Err(Failure::new("CW-CLI-OLD-NODE", message, hint));
            }
            if self.args.announce {
                let request = AnnounceStopRequest { cluster_id: report.cluster_id, store };
                self.announce(&contact.address, request, left()).await?;
                // Only a survey after the announcement is sure to see those that were made before it.
                if !std::mem::replace(&mut self.has_announced, true) {
                    continue;
                }
            }
            let risk = stop_risk(&check.survey, store, self.args.min_uptime);
            let has_rival = check.survey.members().any(|(_, other)| {
                other.instance != report.instance
                    && other.stop_check.as_ref().is_some_and(|it| it.waits_to_stop)
            });
            if self.args.announce && risk.is_none() && has_rival && !has_waited {
                context.runtime.sleep(RIVAL_WAIT.min(left() / 2)).await;
                has_waited = true;
                continue;
            }
            return Ok(Finding { store: Some(store), risk });
        }
    }

    async fn announce(
        &self,
        address: &str,
        request: AnnounceStopRequest,
        limit: Duration,
    ) -> Result<(), Failure> {
        let call = async {
            let channel = self.prober.channel(address, Addressee::default()).await?;
            MonitorClient::new(channel).announce_stop(request).await?;
            Ok::<(), ServerError>(())
        };
        let result = match self.context.runtime.timeout(RESPONSE_TIMEOUT.min(limit), call).await {
            Ok(result) => result.map_err(Failure::from),
            Err(_) => Err(not_responding(format!("{address} is not responding"))),
        };
        result.inspect_err(|_| self.prober.forget(address))
    }
}
