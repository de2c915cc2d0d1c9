//! What a running command needs, apart from its arguments.
//!
//! - This file: [`Context`], which creates clients that respect the command's deadline.
//! - `preflight`: checks that the endpoints lead to a cluster, and diagnoses setup mistakes.
//! - `deadline`: runs a command within `--timeout`.
//! - `consent`: the question before a command deletes or replaces data.
//! - `nodes`: calls all nodes at once.
//! - `clock`: compares the times in arguments with the cluster's clock.
//! - `signals`: SIGINT, SIGTERM and SIGHUP.
//! - `tls`: the certificates with which a command connects.

mod clock;
pub(crate) mod consent;
pub(crate) mod deadline;
pub(crate) mod nodes;
pub(crate) mod preflight;
pub(crate) mod signals;
pub(crate) mod tls;

use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use cribwork_client::tls::TlsDial;
use cribwork_client::{AdminClient, Client, ClientError, ClientOptions, GrpcConnector};
use cribwork_server::health::{Prober, Relays};
use cribwork_transport::{Connector, TcpConnector};
use cribwork_types::Runtime;

use crate::args::Global;
use crate::output::failure::Failure;
use crate::output::note;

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
    /// `None` for plaintext.
    pub(crate) tls: Option<TlsDial>,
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
        let (options, runtime) = (self.options(), self.runtime.clone());
        let admin = match self.tls.as_ref().map(|tls| tls.connector(&options, runtime.clone())) {
            Some(connector) => AdminClient::with_connector(options, Arc::new(connector), runtime),
            None => AdminClient::new(options, runtime),
        };
        admin.with_deadline(current_deadline())
    }

    /// Opens connections to individual nodes.
    pub(crate) fn connector(&self) -> Arc<dyn Connector> {
        match self.tls.clone() {
            Some(dial) => Arc::new(tls::ProbeConnector(dial)),
            None => Arc::new(TcpConnector),
        }
    }

    pub(crate) fn prober(&self) -> Prober {
        static RELAYS: OnceLock<Arc<Relays>> = OnceLock::new();
        let relays = RELAYS.get_or_init(|| Relays::new(self.relay_notice()));
        Prober::with_connector(self.connector(), self.runtime.clone()).relaying(relays.clone())
    }

    /// Tells the user, once, that a store is reached through an endpoint.
    fn relay_notice(&self) -> impl Fn(&str) + Send + Sync + use<> {
        static TOLD: Once = Once::new();
        let global = self.global.clone();
        move |address| {
            let text = format!(
                "{address} does not lead to its node from here; relaying through an endpoint"
            );
            TOLD.call_once(|| note(&global, &text));
        }
    }

    /// Connects with `options`, and without the command's deadline.
    pub(crate) async fn connect_with(&self, options: ClientOptions) -> Result<Client, ClientError> {
        let runtime = self.runtime.clone();
        let connect_timeout = options.connect_timeout.min(options.timeout);
        let connector = match &self.tls {
            Some(tls) => tls.connector(&options, runtime.clone()),
            None => GrpcConnector::new(runtime.clone(), connect_timeout, options.attempt_timeout),
        };
        let connector = connector.with_relay_notice(Arc::new(self.relay_notice()));
        Client::connect_with(options, Arc::new(connector), runtime).await
    }

    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        let timeout = self.time_left(self.global.timeout());
        let options = ClientOptions { timeout, ..self.options() };
        let client = self.connect_with(options).await?;
        client.set_deadline(current_deadline());
        self.in_keyspace(client).await
    }

    /// Applies `--keyspace` to a client.
    pub(crate) async fn in_keyspace(&self, client: Client) -> Result<Client, Failure> {
        match &self.global.keyspace {
            Some(name) => Ok(client.in_keyspace(name).await?),
            None => Ok(client),
        }
    }

    /// The time until the deadline, capped at `max`.
    pub(crate) fn time_left(&self, max: Duration) -> Duration {
        current_deadline().map_or(max, |at| max.min(at.saturating_sub(self.runtime.now())))
    }
}
