//! Sends requests that any node serves to one node, and moves on to the next when it fails.

use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{BoxFuture, RuntimeExt, mutant};

use crate::ClientError;
use crate::channel::endpoints::{in_turn, none_responds};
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
    /// The stores as of the last time that all other addresses had failed.
    stores: Vec<String>,
    /// The address of the current node.
    current: String,
    /// The client's preferred node as of the last call.
    preferred: Option<String>,
    channel: Option<C>,
}

impl<C: Clone + Send + Sync> Failover<C> {
    pub(crate) fn with(
        core: Arc<Core>,
        attempt_timeout: Duration,
        open: Connect<C>,
        received: fn(&C) -> u64,
    ) -> Self {
        let preferred = core.preferred.get();
        let current = preferred.clone().unwrap_or_else(|| core.options.endpoints[0].clone());
        let stores = Vec::new();
        Self { core, attempt_timeout, open, received, stores, current, preferred, channel: None }
    }

    /// The open connection and its address.
    pub(crate) fn into_connection(self) -> Option<(String, C)> {
        self.channel.map(|channel| (self.current, channel))
    }

    /// Starts with an earlier [`Self::into_connection`], unless the client prefers another node by now.
    pub(crate) fn reusing(mut self, connection: Option<(String, C)>) -> Self {
        self.channel = connection.filter(|it| it.0 == self.current).map(|it| it.1);
        self
    }

    /// True if another call of this client has failed over since the last call here.
    pub(crate) fn has_client_moved(&self) -> bool {
        self.core.preferred.get() != self.preferred
    }

    /// Goes to the node that another call has failed over to, if there is one.
    fn follow_client(&mut self) {
        let preferred = self.core.preferred.get();
        if std::mem::replace(&mut self.preferred, preferred.clone()) != preferred
            && let Some(address) = preferred.filter(|address| *address != self.current)
        {
            self.current = address;
            self.channel = None;
        }
    }

    /// The endpoints and the members of the placement group, and then the other stores.
    fn addresses(&self) -> Vec<String> {
        let mut addresses = in_turn(&self.core.options.endpoints, self.core.pd.member_addresses());
        for store in &self.stores {
            if !addresses.contains(store) {
                addresses.push(store.clone());
            }
        }
        addresses
    }

    /// Makes the next request go to another node.
    pub(crate) async fn fail_over(&mut self) {
        self.channel = None;
        let addresses = self.addresses();
        let next = addresses.iter().position(|it| *it == self.current).map_or(0, |at| at + 1);
        // This comes first, and so does the probe, because the caller may cancel the lookup.
        self.current.clone_from(&addresses[next % addresses.len()]);
        if next < addresses.len() {
            return;
        }
        self.core.probe_pd();
        let Some(mut stores) = self.look_up_stores().await else { return };
        let core = &self.core;
        stores.retain(|it| !core.options.endpoints.contains(it));
        if !core.pd.reaches_members() && !stores.is_empty() {
            // Each address that drops packets costs a timeout, so the endpoints come again after one.
            stores = vec![stores.swap_remove(core.runtime.random_u64() as usize % stores.len())];
        }
        self.stores = stores;
        if let Some(address) = self.addresses().get(next) {
            self.current.clone_from(address);
        }
    }

    /// The addresses of the stores that have not been removed; `None` if the cluster does not respond.
    async fn look_up_stores(&self) -> Option<Vec<String>> {
        let core = &self.core;
        let stores = core.runtime.timeout(core.options.attempt_timeout, core.pd.get_all_stores());
        Some(stores.await.ok()?.ok()?.into_iter().map(|store| store.address).collect())
    }

    /// True if the cluster runs at other addresses than the current one. A refusal there may then be a stranger's.
    async fn has_cluster_moved(&self) -> bool {
        self.core.pd.reaches_members()
            && !mutant!("former-endpoint-ends-calls")
            && self.look_up_stores().await.is_some_and(|stores| !stores.contains(&self.current))
    }

    async fn connect(&mut self) -> Result<C, ChannelError> {
        if let Some(channel) = &self.channel {
            return Ok(channel.clone());
        }
        let channel = (self.open)(self.core.connector.clone(), self.current.clone()).await?;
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
        // The addresses that have not responded since the last one that has.
        let mut silent = Vec::new();
        loop {
            let mut is_overdue = false;
            let outcome = self.attempt(&call, request.clone(), &send).await;
            let is_refused = matches!(outcome, Some(Err(ChannelError::Refused { .. })));
            silent.retain(|address| !is_refused && *address != self.current);
            silent.extend((!is_refused).then(|| self.current.clone()));
            let mut why = match outcome {
                Some(Ok(response)) => {
                    let core = &self.core;
                    let before = self.preferred.as_deref();
                    self.preferred =
                        core.preferred.on_served(before, &self.current, &core.options.endpoints);
                    return Ok(response);
                }
                // Another cluster may have taken over the address of one store.
                Some(Err(error))
                    if error.is_wrong_cluster() && self.addresses().len() > call.turn + 1 =>
                {
                    error.to_string()
                }
                // Only at an endpoint does another cluster mean that the feed's own has been replaced.
                Some(Err(error))
                    if error.is_foreign_position()
                        && !self.core.options.endpoints.contains(&self.current)
                        && !mutant!("stranger-ends-feed") =>
                {
                    error.to_string()
                }
                Some(Err(error @ ChannelError::Refused { retryable: false, .. })) => {
                    if !error.is_of_connection() || !self.has_cluster_moved().await {
                        return Err(call.refusal_error(error));
                    }
                    error.to_string()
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
            let addresses = self.addresses();
            if addresses.iter().all(|address| silent.contains(address)) {
                why = none_responds(&addresses, &why);
            }
            self.fail_over().await;
            let reason = RetryReason { is_overdue, ..RetryReason::new(RetryDelay::Grow, why) };
            call.pause(&*runtime, vec![reason]).await?;
        }
    }
}
