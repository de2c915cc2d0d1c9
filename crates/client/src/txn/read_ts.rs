//! Checks of a snapshot's timestamp that the caller of a node has chosen.

use cribwork_types::Timestamp;

use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::core::Core;

/// A snapshot of this age is compared with the cluster's GC safe point. The stores compare each with that of their range,
/// which follows the cluster's a little later.
const OLD_MS: u64 = 5000;

/// Refuses a snapshot above `now`, a timestamp of the oracle. Commits below it could still follow.
pub(crate) fn check_issued(read_ts: Timestamp, now: Timestamp) -> Result<(), ClientError> {
    let why = || format!("{read_ts} is in the future; use one that a Read has returned");
    if read_ts <= now { Ok(()) } else { Err(ClientError::Invalid { what: "read_ts", why: why() }) }
}

/// Refuses a snapshot that garbage collection has passed.
pub(crate) async fn check_kept(
    core: &Core,
    call: &mut Call,
    read_ts: Timestamp,
) -> Result<(), ClientError> {
    if core.runtime.wall_ms().saturating_sub(read_ts.physical_ms()) < OLD_MS {
        return Ok(());
    }
    let asked = Box::pin(core.call_pd(call, |pd| async move { pd.gc_safe_point().await }));
    if read_ts < asked.await? { Err(collected()) } else { Ok(()) }
}

/// True if a store has refused a timestamp below its GC safe point, or from before a destruction of the keys.
pub(crate) fn is_too_old(error: &ClientError) -> bool {
    matches!(error, ClientError::Aborted { why } if why.starts_with("GC life time"))
        || error.destroyed_at().is_some()
}

/// Gives that refusal its own code.
pub(crate) fn coded(error: ClientError) -> ClientError {
    match error.destroyed_at() {
        Some(ts) => {
            too_old(format!("keys of the transaction were destroyed at {ts}, after its read_ts"))
        }
        None if is_too_old(&error) => collected(),
        None => error,
    }
}

fn collected() -> ClientError {
    let why = "garbage collection has passed the transaction's read_ts, which is older than the \
               setting gc_life_time";
    too_old(why.to_owned())
}

fn too_old(message: String) -> ClientError {
    ClientError::Refused {
        server_code: "CW-TXN-TOO-OLD".to_owned(),
        message,
        advice: "run the transaction again, unless the response to an earlier Commit was lost"
            .to_owned(),
        retryable: false,
    }
}
