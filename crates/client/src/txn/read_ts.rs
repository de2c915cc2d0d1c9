//! Checks of a snapshot's timestamp that the caller of a node has chosen.

use cribwork_types::Timestamp;

use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::core::Core;

/// A snapshot of this age is compared with the cluster's GC safe point. The stores compare each with that of their range,
/// which follows the cluster's a little later.
const OLD_MS: u64 = 5000;

/// Refuses a snapshot above `now`, a timestamp of the oracle. Commits below it could still follow.
pub(super) fn check_issued(read_ts: Timestamp, now: Timestamp) -> Result<(), ClientError> {
    let why = || format!("{read_ts} is in the future; use one that a Read has returned");
    if read_ts <= now { Ok(()) } else { Err(ClientError::Invalid { what: "read_ts", why: why() }) }
}

/// Refuses a snapshot that garbage collection has passed.
pub(super) async fn check_kept(
    core: &Core,
    call: &mut Call,
    read_ts: Timestamp,
) -> Result<(), ClientError> {
    if core.runtime.wall_ms().saturating_sub(read_ts.physical_ms()) < OLD_MS {
        return Ok(());
    }
    let asked = Box::pin(core.call_pd(call, |pd| async move { pd.gc_safe_point().await }));
    if read_ts < asked.await? { Err(too_old()) } else { Ok(()) }
}

/// True if a store has refused a timestamp below its GC safe point.
pub(super) fn is_too_old(error: &ClientError) -> bool {
    matches!(error, ClientError::Aborted { why } if why.starts_with("GC life time"))
}

/// Gives that refusal its own code.
pub(super) fn coded(error: ClientError) -> ClientError {
    if is_too_old(&error) { too_old() } else { error }
}

fn too_old() -> ClientError {
    ClientError::Refused {
        server_code: "CW-TXN-TOO-OLD".to_owned(),
        message: "garbage collection has passed the transaction's read_ts".to_owned(),
        advice: "a transaction must end within the setting gc_life_time; run it again, unless the \
                 response to an earlier Commit was lost"
            .to_owned(),
        retryable: false,
    }
}
