//! The `Wait` call of a node.

use std::time::Duration;

use cribwork_proto::cribwork::coordinator::{WaitRequest, WaitResponse};
use cribwork_types::Timestamp;

use super::changes::read_spans;
use crate::txn::wait::{Waited, Waiting};
use crate::{Client, ClientError};

/// Waits for at most `limit`. The caller may drop the future.
pub async fn wait(
    client: &Client,
    request: WaitRequest,
    limit: Duration,
) -> Result<WaitResponse, ClientError> {
    if request.read_ts == 0 {
        let why = "it has no read_ts; use that of the transaction's Read".to_owned();
        return Err(ClientError::Invalid { what: "wait", why });
    }
    let read = read_spans("wait", request.read_keys, request.read_spans)?;
    let mut waiting = Waiting::new(read, Timestamp(request.read_ts), request.futile_runs)?;
    Ok(match waiting.wait(client.core(), limit).await? {
        Waited::Changed => WaitResponse { changed: true, read_ts: 0 },
        Waited::UnchangedUpTo(ts) => WaitResponse { changed: false, read_ts: ts.get() },
    })
}
