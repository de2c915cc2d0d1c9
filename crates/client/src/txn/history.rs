//! Refuses the commit of a transaction that began in a history which a rollback of all disks has undone.
//!
//! The stores cannot tell: the versions that the transaction read are gone, and no newer record causes a conflict.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::feed::DESTROYED_CODE;
use cribwork_types::{Timestamp, mutant};

use super::limits::Limits;
use crate::ClientError;
use crate::routing::core::Core;
use crate::routing::feed_nodes::check_history;
use crate::routing::request::Effect;

/// A younger transaction is not checked, which saves nearly all commits a round trip. A rollback takes longer.
pub(super) const CHECKED_AGE: Duration = Duration::from_secs(1);

/// Fails unless the placement leader takes `start_ts` to be of its history, or cannot tell.
pub(super) async fn check(
    core: &Arc<Core>,
    limits: Limits,
    start_ts: Timestamp,
) -> Result<(), ClientError> {
    if mutant!("transaction-crosses-rollback") {
        return Ok(());
    }
    let call = limits.call_with(core, "commit", Effect::Read);
    match check_history(core, call, start_ts, 0).await {
        Err(ClientError::Refused { server_code, .. }) if server_code == DESTROYED_CODE => {
            let why = "the cluster was rolled back or recovered after the transaction began";
            Err(ClientError::Aborted { why: why.to_owned() })
        }
        // An older node lacks this call, or lets only other nodes make it. Any other refusal recurs in the commit.
        Ok(_) | Err(ClientError::Refused { retryable: false, .. }) => Ok(()),
        Err(error) => Err(error),
    }
}
