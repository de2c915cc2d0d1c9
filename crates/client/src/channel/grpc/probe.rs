//! Finds out what runs at one endpoint, using requests that a node serves without contacting its peers.

use std::error::Error;

use cribwork_proto::cribwork::admin::NodesRequest;
use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::pdpb::GetMembersRequest;
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_types::ClusterId;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{GrpcConnector, channel_error, tls_refusal};
use crate::channel::endpoints::is_tls_code;
use crate::{ChannelError, Probed};

/// An uninitialised node sets this metadata if its join list names no other node.
const STANDALONE_METADATA: &str = "cribwork-standalone";

pub(super) async fn probe(connector: &GrpcConnector, address: &str) -> Probed {
    let endpoint = match connector.endpoint(address) {
        Ok(endpoint) => endpoint,
        Err(error) => return Probed::Unreachable(error.to_string()),
    };
    let channel = match connector.dial.dial(endpoint).await {
        Ok(channel) => channel,
        Err(error) => {
            return tls_refusal(address, &error).map_or_else(|| connect_failure(&error), refused);
        }
    };
    let status =
        match PdClient::new(channel.clone()).get_members(GetMembersRequest::default()).await {
            Ok(response) => {
                return match response.into_inner().header.map_or(0, |header| header.cluster_id) {
                    0 => Probed::Inconclusive,
                    cluster => Probed::Member(ClusterId(cluster)),
                };
            }
            Err(status) => status,
        };
    match metadata(&status, "cribwork-code") {
        Some("CW-SERVER-UNINITIALISED") => {
            Probed::Uninitialised { standalone: standalone(channel).await }
        }
        Some(code) if is_tls_code(code) => refused(channel_error(status)),
        Some(_) => Probed::Inconclusive,
        None if status.code() == Code::Unimplemented => {
            Probed::Foreign("it is another gRPC service".to_owned())
        }
        // A status has a source only if the connection failed.
        None if status.source().is_some() => Probed::Foreign("it does not speak gRPC".to_owned()),
        None => Probed::Inconclusive,
    }
}

fn refused(error: ChannelError) -> Probed {
    match error {
        ChannelError::Refused { code, message, hint, .. } => {
            Probed::Refused { code, message, hint }
        }
        _ => Probed::Inconclusive,
    }
}

fn connect_failure(error: &(dyn Error + 'static)) -> Probed {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let why = cause.to_string();
    // The dialer's own timeout has no stable type.
    match why.contains("timed out") || why.contains("deadline has elapsed") {
        true => Probed::Inconclusive,
        false => Probed::Unreachable(why),
    }
}

async fn standalone(channel: Channel) -> Option<u64> {
    let status = AdminClient::new(channel).nodes(NodesRequest {}).await.err()?;
    metadata(&status, STANDALONE_METADATA)?.parse().ok()
}

fn metadata<'s>(status: &'s Status, name: &str) -> Option<&'s str> {
    status.metadata().get(name)?.to_str().ok()
}
