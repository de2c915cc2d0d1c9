//! Sends feed and cursor requests to one node, and moves on to the next when it fails.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use cribwork_types::RuntimeExt;

use crate::ClientError;
use crate::channel::{ChannelError, FeedChannel};
use crate::routing::call::{RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::request::Effect;

/// Timeout of one attempt. A node retries for up to three seconds while it finds no placement leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);

/// The known nodes, and the connection to the current one.
pub(super) struct Nodes {
    pub(super) core: Arc<Core>,
    /// The endpoints, and after the first failure also the other stores.
    addresses: Vec<String>,
    current: usize,
    channel: Option<Arc<dyn FeedChannel>>,
}

impl Nodes {
    pub(super) fn new(core: Arc<Core>) -> Self {
        Self { addresses: core.options.endpoints.clone(), core, current: 0, channel: None }
    }

    /// Makes the next request go to another node.
    pub(super) async fn fail_over(&mut self) {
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

    async fn connect(&mut self) -> Result<Arc<dyn FeedChannel>, ChannelError> {
        if let Some(channel) = &self.channel {
            return Ok(channel.clone());
        }
        let address = &self.addresses[self.current % self.addresses.len()];
        let channel = self.core.connector.connect_feed(address).await?;
        Ok(self.channel.insert(channel).clone())
    }

    /// Sends an idempotent request, and retries until the client's timeout.
    pub(super) async fn call<Q, T, F>(
        &mut self,
        what: &'static str,
        request: Q,
        send: impl Fn(Arc<dyn FeedChannel>, Q) -> F + Send + Sync,
    ) -> Result<T, ClientError>
    where
        Q: Clone + Send + Sync,
        T: Send,
        F: Future<Output = Result<T, ChannelError>> + Send,
    {
        let runtime = self.core.runtime.clone();
        let mut call = self.core.call(what, Effect::Read);
        loop {
            let limit = call.remaining(&*runtime).min(ATTEMPT_TIMEOUT);
            let attempt = async { send(self.connect().await?, request.clone()).await };
            let why = match runtime.timeout(limit, attempt).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error @ ChannelError::Refused { retryable: false, .. })) => {
                    return Err(ClientError::from_channel(what, error));
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the node did not respond".to_owned(),
            };
            self.fail_over().await;
            call.pause(&*runtime, vec![RetryReason::new(RetryDelay::Grow, why)]).await?;
        }
    }
}
