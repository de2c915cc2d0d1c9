//! Opens a channel to a store: at its own address, or else through an endpoint that relays (docs/decisions/0114).
//!
//! The client relays only to stores that it has never reached directly, and whose address is not one of its endpoints.
//! Any other store has an address that works from here, so a failure to connect means that the store is down.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_proto::addressee::WRONG_CLUSTER;
use cribwork_types::RuntimeExt;

use crate::channel::health_probe::PROBE_DELAY;
use crate::channel::{ChannelError, Command, StoreAddress, StoreChannel};
use crate::routing::core::Shared;
use crate::routing::stores::Path;

/// How long new channels to a store are relayed, before its own address is tried again.
const RELAY_FOR: Duration = Duration::from_secs(60);

/// A channel, and how long its first probe took.
type Reached = (Arc<dyn StoreChannel>, Duration);

impl Shared {
    /// Opens a channel on which `store` has responded.
    pub(crate) async fn reach(&self, store: &StoreAddress) -> Result<Reached, ChannelError> {
        let (address, now) = (&store.address, self.runtime.now());
        let path = self.paths.get(address);
        if matches!(path, Some(Path::Relayed(until)) if now < until) {
            return self.reach_through_endpoint(store).await;
        }
        let error = match self.reach_directly(store).await {
            Ok(Some(reached)) => {
                self.paths.set(address, Path::Direct);
                return Ok(reached);
            }
            Ok(None) => return Err(unresponsive(store)),
            Err(error) => error,
        };
        if matches!(path, Some(Path::Direct)) || self.options.endpoints.contains(address) {
            return Err(error);
        }
        let reached = self.reach_through_endpoint(store).await.map_err(|_| error)?;
        self.paths.set(address, Path::Relayed(self.runtime.now() + RELAY_FOR));
        self.connector.on_relay(address);
        Ok(reached)
    }

    /// `None` if something accepts the connection, and does not respond.
    async fn reach_directly(&self, store: &StoreAddress) -> Result<Option<Reached>, ChannelError> {
        let channel = self.connector.connect_store(&store.address).await?;
        match self.first_probe(&*channel).await {
            None => Ok(None),
            Some((Err(refusal), _)) if refusal.is_wrong_cluster() => Err(stranger(store, &refusal)),
            Some((Err(refusal), _)) if refusal.is_of_connection() => Err(refusal),
            Some((Ok(()) | Err(ChannelError::Refused { .. }), took)) => Ok(Some((channel, took))),
            Some((Err(error), _)) => Err(error),
        }
    }

    async fn reach_through_endpoint(&self, store: &StoreAddress) -> Result<Reached, ChannelError> {
        let (endpoints, turn) = (&self.options.endpoints, &self.paths.turn);
        let endpoint = &endpoints[turn.fetch_add(1, Ordering::Relaxed) % endpoints.len()];
        let channel = self.connector.connect_relayed(endpoint, &store.address).await?;
        match self.first_probe(&*channel).await.ok_or_else(|| unresponsive(store))? {
            (Err(error), _) if !error.is_denied() => {
                Err(ChannelError::Unsent(format!("store {} through {endpoint}: {error}", store.id)))
            }
            (_, took) => Ok((channel, took)),
        }
    }

    /// A paused process still accepts connections, and a write sent to it would have an unknown outcome.
    async fn first_probe(
        &self,
        channel: &dyn StoreChannel,
    ) -> Option<(Result<(), ChannelError>, Duration)> {
        let (begun, probe) = (self.runtime.now(), channel.call(Command::Empty(Default::default())));
        let probed = self.runtime.timeout(2 * PROBE_DELAY, probe).await.ok()?;
        Some((probed.map(drop), self.runtime.now().saturating_sub(begun)))
    }
}

fn unresponsive(store: &StoreAddress) -> ChannelError {
    ChannelError::Unsent(format!("store {} is unresponsive", store.id))
}

/// The error for a store at whose address a node of another cluster has sent `refusal`.
fn stranger(StoreAddress { id, address }: &StoreAddress, refusal: &ChannelError) -> ChannelError {
    ChannelError::Refused {
        code: WRONG_CLUSTER.to_owned(),
        message: format!("another cluster runs at {address}, the address of store {id}: {refusal}"),
        hint: "clients connect to the address that each node advertises; run the client where \
               that address leads to the node, or start the node with another --advertise"
            .to_owned(),
        retryable: false,
    }
}
