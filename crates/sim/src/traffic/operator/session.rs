//! The operator's clients. Like a command line, it connects again for each command, to the nodes that it knows to run.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cribwork_client::{AdminClient, Client, ClientOptions};
use cribwork_proto::cribwork::admin::explain_request::Subject;
use cribwork_server::health::{Health, Prober, judge};
use cribwork_types::Runtime;
use tokio::time::{sleep, timeout};

use super::site::Duty;
use crate::env::clock::SimRuntime;
use crate::env::network::{SimNetwork, address};
use crate::random::Random;
use crate::recorder::now;
use crate::traffic::Shared;

/// The number of the first operator's client.
const FIRST_CLIENT: usize = 200;
/// Interval between two attempts of a step that must succeed.
const RETRY_PERIOD: Duration = Duration::from_millis(300);
/// How long one such attempt may take.
const ATTEMPT_MAX: Duration = Duration::from_secs(30);
/// The limits of `cribwork health`: for one node's answer, and for all.
const ANSWER_MAX: Duration = Duration::from_secs(1);
const SURVEY_MAX: Duration = Duration::from_secs(5);

pub(super) struct Operator {
    pub(super) shared: Arc<Shared>,
    pub(super) random: Random,
    runtime: Arc<SimRuntime>,
    client: usize,
}

impl Operator {
    pub(super) fn new(shared: &Arc<Shared>, number: usize) -> Self {
        let client = FIRST_CLIENT + number;
        let random = Random::new(shared.seed, 5_000 + number as u64);
        Self { shared: shared.clone(), random, runtime: shared.runtime(client), client }
    }

    /// Another operator with its own random numbers.
    pub(super) fn fork(&mut self) -> Self {
        let random = Random::new(self.random.next(), 0);
        Self { shared: self.shared.clone(), random, runtime: self.runtime.clone(), ..*self }
    }

    pub(super) fn runtime(&self) -> Arc<dyn Runtime> {
        self.runtime.clone()
    }

    /// The host numbers of the running nodes, from 1.
    pub(super) fn hosts(&self) -> Vec<usize> {
        let site = self.shared.site.lock();
        let running = site.select(|it| it.duty == Duty::Running && it.store.is_some());
        running.into_iter().map(|at| at + 1).collect()
    }

    fn options(&self) -> ClientOptions {
        let mut options = self.shared.options(self.client);
        options.endpoints = self.hosts().into_iter().map(address).collect();
        options
    }

    pub(super) fn admin(&self) -> AdminClient {
        let connector = self.shared.connector(self.client, self.runtime.clone());
        AdminClient::with_connector(self.options(), Arc::new(connector), self.runtime())
    }

    pub(super) async fn connect(&self) -> anyhow::Result<Client> {
        let connector = self.shared.connector(self.client, self.runtime.clone());
        Ok(Client::connect_with(self.options(), Arc::new(connector), self.runtime()).await?)
    }

    pub(super) async fn set(&self, key: &str, value: &str) -> anyhow::Result<()> {
        self.admin().config(key, Some(value)).await.with_context(|| format!("{key} {value}"))?;
        Ok(())
    }

    /// What `cribwork health` says.
    pub(super) async fn health(&self) -> Health {
        let prober = Prober::with_connector(Arc::new(SimNetwork::default()), self.runtime());
        judge(&prober.survey(&self.options().endpoints, ANSWER_MAX, SURVEY_MAX).await)
    }

    /// Repeats `attempt` until it succeeds.
    ///
    /// # Errors
    /// The last error, once `limit` has passed.
    pub(super) async fn insist<T>(
        &self,
        limit: Duration,
        mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let deadline = now() + limit;
        loop {
            self.restore_quorums();
            let outcome = timeout(ATTEMPT_MAX, Box::pin(attempt())).await;
            match outcome.map_err(anyhow::Error::from).and_then(|result| result) {
                Ok(value) => return Ok(value),
                Err(error) if now() > deadline => {
                    return Err(error.context(format!("after {limit:?}")));
                }
                Err(_) => sleep(RETRY_PERIOD).await,
            }
        }
    }

    /// Starts the stopped nodes if a range has no quorum without them, as `health` advises. That happens when a node
    /// stops while a conf change is on its way.
    fn restore_quorums(&self) {
        let mut site = self.shared.site.lock();
        if !site.is_served_by(&site.running()) {
            for at in site.select(|_| true) {
                site.machines[at].duty = Duty::Running;
            }
        }
    }

    /// Logs the placement driver's decisions about each range, for the reader of a failed run.
    pub(super) async fn log_explanations(&self) {
        let ranges: Vec<_> = self.shared.site.lock().ranges.values().cloned().collect();
        for range in ranges {
            let explained = self.admin().explain(Subject::Range(range.descriptor.id.get())).await;
            tracing::info!(?range, "after a violation");
            for decision in explained.map(|it| it.decisions).unwrap_or_default() {
                tracing::info!(decision.time_ms, decision.scheduler, "{}", decision.summary);
            }
        }
    }

    pub(super) fn count(&self, event: &'static str) {
        self.shared.operator.lock().count(event, 1);
    }

    pub(super) fn violation(&self, checker: &str, what: impl std::fmt::Display) {
        self.shared.operator.lock().violation(checker, format!("{:?}: {what:#}", now()));
    }
}
