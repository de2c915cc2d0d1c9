//! How a node that stops as planned ends a stream of requests.

use tonic::Status;

/// True if the node has ended the stream after responding to every request that it has read. The others had no effect.
#[doc(hidden)]
pub fn is_planned_stop(status: &Status) -> bool {
    status.metadata().get("cribwork-code").is_some_and(|code| code == "CW-SERVER-SHUTDOWN")
}
