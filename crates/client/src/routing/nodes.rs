//! Sends requests that any node serves to one node, and moves on to the next when it fails.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_types::{BoxFuture, RuntimeExt, mutant};

use crate::ClientError;
use crate::channel::{ChannelError, Connector};
use crate::routing::call::{RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::request::Effect;

/// Opens a channel to the node at an address.
pub(crate) type Connect<C> = fn(Arc<dyn Connector>, String) -> BoxFuture<Result<C, ChannelError>>;

/// The known nodes, and the connection to the current one.
#[derive(Clone)]
pub(crate) struct Failover<C> {
    pub(crate) core: Arc<Core>,
    attempt_timeout: Duration,
    open: Connect<C>,
    /// The endpoints, and after the first failure also the other stores.
    addresses: Vec<String>,
    current: usize,
    channel: Option<C>,
}

impl<C: Clone + Send + Sync> Failover<C> {
    pub(crate) fn with(core: Arc<Core>, attempt_timeout: Duration, open: Connect<C>) -> Self {
        let addresses = core.options.endpoints.clone();
        let current = core.last_endpoint.load(Ordering::Relaxed);
        Self { core, attempt_timeout, open, addresses, current, channel: None }
    }

    /// Makes the next request go to another node.
    pub(crate) async fn fail_over(&mut self) {
        self.channel = None;
        self.current += 1;
        if self.current < self.addresses.len() {
            return;
        }
        let core = &self.core;
        let stores = core.runtime.timeout(core.options.attempt_timeout, core.pd.get_all_stores());
        if let Ok(Ok(stores)) = stores.await {
            let stores = stores.into_iter().map(|store| store.address);
            let others = stores.filter(|address| !core.options.endpoints.contains(address));
            self.addresses = core.options.endpoints.iter().cloned().chain(others).collect();
        }
        if self.current >= self.addresses.len() {
            self.current = 0;
        }
    }

    async fn connect(&mut self) -> Result<C, ChannelError> {
        if let Some(channel) = &self.channel {
            return Ok(channel.clone());
        }
        let address = &self.addresses[self.current % self.addresses.len()];
        let channel = (self.open)(self.core.connector.clone(), address.clone()).await?;
        Ok(self.channel.insert(channel).clone())
    }

    /// Sends a request that is safe to repeat, and retries until the client's timeout.
    pub(crate) async fn call<Q, T, F>(
        &mut self,
        what: &'static str,
        effect: Effect,
        request: Q,
        send: impl Fn(C, Q) -> F + Send + Sync,
    ) -> Result<T, ClientError>
    where
        Q: Clone + Send + Sync,
        T: Send,
        F: Future<Output = Result<T, ChannelError>> + Send,
    {
        let runtime = self.core.runtime.clone();
        let mut call = self.core.call(what, effect);
        loop {
            let limit = call.remaining(&*runtime).min(self.attempt_timeout);
            let attempt = async { send(self.connect().await?, request.clone()).await };
            let why = match runtime.timeout(limit, attempt).await {
                Ok(Ok(response)) => {
                    if self.current < self.core.options.endpoints.len() {
                        self.core.last_endpoint.store(self.current, Ordering::Relaxed);
                    }
                    return Ok(response);
                }
                // Another cluster may have taken over the address of one store.
                Ok(Err(error))
                    if error.is_wrong_cluster() && self.addresses.len() > call.turn + 1 =>
                {
                    error.to_string()
                }
                // Only at an endpoint does another cluster mean that the feed's own has been replaced.
                Ok(Err(error))
                    if error.is_foreign_position()
                        && self.current >= self.core.options.endpoints.len()
                        && !mutant!("stranger-ends-feed") =>
                {
                    error.to_string()
                }
                Ok(Err(error @ ChannelError::Refused { retryable: false, .. })) => {
                    return Err(call.refusal_error(error));
                }
                Ok(Err(error)) => {
                    call.lost |= matches!(error, ChannelError::Unknown(_));
                    error.to_string()
                }
                Err(_) => {
                    call.lost |= self.channel.is_some();
                    "the node did not respond".to_owned()
                }
            };
            self.fail_over().await;
            call.pause(&*runtime, vec![RetryReason::new(RetryDelay::Grow, why)]).await?;
        }
    }
}
