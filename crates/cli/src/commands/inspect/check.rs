//! Surveys the cluster, and repeats the survey while its result is likely to change in a moment.

use std::time::Duration;

use cribwork_server::health::{Contact, Health, NoAnswer, ProblemKind, Survey, judge};
use cribwork_types::RuntimeExt;

use crate::args::Global;
use crate::context::deadline::{Kind, within};
use crate::context::{Context, preflight};
use crate::output::failure::Failure;

/// Time limit for a node's response. It is doubled for a second attempt if the first found no placement leader.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between surveys.
const SURVEY_INTERVAL: Duration = Duration::from_millis(100);
/// How long to recheck problems that routine operations also cause briefly.
const RECHECK_PERIOD: Duration = Duration::from_secs(1);
/// How long to wait for a placement leader election, unless `--timeout` is given.
const ELECTION_WAIT: Duration = Duration::from_secs(5);
/// The code with which a node's message starts if the user lacks a right.
const DENIED: &str = "CW-AUTH-DENIED";

/// What a command waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitFor {
    /// Nothing; survey once.
    None,
    /// A placement leader, while an election may still succeed.
    Placement,
    /// A placement leader, and for transient problems to clear.
    Status,
    /// Only for transient problems to clear, so that a real fault is reported quickly.
    Health,
    /// A healthy cluster.
    UntilHealthy,
}

/// A survey and its verdict.
pub(super) struct Check {
    pub(super) survey: Survey,
    pub(super) health: Health,
}

impl Check {
    /// Returns the last completed survey, within `--timeout`.
    pub(super) async fn run(context: &Context, wait_for: WaitFor) -> Self {
        let (runtime, timeout) = (&context.runtime, context.global.timeout());
        let (prober, endpoints) = (context.prober(), context.options().endpoints);
        let started = runtime.now();
        let elapsed = || runtime.now().saturating_sub(started);
        let mut check = Self::new(prober.survey(&endpoints, RESPONSE_TIMEOUT, timeout).await);
        let mut limit = RESPONSE_TIMEOUT;
        loop {
            let second_try = limit == RESPONSE_TIMEOUT && check.may_be_slow_network();
            let wait = check.retry_period(wait_for, context.global.timeout, timeout);
            let may_wait = !matches!(wait_for, WaitFor::None | WaitFor::Health);
            if elapsed() + SURVEY_INTERVAL >= wait && !(second_try && may_wait) {
                return check;
            }
            if second_try {
                limit *= 2;
            }
            // Give every probe its full time limit: a shortened one would report running nodes as timed out.
            let again = async {
                runtime.sleep(SURVEY_INTERVAL).await;
                prober.survey(&endpoints, limit, Duration::MAX).await
            };
            match runtime.timeout(timeout.saturating_sub(elapsed() + SURVEY_INTERVAL), again).await
            {
                Ok(survey) => check = Self::new(survey),
                Err(_) => return check,
            }
        }
    }

    /// Like [`Check::run`], but fails like any other command if no cluster member responds.
    pub(super) async fn of_cluster(context: &Context, wait_for: WaitFor) -> Result<Self, Failure> {
        let started = context.runtime.now();
        let check = Self::run(context, wait_for).await;
        if check.survey.cluster().is_some() {
            return Ok(check);
        }
        check.require_right()?;
        // `within` would wait for unresponsive endpoints again, and does not know why a node cannot join.
        if check.may_be_slow_network() || check.health.problems.len() > 1 {
            return Err(check.failure());
        }
        let runtime = &context.runtime;
        let left = |limit: Duration| limit.saturating_sub(runtime.now().saturating_sub(started));
        let global = Global { timeout: context.global.timeout.map(left), ..context.global.clone() };
        let rest = Context { global, runtime: runtime.clone(), tls: context.tls.clone() };
        within(&rest, Kind::Read, async { Ok(()) }).await?;
        // A node has started in the meantime.
        match runtime.timeout(left(context.global.timeout()), Self::run(context, wait_for)).await {
            Ok(again) if again.survey.cluster().is_some() => Ok(again),
            _ => Err(check.failure()),
        }
    }

    /// Fails if no member responded because of TLS or a missing right. That says nothing about the cluster's health.
    pub(super) async fn require_admission(&self, context: &Context) -> Result<(), Failure> {
        self.require_right()?;
        if self.survey.cluster().is_some() || self.may_be_slow_network() {
            return Ok(());
        }
        preflight::tls_refusal(context).await.map_or(Ok(()), Err)
    }

    /// Fails if no member reported, and one refused because the user lacks the right `monitor`.
    fn require_right(&self) -> Result<(), Failure> {
        let denial = self.survey.contacts.iter().find_map(|contact| match &contact.answer {
            Err(NoAnswer::NoConnection(why)) if why.starts_with(DENIED) => Some(why.as_str()),
            _ => None,
        });
        let hint = "this command needs the right monitor; `cribwork whoami` lists your rights";
        match denial {
            Some(why) if self.survey.cluster().is_none() => Err(Failure::new(DENIED, why, hint)),
            _ => Ok(()),
        }
    }

    /// The response of `store`, or without one that of the first endpoint that responded.
    pub(super) fn contact_of(&self, store: Option<u64>) -> Result<&Contact, Failure> {
        let survey = &self.survey;
        let is_member = |address: &str| survey.members().any(|(at, _)| at == address);
        let found = survey.contacts.iter().find(|contact| match store {
            Some(_) => contact.store() == store && is_member(&contact.address),
            None => contact.answer.is_ok(),
        });
        found.ok_or_else(|| match store.filter(|_| survey.cluster().is_some()) {
            Some(store) if survey.nodes().iter().any(|node| node.store == store) => {
                not_responding(format!("store {store} is not responding"))
            }
            Some(store) => {
                let hint = "list the stores with `cribwork nodes`";
                Failure::new("CW-CLI-NOT-FOUND", format!("store {store} does not exist"), hint)
            }
            None => self.failure(),
        })
    }

    pub(super) fn new(survey: Survey) -> Self {
        Self { health: judge(&survey), survey }
    }

    fn may_be_slow_network(&self) -> bool {
        let mut answers = self.survey.contacts.iter().map(|contact| &contact.answer);
        self.survey.placement.is_none() && answers.any(|it| *it == Err(NoAnswer::TimedOut))
    }

    /// How long after the start of the command this result still justifies another survey.
    fn retry_period(&self, wait_for: WaitFor, given: Option<Duration>, all: Duration) -> Duration {
        let kinds = || self.health.problems.iter().map(|problem| problem.kind);
        let is_electing = kinds().any(|kind| kind == ProblemKind::NoPlacementLeader);
        let is_transient = kinds().all(ProblemKind::is_brief_in_routine_work);
        match wait_for {
            _ if self.health.problems.is_empty() || self.require_right().is_err() => Duration::ZERO,
            WaitFor::UntilHealthy => all,
            WaitFor::Placement | WaitFor::Status if is_electing => given.unwrap_or(ELECTION_WAIT),
            WaitFor::Status | WaitFor::Health if is_transient => RECHECK_PERIOD,
            _ => Duration::ZERO,
        }
    }

    /// Fails if the placement driver did not respond, as its figures are then missing.
    pub(super) fn require_placement(&self) -> Result<(), Failure> {
        self.survey.placement.as_ref().map(drop).ok_or_else(|| self.failure())
    }

    /// Converts the most serious problem into the command's failure.
    pub(super) fn failure(&self) -> Failure {
        let Health { verdict, problems, .. } = &self.health;
        let messages: Vec<&str> = match self.survey.cluster() {
            Some(_) => problems.iter().take(1).map(|problem| &*problem.message).collect(),
            None => problems.iter().map(|problem| &*problem.message).collect(),
        };
        let message = format!("the cluster is {}: {}", verdict.name(), messages.join("; "));
        let hint = problems.first().map_or("", |problem| &problem.hint);
        Failure { retryable: true, ..Failure::new("CW-CLI-UNHEALTHY", message, hint) }
    }
}

pub(super) fn not_responding(message: String) -> Failure {
    let hint = "start the node, or pass its listen address in --endpoints";
    Failure { retryable: true, ..Failure::new("CW-CLI-UNHEALTHY", message, hint) }
}
