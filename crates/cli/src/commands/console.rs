//! `console`: prints a link to a node's web console. It needs no quorum.

use cribwork_proto::cribwork::console::console_client::ConsoleClient;
use cribwork_proto::cribwork::console::{LinkRequest, LinkResponse};
use cribwork_server::ServerError;
use cribwork_types::RuntimeExt;
use serde_json::json;
use tonic::Code;

use crate::args::Format;
use crate::context::{Context, preflight};
use crate::output::failure::Failure;
use crate::output::{escaped, line, note, print_fields};

pub(crate) async fn console(context: &Context) -> Result<(), Failure> {
    let mut link = first_link(context).await;
    if link.as_ref().is_err_and(|error| error.grpc_code() == Code::Unavailable) {
        // This names the cause, or waits for a node that is starting.
        preflight::wait_for_cluster(context, true).await?;
        link = first_link(context).await;
    }
    let LinkResponse { url, user, expires_in_seconds, loopback_only } = link.map_err(failure)?;
    let global = &context.global;
    if global.output == Format::Json {
        let fields = json!({
            "url": url,
            "user": user,
            "expires_in_seconds": expires_in_seconds,
            "loopback_only": loopback_only,
        });
        return print_fields(Format::Json, &fields);
    }
    if let Some(minutes) = expires_in_seconds.map(|seconds| seconds / 60) {
        note(global, &format!("the link logs in as {user}, once, within {minutes} minutes"));
    }
    if loopback_only {
        note(global, "auth is not on, so the console answers only on the node's loopback address");
    }
    line(escaped(&url).as_bytes())
}

/// Asks the endpoints in order, each for its share of the timeout. A refusal is reported before a node that is down.
async fn first_link(context: &Context) -> Result<LinkResponse, ServerError> {
    let endpoints = &context.global.endpoints;
    let limit = context.global.timeout() / endpoints.len().max(1) as u32;
    let mut reported = ServerError::Timeout { what: "asking for a link" };
    for endpoint in endpoints {
        let connecting = context.connector().connect(endpoint);
        let ask = async move {
            let mut client = ConsoleClient::new(connecting.await?);
            Ok::<_, ServerError>(client.link(LinkRequest {}).await?.into_inner())
        };
        match context.runtime.timeout(limit, ask).await {
            Ok(Ok(link)) => return Ok(link),
            Ok(Err(error)) if reported.is_transient() => reported = error,
            _ => {}
        }
    }
    Err(reported)
}

fn failure(error: ServerError) -> Failure {
    const OFF: &str = "CW-CONSOLE-OFF";
    match error {
        ServerError::Remote { grpc: Code::Unimplemented, .. } => {
            Failure::new(OFF, "the node's build has no console", "upgrade the node")
        }
        ServerError::Remote { code, message, hint, .. } if code == OFF => {
            Failure::new(OFF, message, &hint)
        }
        error => error.into(),
    }
}
