//! Reports results to the cluster, for the console; and `backup forget`. A report never changes a command's outcome.

use std::time::Duration;

use cribwork_backup::{Backup, Reporter, Repository, canonical_location};
use cribwork_client::feed::FeedError;
use cribwork_client::{Client, ClientError, ClientOptions};
use cribwork_types::{KeyRange, RuntimeExt};
use tokio::sync::watch;

use crate::context::deadline::{Kind, within};
use crate::context::{Context, tls};
use crate::output::failure::{Failure, exit};
use crate::output::{note, print_fields};

/// How long a command that needs no cluster, or has failed already, waits for one.
const CLUSTER_WAIT: Duration = Duration::from_secs(2);
/// `--timeout` raises that up to this.
const CLUSTER_WAIT_MAX: Duration = Duration::from_secs(10);
/// The limit of a report, which may have to read all manifests of the chain.
const REPORT_TIMEOUT: Duration = Duration::from_secs(120);
/// How long `backup follow` waits for its last report after it was told to stop.
const STOP_WAIT: Duration = Duration::from_secs(5);

/// The newest result of `backup follow`.
pub(super) type Newest = watch::Sender<Option<Result<Backup, Failure>>>;

/// The chain that a command extends.
#[derive(Clone, Copy)]
pub(super) struct Chain<'c> {
    pub(super) context: &'c Context,
    pub(super) url: &'c str,
    pub(super) keys: &'c [KeyRange],
}

fn reporter(client: &Client, url: &str) -> Reporter {
    Reporter::new(client.clone(), &canonical_location(url))
}

async fn connect_briefly(context: &Context) -> Result<Client, ClientError> {
    let timeout = context.global.timeout.map_or(CLUSTER_WAIT, |it| it.min(CLUSTER_WAIT_MAX));
    context.connect_with(ClientOptions { timeout, ..context.options() }).await
}

impl Chain<'_> {
    pub(super) async fn succeeded(self, client: &Client, repository: &Repository, backup: &Backup) {
        let reporter = reporter(client, self.url);
        let sent = reporter.succeeded(repository, self.keys, backup);
        let why = match self.context.runtime.timeout(REPORT_TIMEOUT, sent).await {
            Ok(Err(error)) if FeedError::of(&error) != Some(FeedError::Unsupported) => {
                error.to_string()
            }
            Ok(_) => return,
            Err(_) => "reading the chain took too long".to_owned(),
        };
        let text = format!("the backup is complete, but the console may not show it: {why}");
        note(&self.context.global, &text);
    }

    /// Reports a failure, unless it is a mistake on the command line or no node can be reached.
    /// A command that has a `client` passes it, because its endpoints may be gone by now.
    async fn failed(self, client: Option<&Client>, failure: &Failure) {
        if failure.exit == exit::USAGE || failure.code == "CW-CLIENT-CONNECT" {
            return;
        }
        let sent = async {
            let client = match client {
                Some(client) => client.within(Some(CLUSTER_WAIT_MAX)),
                None => connect_briefly(self.context).await?,
            };
            let reporter = reporter(&client, self.url);
            reporter.failed(self.keys, &failure.code, &failure.message, &failure.hint).await
        };
        if let Err(error) = sent.await {
            tracing::info!(%error, "cannot report the failure to the cluster");
        }
    }

    /// Runs a command, and reports if it fails.
    pub(super) async fn watching(
        self,
        command: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let outcome = command.await;
        if let Err(failure) = &outcome {
            self.failed(None, failure).await;
        }
        outcome
    }

    /// Reports the results that `work` sends. A slow report skips some of them, and never delays a backup.
    pub(super) async fn following<T>(
        self,
        client: &Client,
        repository: &Repository,
        work: impl AsyncFnOnce(Newest) -> T,
    ) -> T {
        let (newest, mut results): (Newest, _) = watch::channel(None);
        let mut reports = Box::pin(futures::future::maybe_done(async {
            while results.changed().await.is_ok() {
                let result = results.borrow_and_update().clone();
                match result {
                    Some(Ok(backup)) => self.succeeded(client, repository, &backup).await,
                    Some(Err(failure)) => self.failed(Some(client), &failure).await,
                    None => {}
                }
            }
        }));
        let mut work = Box::pin(work(newest));
        let outcome = tokio::select! {
            outcome = &mut work => outcome,
            () = &mut reports => work.await,
        };
        futures::future::select(reports, self.context.runtime.sleep(STOP_WAIT)).await;
        outcome
    }
}

/// Reports the times that are left after a prune, if the cluster is at the command's endpoints.
pub(super) async fn pruned(context: &Context, url: &str, repository: &Repository) {
    let (global, runtime) = (&context.global, context.runtime.clone());
    let sent = async {
        let tls = tls::load(&global.certificates).ok()?;
        let context = Context { global: global.clone(), runtime, tls };
        reporter(&connect_briefly(&context).await.ok()?, url).pruned(repository).await.ok()
    };
    let is_reported = global.endpoints_error.is_none()
        && matches!(context.runtime.timeout(REPORT_TIMEOUT, sent).await, Ok(Some(true)));
    if !is_reported {
        note(
            global,
            "no cluster at --endpoints knows these backups, so the console shows their old times until the next backup",
        );
    }
}

pub(super) async fn forget(context: &Context, url: &str) -> Result<(), Failure> {
    within(context, Kind::Write, async {
        if !reporter(&context.connect().await?, url).forget().await? {
            let hint = "give the location as the console's page Backups shows it";
            return Err(Failure::usage("the cluster has no record of this location", hint));
        }
        print_fields(context.global.output, &serde_json::json!({ "forgotten": true }))
    })
    .await
}
