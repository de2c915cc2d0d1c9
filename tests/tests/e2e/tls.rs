//! TLS from outside: who is admitted, what the others are told, and changes of certificates on running nodes.

mod clients;
mod lifecycle;
mod matrix;
mod ports;
mod refusals;

use std::time::Duration;

use cribwork_tests::NodeFlags;
pub(crate) use cribwork_tests::{Certs, Rig};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

pub(crate) use self::matrix::{methods, methods_of};
pub(crate) use self::ports::{https_get, over_tls, try_https_get};
pub(crate) use self::refusals::expired;

/// How long any one step may take.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);
const HOST: &str = "127.0.0.1";
const WHO_AM_I: &str = "/cribwork.security.Security/WhoAmI";

/// Sends one empty message to a method of any kind, and waits for its first response.
async fn call(channel: &Channel, method: &str) -> Result<(), Box<Status>> {
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
    let path: PathAndQuery = method.parse().unwrap();
    let codec = ProstCodec::<(), ()>::default();
    let mut responses = grpc.server_streaming(Request::new(()), path, codec).await?.into_inner();
    responses.message().await?;
    Ok(())
}

/// Checks that a node exits instead of starting, with the error `code`.
#[track_caller]
fn assert_does_not_start(flags: &NodeFlags, code: &str) {
    let ended = flags.start().wait(LIMIT);
    let status = if code == "CW-SERVER-CONFIG" { 64 } else { 1 };
    assert!(
        ended.code == Some(status) && ended.stderr.contains(code),
        "expected {code}: {ended:?}"
    );
}
