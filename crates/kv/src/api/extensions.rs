//! HTTP extensions by which the gateway and the service pass data around the generated gRPC server.

use std::sync::Arc;

use cribwork_rpc::admission::{Disconnect, disconnect};
use cribwork_rpc::connection_limiter::ConnectionPermit;
use parking_lot::Mutex;

use crate::api::outgoing::Outgoing;

/// A request extension that marks a request as received by the gateway, and names its connection.
#[derive(Clone)]
pub(crate) struct Via(pub(super) Option<Arc<ConnectionPermit>>);

impl Via {
    /// Returns a function that closes the connection.
    pub(crate) fn disconnect(self) -> Disconnect {
        disconnect(self.0)
    }
}

/// A response extension that holds the real response. The gateway sends it in place of the generated server's empty
/// one.
#[derive(Clone)]
pub(crate) struct Prepared(Arc<Mutex<Option<Outgoing>>>);

impl Prepared {
    pub(crate) fn new(response: Outgoing) -> Self {
        Self(Arc::new(Mutex::new(Some(response))))
    }

    /// Takes the response out. Later calls return `None`.
    pub(super) fn take(&self) -> Option<Outgoing> {
        self.0.lock().take()
    }
}
