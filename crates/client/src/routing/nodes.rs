//! Sends requests that any node serves to one node, and moves on to the next when it fails.

use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{BoxFuture, RuntimeExt, mutant};

use crate::ClientError;
use crate::channel::health_probe::ResponseWait;
use crate::channel::{ChannelError, Connector};
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::request::Effect;

/// A transfer is under way while a channel receives steps of this many bytes. These services have no probe, and the
/// small responses of other calls must not keep a stuck one waiting.
const TRANSFER_STEP_BYTES: u64 = 16 << 10;

/// Opens a channel to the node at an address.
pub(crate) type Connect<C> = fn(Arc<dyn Connector>, String) -> BoxFuture<Result<C, ChannelError>>;

/// The known nodes, and the connection to the current one.
#[derive(Clone)]
pub(crate) struct Failover<C> {
    pub(crate) core: Arc<Core>,
    attempt_timeout: Duration,
    open: Connect<C>,
    /// Returns the bytes that a channel has received.
    received: fn(&C) -> u64,
    /// The endpoints, and after the first failure also the other stores.
    addresses: Vec<String>,
    current: usize,
    /// The client's preferred endpoint as of the last call.
    preferred: Option<usize>,
    channel: Option<C>,
}

impl<C: Clone + Send + Sync> Failover<C> {
    pub(crate) fn with(
        core: Arc<Core>,
        attempt_timeout: Duration,
        open: Connect<C>,
        received: fn(&C) -> u64,
    ) -> Self {
        let addresses = core.options.endpoints.clone();
        let preferred = core.preferred.get();
        let current = preferred.unwrap_or(0);
        Self { core, attempt_timeout, open, received, addresses, current, preferred, channel: None }
    }

    /// The open connection and the index of its endpoint, unless it leads to another store.
    pub(crate) fn into_connection(self) -> Option<(usize, C)> {
        let is_endpoint = self.current < self.core.options.endpoints.len();
        self.channel.filter(|_| is_endpoint).map(|channel| (self.current, channel))
    }

    /// Starts with an earlier [`Self::into_connection`], unless the client prefers another endpoint by now.
    pub(crate) fn reusing(mut self, connection: Option<(usize, C)>) -> Self {
        self.channel = connection.filter(|it| it.0 == self.current).map(|it| it.1);
        self
    }

    /// True if another call of this client has failed over since the last call here.
    pub(crate) fn has_client_moved(&self) -> bool {
        self.core.preferred.get() != self.preferred
    }

    /// Goes to the endpoint that another call has failed over to, if there is one.
    fn follow_client(&mut self) {
        let preferred = self.core.preferred.get();
        if std::mem::replace(&mut self.preferred, preferred) != preferred
            && let Some(index) = preferred.filter(|index| *index != self.current)
        {
            (self.current, self.channel) = (index, None);
        }
    }

    /// Makes the next request go to another node.
    pub(crate) async fn fail_over(&mut self) {
        self.channel = None;
        let next = self.current + 1;
        // This comes first, and so does the probe, because the caller may cancel the lookup.
        self.current = next % self.addresses.len().max(1);
        if next < self.addresses.len() {
            return;
        }
        let core = &self.core;
        core.probe_pd();
        let stores = core.runtime.timeout(core.options.attempt_timeout, core.pd.get_all_stores());
        if let Ok(Ok(stores)) = stores.await {
            let stores = stores.into_iter().map(|store| store.address);
            let mut others: Vec<_> =
                stores.filter(|it| !core.options.endpoints.contains(it)).collect();
            if !core.pd.reaches_members() && !others.is_empty() {
                // Each address that drops packets costs a timeout, so the endpoints come again after one.
                others =
                    vec![others.swap_remove(core.runtime.random_u64() as usize % others.len())];
            }
            self.addresses = core.options.endpoints.iter().cloned().chain(others).collect();
        }
        self.current = if next < self.addresses.len() { next } else { 0 };
    }

    async fn connect(&mut self) -> Result<C, ChannelError> {
        if let Some(channel) = &self.channel {
            return Ok(channel.clone());
        }
        let address = &self.addresses[self.current % self.addresses.len()];
        let channel = (self.open)(self.core.connector.clone(), address.clone()).await?;
        Ok(self.channel.insert(channel).clone())
    }

    /// Sends a request to the current node; `None` if that times out.
    async fn attempt<Q, T, F>(
        &mut self,
        call: &Call,
        request: Q,
        send: &(impl Fn(C, Q) -> F + Sync),
    ) -> Option<Result<T, ChannelError>>
    where
        Q: Send,
        T: Send,
        F: Future<Output = Result<T, ChannelError>> + Send,
    {
        let (runtime, received) = (self.core.runtime.clone(), self.received);
        let limit = call.attempt_limit(&*runtime, self.attempt_timeout);
        let mut wait = ResponseWait::new(&*runtime, limit, Duration::ZERO)
            .ending_by(call.latest())
            .failing_fast(false);
        let channel = match runtime.timeout(limit, self.connect()).await.ok()? {
            Ok(channel) => channel,
            Err(error) => return Some(Err(error)),
        };
        let (response, probe) =
            (send(channel.clone(), request), pending::<Result<(), ChannelError>>);
        let steps = || received(&channel) / TRANSFER_STEP_BYTES;
        let outcome = wait.run(String::new, response, probe, steps).await;
        call.raise_transfer(call.transfer() + wait.transfer());
        (outcome.is_ok() || !wait.is_overdue()).then_some(outcome)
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
        self.run(self.core.call(what, effect), request, send).await
    }

    /// As [`Self::call`], within the limits of `call`.
    pub(crate) async fn run<Q, T, F>(
        &mut self,
        mut call: Call,
        request: Q,
        send: impl Fn(C, Q) -> F + Send + Sync,
    ) -> Result<T, ClientError>
    where
        Q: Clone + Send + Sync,
        T: Send,
        F: Future<Output = Result<T, ChannelError>> + Send,
    {
        let runtime = self.core.runtime.clone();
        self.follow_client();
        loop {
            let mut is_overdue = false;
            let why = match self.attempt(&call, request.clone(), &send).await {
                Some(Ok(response)) => {
                    if self.current < self.core.options.endpoints.len() {
                        self.preferred =
                            self.core.preferred.on_served(self.preferred, self.current);
                    }
                    return Ok(response);
                }
                // Another cluster may have taken over the address of one store.
                Some(Err(error))
                    if error.is_wrong_cluster() && self.addresses.len() > call.turn + 1 =>
                {
                    error.to_string()
                }
                // Only at an endpoint does another cluster mean that the feed's own has been replaced.
                Some(Err(error))
                    if error.is_foreign_position()
                        && self.current >= self.core.options.endpoints.len()
                        && !mutant!("stranger-ends-feed") =>
                {
                    error.to_string()
                }
                Some(Err(error @ ChannelError::Refused { retryable: false, .. })) => {
                    return Err(call.refusal_error(error));
                }
                Some(Err(error)) => {
                    call.lost |= matches!(error, ChannelError::Unknown(_));
                    error.to_string()
                }
                None => {
                    is_overdue = true;
                    call.lost |= self.channel.is_some();
                    "the node did not respond".to_owned()
                }
            };
            self.fail_over().await;
            let reason = RetryReason { is_overdue, ..RetryReason::new(RetryDelay::Grow, why) };
            call.pause(&*runtime, vec![reason]).await?;
        }
    }
}
