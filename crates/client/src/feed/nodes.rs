//! The nodes that serve feed and cursor requests.

use std::sync::Arc;
use std::time::Duration;

use crate::channel::FeedChannel;
use crate::routing::core::Core;
use crate::routing::nodes::{Connect, Failover};

/// Timeout of one attempt. A node retries for up to three seconds while it finds no placement leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) type Nodes = Failover<Arc<dyn FeedChannel>>;

impl Nodes {
    pub(super) fn new(core: Arc<Core>) -> Self {
        let connect: Connect<Arc<dyn FeedChannel>> =
            |connector, address| Box::pin(async move { connector.connect_feed(&address).await });
        Self::with(core, ATTEMPT_TIMEOUT, connect, |node| node.received_bytes())
    }
}
