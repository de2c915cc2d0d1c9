//! The limits that the gRPC port and the etcd ports share.

use std::time::Duration;

use cribwork_rpc::connection_limiter::ConnectionLimits;
use cribwork_rpc::process_metrics;

/// Connections may use the open-file limit divided by this. The storage engine needs the rest.
const OPEN_FILES_DIVISOR: usize = 4;
/// Requests with an unfinished body, per allowed connection; each costs about 7 KiB. A client keeps a `BatchCommands`
/// or timestamp stream open. A unary request that awaits its response does not count.
const OPEN_REQUESTS_PER_CONNECTION: usize = 2;
/// Size limit of a request's headers. Typical requests have a few hundred bytes.
pub const HEADER_BYTES_MAX: u32 = 16 * 1024;
/// Streams that a client may reset before the server has accepted them. Exceeding the limit closes the connection, and
/// clients that cancel at a deadline quickly exceed the small default.
pub const CANCELLED_STREAMS_MAX: usize = 1024;
/// How long requests in flight may take to finish after the stop signal.
pub const GRACE: Duration = Duration::from_millis(500);

/// A port's limits: `configured` connections, or fewer if the open-file limit is low.
pub fn connection_limits(configured: usize) -> ConnectionLimits {
    let files = process_metrics::open_files_max().unwrap_or(usize::MAX);
    let connections_max = configured.min(files / OPEN_FILES_DIVISOR).max(1);
    let open_requests_max = configured.saturating_mul(OPEN_REQUESTS_PER_CONNECTION);
    ConnectionLimits { connections_max, open_requests_max }
}
