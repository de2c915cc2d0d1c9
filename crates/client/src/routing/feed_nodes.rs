//! The nodes that serve feed and cursor requests.

use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::cribwork::feed as wire;
use cribwork_types::Timestamp;
use cribwork_types::feed::Position;

use crate::ClientError;
use crate::channel::FeedChannel;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::nodes::{Connect, Failover};

/// Timeout of one attempt. A node retries for up to three seconds while it finds no placement leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) type Nodes = Failover<Arc<dyn FeedChannel>>;

impl Nodes {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        let connect: Connect<Arc<dyn FeedChannel>> =
            |connector, address| Box::pin(async move { connector.connect_feed(&address).await });
        Self::with(core, ATTEMPT_TIMEOUT, connect, |node| node.received_bytes())
    }
}

/// Implements `Client::check_history`. Commits and backups ask often, so the client keeps the connection.
pub(crate) async fn check_history(
    core: &Arc<Core>,
    call: Call,
    ts: Timestamp,
    history_id: u64,
) -> Result<(Timestamp, u64), ClientError> {
    let after = Some(Position::at(ts).into());
    let request = wire::CheckRequest { after, history_id, identified: true, spans: Vec::new() };
    let kept = core.history_channel.lock().clone();
    let mut nodes = Nodes::new(core.clone()).reusing(kept);
    let checked =
        nodes.run(call, request, |node, request| async move { node.check(request).await });
    let checked = checked.await;
    *core.history_channel.lock() = nodes.into_connection();
    checked.map(|it| (Timestamp(it.now), it.history_id))
}
