//! Client settings.

use std::time::Duration;

/// Settings of a [`crate::Client`].
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// gRPC addresses (`host:port`) of one or more nodes of the cluster.
    pub endpoints: Vec<String>,
    /// Timeout of one call, including retries. Committing a transaction is one call: tens of megabytes may need more
    /// than the default. Time that a request spends behind data on a slow link does not count.
    pub timeout: Duration,
    /// Timeout of one request to one store. After it, the client treats the store as failed and tries another replica.
    /// Requests that are safe to retry move on after 0.6 s if the store sends nothing at all. Once two attempts of a
    /// call have timed out, each further one gets twice as long. Time behind data on a slow link does not count.
    pub attempt_timeout: Duration,
    /// Timeout for opening one connection. Capped by `timeout`.
    pub connect_timeout: Duration,
    /// How long a transaction's locks stay valid after its last heartbeat.
    pub lock_ttl: Duration,
    /// Skips read validation in serializable transactions, which breaks serializability. Only for tests that show that
    /// the checkers detect this.
    #[doc(hidden)]
    pub without_refresh: bool,
}

impl ClientOptions {
    /// Returns the defaults: 10 s per call, 3 s per attempt, 1 s to connect, and a lock TTL of 3 s.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            timeout: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(3),
            connect_timeout: Duration::from_millis(1500),
            lock_ttl: Duration::from_secs(3),
            without_refresh: false,
        }
    }
}
