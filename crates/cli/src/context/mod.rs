//! What a running command needs, apart from its arguments.
//!
//! - This file: [`Context`], which creates clients that respect the command's deadline.
//! - `preflight`: checks that the endpoints lead to a cluster, and diagnoses setup mistakes.
//! - `deadline`: runs a command within `--timeout`.
//! - `signals`: SIGINT and SIGTERM.

pub(crate) mod deadline;
pub(crate) mod preflight;
pub(crate) mod signals;

use std::sync::Arc;
use std::time::Duration;

use cribwork_client::{AdminClient, Client, ClientOptions};
use cribwork_types::Runtime;

use crate::args::Global;
use crate::output::failure::Failure;

tokio::task_local! {
    /// Set while [`deadline::within`] runs a command.
    static DEADLINE: Option<Duration>;
}

/// The deadline for the requests of the running command, on the clock of its runtime.
fn current_deadline() -> Option<Duration> {
    DEADLINE.try_get().ok().flatten()
}

/// The global options and the runtime, from which a command creates its clients.
pub(crate) struct Context {
    pub(crate) global: Global,
    pub(crate) runtime: Arc<dyn Runtime>,
}

impl Context {
    pub(crate) fn options(&self) -> ClientOptions {
        let defaults = ClientOptions::new(&self.global.endpoints);
        let timeout = self.global.timeout();
        ClientOptions {
            timeout,
            attempt_timeout: defaults.attempt_timeout.min(timeout),
            connect_timeout: defaults.connect_timeout.min(timeout),
            ..defaults
        }
    }

    pub(crate) fn admin(&self) -> AdminClient {
        AdminClient::new(self.options(), self.runtime.clone()).with_deadline(current_deadline())
    }

    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        let timeout = self.time_left(self.global.timeout());
        let options = ClientOptions { timeout, ..self.options() };
        let client = Client::connect(options, self.runtime.clone()).await?;
        client.set_deadline(current_deadline());
        Ok(client)
    }

    /// The time until the deadline, capped at `max`.
    pub(crate) fn time_left(&self, max: Duration) -> Duration {
        current_deadline().map_or(max, |at| max.min(at.saturating_sub(self.runtime.now())))
    }
}
