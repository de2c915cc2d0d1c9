//! Preflight checks that diagnose setup mistakes: no node at the endpoints, an uninitialised cluster, the wrong port,
//! or nodes started without `--join`.

use std::time::Duration;

use cribwork_client::{AdminClient, Probed};
use cribwork_server::ServerError;
use cribwork_types::{ClusterId, RuntimeExt};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{note, warn};

/// How long a command without `--timeout` waits for a node that may be starting.
const START_WAIT: Duration = Duration::from_secs(1);
/// The same for `init`, which scripts run right after `start`.
const INIT_START_WAIT: Duration = Duration::from_secs(5);
/// After this delay, a command that is still waiting prints what it is waiting for.
const NOTE_AFTER: Duration = Duration::from_millis(300);
/// How long the other endpoints have to join after `init`. A node tries to join twice a second.
const JOIN_WAIT: Duration = Duration::from_secs(2);
/// Interval between rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// Time and size limits for the response of a port that may speak HTTP.
const HTTP_TIMEOUT: Duration = Duration::from_millis(500);
const HTTP_BYTES_MAX: u64 = 4096;

/// The error code for any failure to find a node.
const CONNECT: &str = "CW-CLIENT-CONNECT";

/// Returns as soon as one endpoint may be able to serve; `allow_uninitialised` also accepts a node that is not
/// initialised. If no endpoint can serve, waits briefly, or for `--timeout` if given, and then fails with the cause.
pub(crate) async fn wait_for_cluster(
    context: &Context,
    allow_uninitialised: bool,
) -> Result<(), Failure> {
    let (admin, runtime) = (context.admin(), &context.runtime);
    let started = runtime.now();
    let default = if allow_uninitialised { INIT_START_WAIT } else { START_WAIT };
    let wait = context.time_left(context.global.timeout.unwrap_or(default));
    let (mut noted, mut last) = (false, None);
    loop {
        let Some(found) = probe_all(&admin, &context.global.endpoints, allow_uninitialised).await
        else {
            // If the deadline cut this probe short, the previous failure is more informative.
            return last
                .filter(|_| context.time_left(PROBE_INTERVAL).is_zero())
                .map_or(Ok(()), Err);
        };
        let failure = diagnose(context, &found).await;
        let waited = runtime.now() - started;
        if !failure.retryable || waited + PROBE_INTERVAL >= wait {
            return Err(failure);
        }
        if !noted && waited >= NOTE_AFTER && wait > START_WAIT {
            note(&context.global, &format!("{}; waiting up to {wait:.0?}", failure.message));
            noted = true;
        }
        last = Some(failure);
        runtime.sleep(PROBE_INTERVAL).await;
    }
}

/// Runs `work` concurrently with [`wait_for_cluster`], and fails if that fails first. `work` is not delayed.
pub(crate) async fn run_with_preflight(
    context: &Context,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    tokio::select! {
        biased;
        Err(failure) = wait_for_cluster(context, false) => Err(failure),
        outcome = work => outcome,
    }
}

/// Returns why each endpoint cannot serve, in endpoint order, or `None` as soon as one may be able to.
async fn probe_all<'e>(
    admin: &AdminClient,
    endpoints: &'e [String],
    allow_uninitialised: bool,
) -> Option<Vec<(&'e str, Probed)>> {
    let probe = |(at, endpoint): (usize, &'e String)| async move {
        (at, endpoint.as_str(), admin.probe(endpoint).await)
    };
    let mut probes: FuturesUnordered<_> = endpoints.iter().enumerate().map(probe).collect();
    let mut found = Vec::new();
    while let Some(response) = probes.next().await {
        match response.2 {
            Probed::Uninitialised { .. } if !allow_uninitialised => found.push(response),
            Probed::Unreachable(_) | Probed::Foreign(_) | Probed::Refused { .. } => {
                found.push(response)
            }
            _ => return None,
        }
    }
    found.sort_by_key(|(at, ..)| *at);
    let found: Vec<_> = found.into_iter().map(|(_, endpoint, probed)| (endpoint, probed)).collect();
    (!found.is_empty()).then_some(found)
}

/// Builds the failure for when no endpoint can serve. It is retryable if waiting may help.
async fn diagnose(context: &Context, found: &[(&str, Probed)]) -> Failure {
    let uninitialised =
        found.iter().find(|(_, probed)| matches!(probed, Probed::Uninitialised { .. }));
    if let Some((endpoint, _)) = uninitialised {
        let message = format!("the node at {endpoint} is not initialised");
        let hint = format!(
            "run `cribwork init --endpoints {endpoint}` once all nodes have started; if the node \
             is still starting or joining, wait for it with --timeout"
        );
        let failure = Failure::from(ServerError::Uninitialised);
        return Failure { message, hint, retryable: true, ..failure };
    }
    if let Some(refusal) = first_refusal(found) {
        return refusal;
    }
    let mut hint =
        "start a node with `cribwork dev` or `cribwork start`, or point --endpoints at a \
                    running one; if the node is still starting, wait for it with --timeout"
            .to_owned();
    let (mut causes, mut retryable) = (Vec::new(), false);
    for (endpoint, probed) in found {
        let (cause, is_transient) = match probed {
            Probed::Foreign(why) => {
                hint = "set --endpoints to the node's --listen address (port 20160 by default)"
                    .to_owned();
                let limit = context.time_left(HTTP_TIMEOUT);
                match context.runtime.timeout(limit, http_response(endpoint)).await.ok().flatten() {
                    Some(response) => (describe_http(endpoint, &response, &mut hint), false),
                    // A proxy accepts connections before the node behind it does.
                    None => (format!("{endpoint} is not a node's gRPC port: {why}"), true),
                }
            }
            Probed::Unreachable(why) => (format!("no node is running at {endpoint}: {why}"), true),
            _ => continue,
        };
        causes.push(cause);
        retryable |= is_transient;
    }
    Failure { retryable, ..Failure::new(CONNECT, causes.join("; "), &hint) }
}

/// Returns the response of `endpoint` to `GET /`, if it speaks HTTP.
async fn http_response(endpoint: &str) -> Option<String> {
    let address = endpoint.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address).await.ok()?;
    let request = format!("GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = Vec::new();
    stream.take(HTTP_BYTES_MAX).read_to_end(&mut response).await.ok()?;
    response.starts_with(b"HTTP/1.").then(|| String::from_utf8_lossy(&response).into_owned())
}

/// Describes an HTTP endpoint. A node's HTTP port reports its gRPC address, which goes into `hint`.
fn describe_http(endpoint: &str, response: &str, hint: &mut String) -> String {
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    let index: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
    match index["address"].as_str().filter(|_| index["service"] == "cribwork") {
        Some(grpc) => {
            *hint = format!("use its gRPC port: --endpoints {grpc}");
            format!("{endpoint} is a node's HTTP port, not its gRPC port")
        }
        None if index["service"] == "cribwork" => {
            format!("{endpoint} is a node's HTTP port, not its gRPC port")
        }
        None => format!("{endpoint} is an HTTP server, not a node's gRPC port"),
    }
}

async fn probe_each<'c>(context: &'c Context) -> Vec<(&'c str, Probed)> {
    let admin = &context.admin();
    let probe = |endpoint: &'c String| async move { (&**endpoint, admin.probe(endpoint).await) };
    join_all(context.global.endpoints.iter().map(probe)).await
}

fn first_refusal(found: &[(&str, Probed)]) -> Option<Failure> {
    found.iter().find_map(|(_, probed)| match probed {
        Probed::Refused { code, message, hint } => Some(Failure::new(code, message, hint)),
        _ => None,
    })
}

/// The failure for an endpoint that does not accept this command's TLS settings, or the reverse.
pub(crate) async fn tls_refusal(context: &Context) -> Option<Failure> {
    first_refusal(&probe_each(context).await)
}

/// Rejects an `init` that would certainly leave some of the endpoints out of the new cluster.
pub(crate) async fn check_before_init(context: &Context) -> Result<(), Failure> {
    match context.global.endpoints.len() {
        0 | 1 => Ok(()),
        _ => check_init(&probe_each(context).await),
    }
}

fn check_init(found: &[(&str, Probed)]) -> Result<(), Failure> {
    let is_node =
        |probed: &Probed| matches!(probed, Probed::Member(_) | Probed::Uninitialised { .. });
    let Some((first, Probed::Uninitialised { standalone: Some(instance) })) =
        found.iter().find(|(_, probed)| is_node(probed))
    else {
        return Ok(());
    };
    let reject = |message, hint: String| Err(Failure::new("CW-CLI-NOT-JOINED", message, &hint));
    let mut standalone_others = Vec::new();
    for (endpoint, probed) in found {
        match probed {
            Probed::Uninitialised { standalone: Some(other) } if other != instance => {
                standalone_others.push(*endpoint);
            }
            Probed::Member(cluster) => {
                let message = format!(
                    "{endpoint} belongs to cluster {cluster}, and init would create a second \
                     cluster on {first}; nothing was initialised"
                );
                return reject(
                    message,
                    format!("to add {first}, restart it with --join {endpoint}"),
                );
            }
            _ => {}
        }
    }
    if standalone_others.is_empty() {
        return Ok(());
    }
    let all: Vec<_> = found.iter().map(|(endpoint, _)| *endpoint).collect();
    let message = format!(
        "the nodes were started without --join, so init would create a one-node cluster on {first} \
         and leave out {}; nothing was initialised",
        standalone_others.join(", ")
    );
    let hint = format!(
        "restart every node with --join {}, then run init again; for a one-node cluster, list only \
         that node in --endpoints",
        all.join(",")
    );
    reject(message, hint)
}

/// Waits briefly for the endpoints to join the new `cluster`, and warns about those that have not.
pub(crate) async fn check_after_init(context: &Context, cluster: ClusterId) {
    if context.global.endpoints.len() < 2 {
        return;
    }
    let until = context.runtime.now() + context.time_left(JOIN_WAIT);
    let is_member = |(_, probed): &(&str, Probed)| *probed == Probed::Member(cluster);
    let mut found = probe_each(context).await;
    while !found.iter().all(is_member) && context.runtime.now() + 2 * PROBE_INTERVAL < until {
        context.runtime.sleep(PROBE_INTERVAL).await;
        found = probe_each(context).await;
    }
    let member = found.iter().find(|found| is_member(found)).map_or("<a member>", |found| found.0);
    for (endpoint, probed) in found.iter().filter(|found| !is_member(found)) {
        let state = match probed {
            Probed::Member(other) => format!("belongs to another cluster, {other}"),
            Probed::Uninitialised { .. } => "has not joined the new cluster".to_owned(),
            _ => "is not responding, and may not be part of the new cluster".to_owned(),
        };
        let advice =
            format!("to add a node, start it with an empty data directory and --join {member}");
        warn(&context.global, &format!("{endpoint} {state}; {advice}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_is_refused_only_if_an_endpoint_is_certainly_left_out() {
        let alone = |instance| Probed::Uninitialised { standalone: Some(instance) };
        let joining = || Probed::Uninitialised { standalone: None };
        let member = || Probed::Member(ClusterId(7));
        let down = || Probed::Unreachable(String::new());
        let refused = |a, b, c| check_init(&[("a", a), ("b", b), ("c", c)]).is_err();
        assert!(refused(alone(1), alone(2), alone(3)));
        assert!(refused(down(), alone(2), alone(3)));
        assert!(refused(alone(1), member(), member()));
        assert!(!refused(alone(1), alone(1), alone(1)), "three names of one node");
        assert!(!refused(alone(1), joining(), joining()), "the others may join the first");
        assert!(!refused(joining(), alone(2), alone(3)), "the first may list the others");
        assert!(!refused(joining(), member(), joining()), "an interrupted init is resumed");
    }
}
