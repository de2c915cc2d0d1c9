//! HTTP/1.1 connections with keep-alive, and their limits.
//!
//! At the connection limit a new connection evicts the idlest one, so idle clients cannot keep a health probe out.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use cribwork_net::{Connection, GRACE, Incoming};
use cribwork_rpc::connection_limiter::ConnectionLimits;
use cribwork_rpc::process_metrics;
use cribwork_security::Session;
use cribwork_types::{BoxFuture, Runtime, RuntimeExt};
use futures::FutureExt;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Connection limit of the port; ample for monitoring systems and operators.
const CONNECTIONS_MAX: usize = 256;
/// Connections may use the open-file limit divided by this.
const OPEN_FILES_DIVISOR: usize = 16;
/// Size limit of a connection's buffer, and so of a request's line and headers.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// Time from the start of a connection, or from its last response, to the end of the next request's headers.
const HEAD_TIMEOUT: Duration = Duration::from_secs(20);
/// Limits on what is read and discarded after a connection's last response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
const LINGER_BYTES_MAX: u64 = 16 << 20;

/// Responds to a request of a connection.
pub(super) type Respond = Arc<dyn Fn(Arc<Session>, Request) -> BoxFuture<Response> + Send + Sync>;

/// The port's connection limits.
pub(crate) fn limits() -> ConnectionLimits {
    let files = process_metrics::open_files_max().unwrap_or(usize::MAX);
    let connections_max = CONNECTIONS_MAX.min(files / OPEN_FILES_DIVISOR).max(1);
    ConnectionLimits { connections_max, open_requests_max: usize::MAX }
}

/// Serves until `stop` is cancelled, then waits up to [`GRACE`] for the connections to close.
pub(super) async fn serve(
    mut incoming: Incoming,
    respond: Respond,
    runtime: Arc<dyn Runtime>,
    stop: CancellationToken,
) {
    let connections = TaskTracker::new();
    while let Some((connection, _)) = stop.run_until_cancelled(incoming.next()).await {
        let serving = serve_connection(connection, respond.clone(), runtime.clone());
        runtime.spawn_request(Box::pin(connections.track_future(serving)));
    }
    drop(incoming);
    connections.close();
    connections.wait().await;
}

async fn serve_connection(connection: Connection, respond: Respond, runtime: Arc<dyn Runtime>) {
    let session = connection.session().clone();
    let closing = session.permit.closing().clone();
    let mut serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(connection), Dispatcher { session, respond });
    let limit = async {
        closing.cancelled().await;
        runtime.sleep(GRACE).await;
    };
    tokio::select! {
        biased;
        served = &mut serving => if let Err(error) = served {
            tracing::debug!(%error, "an HTTP connection ended");
        },
        () = limit => return,
    }
    let connection = serving.into_parts().io.into_inner();
    // An error only means that the client has gone.
    _ = runtime.timeout(LINGER_TIMEOUT, linger(connection)).await;
}

/// Reads until the client disconnects. Closing a socket with unread bytes resets the connection, and the sender of an
/// oversized request would see that instead of the response.
async fn linger(mut connection: Connection) -> std::io::Result<u64> {
    connection.shutdown().await?;
    tokio::io::copy(&mut connection.take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await
}

/// Passes on the requests of one connection.
struct Dispatcher {
    session: Arc<Session>,
    respond: Respond,
}

impl hyper::service::Service<Request<hyper::body::Incoming>> for Dispatcher {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<Result<Response, Infallible>>;

    fn call(&self, request: Request<hyper::body::Incoming>) -> Self::Future {
        Box::pin((self.respond)(self.session.clone(), request.map(Body::new)).map(Ok))
    }
}
