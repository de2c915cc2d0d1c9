//! A model of client-go, TiKV's Go client: the requests that it sends and its reactions to errors.
//!
//! Most applications use client-go, and it differs from `cribwork-client` in ways that a server can get wrong
//! without our own client noticing. The model talks to the stores over its own `BatchCommands` streams, and looks regions
//! up itself. For timestamps and addresses it uses our client's channel to the placement service.
//!
//! ```text
//!  Transaction --> snapshot, pessimistic, commit (prewrite) --> resolver
//!                              |                                   |
//!  raw ------------------------+--> sender (routes, call) --> stream
//! ```

mod call;
mod commit;
mod error;
mod findings;
mod lookup;
mod pessimistic;
mod prewrite;
mod raw;
mod resolver;
mod routes;
mod rpc;
mod sender;
mod snapshot;
mod stream;
mod transaction;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use cribwork_client::PdChannel;
use cribwork_types::Timestamp;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::random::Random;
use call::{Backoff, Call};
use lookup::Lookups;
use resolver::Status;
use routes::Routes;

pub(crate) use error::GoError;
pub(crate) use findings::Findings;
pub(crate) use rpc::Rpc;
pub(crate) use transaction::{Options, Transaction};

/// The age at which the newest known timestamp no longer serves as the current time.
const CLOCK_REFRESH: Duration = Duration::from_millis(200);

/// The version of client-go that the model follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Generation {
    /// v2.0.7, which JuiceFS uses.
    Old,
    /// The version of August 2026.
    Current,
}

/// Gets the text of every response from a store, except region errors that may name range bounds.
pub(crate) type Observer = Box<dyn Fn(&str) + Send + Sync>;

/// One client process. Its transactions share routes, streams and the cache of finished transactions.
pub(crate) struct GoClient {
    generation: Generation,
    pd: Arc<dyn PdChannel>,
    lookups: Lookups,
    routes: Mutex<Routes>,
    /// Transactions whose outcome the resolver knows, by start timestamp.
    resolved: Mutex<BTreeMap<u64, Status>>,
    /// The newest timestamp received, and when it arrived.
    newest: Mutex<Option<(u64, Instant)>>,
    random: Mutex<Random>,
    findings: Arc<Findings>,
    observer: Option<Observer>,
}

impl GoClient {
    pub(crate) fn new(
        generation: Generation,
        pd: Arc<dyn PdChannel>,
        endpoints: Vec<String>,
        random: Random,
        findings: Arc<Findings>,
        observer: Option<Observer>,
    ) -> Arc<Self> {
        Arc::new(Self {
            generation,
            pd,
            lookups: Lookups::new(endpoints),
            routes: Mutex::default(),
            resolved: Mutex::default(),
            newest: Mutex::default(),
            random: Mutex::new(random),
            findings,
            observer,
        })
    }

    /// A new timestamp, for requests outside a transaction.
    pub(crate) async fn new_timestamp(&self) -> Result<u64, GoError> {
        self.timestamp(&mut Call::new(0)).await
    }

    /// Sends `request` to the range that holds `key`, outside a transaction.
    pub(crate) async fn request<R: Rpc>(
        &self,
        key: &[u8],
        request: &R,
    ) -> Result<R::Response, GoError> {
        self.send_to_key(&mut Call::new(0), key, request).await
    }

    fn observe(&self, response: &dyn Debug) {
        if let Some(observer) = &self.observer {
            observer(&format!("{response:?}"));
        }
    }

    /// A new timestamp.
    async fn timestamp(&self, call: &mut Call) -> Result<u64, GoError> {
        loop {
            match self.pd.tso(1).await {
                Ok(Timestamp(ts)) => {
                    let mut newest = self.newest.lock();
                    let known = newest.map_or(0, |(known, _)| known);
                    *newest = Some((ts.max(known), Instant::now()));
                    return Ok(ts);
                }
                Err(error) => call.back_off(Backoff::Rpc, &error.to_string()).await?,
            }
        }
    }

    /// A recent timestamp. The client checks lock expiry against it, not against its own clock.
    async fn recent_timestamp(&self, call: &mut Call) -> Result<u64, GoError> {
        let newest = *self.newest.lock();
        match newest {
            Some((ts, at)) if at.elapsed() < CLOCK_REFRESH => Ok(ts),
            _ => self.timestamp(call).await,
        }
    }
}
