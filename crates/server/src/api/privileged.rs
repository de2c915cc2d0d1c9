//! Calls that need a cluster right. Each is read whole and checked again. One that needs `operate` or `admin` is also
//! written to the audit log before it runs.

use std::fmt::Debug;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use cribwork_auth::audit::Outcome;
use cribwork_auth::rules::Rule;
use cribwork_auth::{AuditedCall, Caller, Right};
use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::{ChangeRequest, ImportPolicyRequest, SetPasswordRequest};
use cribwork_proto::cribwork::{admin, inspect, keyspaces};
use cribwork_proto::{decode_bounded, keyspacepb, pdpb};
use cribwork_rpc::ServerError;
use cribwork_security::{Guard, role_grant};
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::redact::Shown;
use http::{Request, Response};
use http_body::Body as _;
use prost::{Message, Name};
use tonic::Status;
use tonic::body::Body;
use tower::{Service, ServiceExt};

/// Size of gRPC's message prefix: a compression flag and a four-byte length.
const PREFIX_BYTES: usize = 5;

/// An admitted call that needs a cluster right. All of these are unary.
pub(super) struct PrivilegedCall {
    pub(super) guard: Arc<Guard>,
    pub(super) caller: Caller,
    pub(super) rule: Rule,
}

impl PrivilegedCall {
    pub(super) async fn run<S>(
        self,
        inner: S,
        request: Request<Body>,
    ) -> Result<Response<Body>, S::Error>
    where
        S: Service<Request<Body>, Response = Response<Body>>,
    {
        let (head, body) = request.into_parts();
        let path = head.uri.path().to_owned();
        let (body, audited) = match self.start(&path, body).await {
            Ok(started) => started,
            Err(status) => return Ok(status.into_http()),
        };
        let response = inner
            .oneshot(Request::from_parts(head, Body::new(axum::body::Body::from(body))))
            .await?;
        if let Some(audited) = audited {
            // A unary call that fails has its status in the headers.
            let has_failed = response.headers().contains_key(Status::GRPC_STATUS);
            audited.end(if has_failed { Outcome::Failed } else { Outcome::Finished });
        }
        Ok(response)
    }

    /// Reads the request, and checks it. If it may change the cluster, records its start.
    async fn start(&self, path: &str, body: Body) -> Result<(Bytes, Option<AuditedCall>), Status> {
        let body = first_message(body).await?;
        let only_reads =
            || decode::<admin::ConfigRequest>(&body).is_some_and(|it| it.value.is_none());
        let right = match self.rule {
            Rule::Cluster(right) => right,
            Rule::Setting if only_reads() => Right::Monitor,
            _ => Right::Admin,
        };
        // A caller that has lost the right since it sent its headers must not get through by delaying its request.
        let tenant =
            self.caller.tenant().filter(|it| it.is_enforced() || self.rule == Rule::Setting);
        tenant
            .map_or(Ok(()), |it| it.check(path, |it| it.check_cluster(right)))
            .map_err(ServerError::from)?;
        if !matches!(right, Right::Operate | Right::Admin) || path.ends_with("/GetPolicy") {
            return Ok((body, None));
        }
        let target = target(path, &body).unwrap_or_default();
        let audited = self.guard.authorizer.audit_start(&self.caller, path, &target).await;
        Ok((body, Some(audited.map_err(ServerError::from)?)))
    }
}

/// Reads one message with its prefix, or as much of it as `body` has. The rest is dropped, so that the service runs
/// exactly the message that was checked.
async fn first_message(mut body: Body) -> Result<Bytes, Status> {
    let mut read = BytesMut::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        read.extend_from_slice(&frame?.into_data().unwrap_or_default());
        let length = read.get(1..PREFIX_BYTES).map_or(0, |mut length| length.get_u32() as usize);
        // The service refuses a message that is too large by its prefix alone.
        if read.len() >= PREFIX_BYTES + length || length > MESSAGE_BYTES_MAX {
            read.truncate(PREFIX_BYTES + length);
            break;
        }
    }
    Ok(read.freeze())
}

/// The message of a unary call; `None` unless `body` is exactly one uncompressed message.
fn decode<M: Message + Default + Name>(body: &Bytes) -> Option<M> {
    let mut rest = body.clone();
    let (compressed, length) = (rest.try_get_u8().ok()?, rest.try_get_u32().ok()?);
    (compressed == 0 && length as usize == rest.len()).then(|| decode_bounded(rest).ok())?
}

/// The fields of a request that holds no key.
fn fields<M: Message + Default + Name + Debug>(body: &Bytes) -> Option<String> {
    let text = format!("{:?}", decode::<M>(body)?);
    Some(text.split_once("{ ")?.1.trim_end_matches(" }").to_owned())
}

fn split_keys(keys: &[Bytes]) -> Option<String> {
    Some(format!("{} keys, the first {}", keys.len(), Shown(keys.first()?)))
}

/// What a call acts on. Keys are redacted as in the node's log.
pub(crate) fn target(path: &str, body: &Bytes) -> Option<String> {
    match path.rsplit_once('/')?.1 {
        "Init" => fields::<admin::InitRequest>(body),
        "Config" => {
            let request: admin::ConfigRequest = decode(body)?;
            // The service ignores padding, which would push the setting out of the audit log's line.
            let value = request.value?;
            let words = value.split_whitespace().map(|word| match word.strip_prefix("prefix=") {
                Some(key) => format!("prefix={}", Shown(key.as_bytes())),
                None => word.to_owned(),
            });
            Some(format!("{} = {}", request.key.trim(), words.collect::<Vec<_>>().join(" ")))
        }
        "Split" => Some(Shown(&decode::<admin::SplitRequest>(body)?.key).to_string()),
        "Scatter" => fields::<admin::ScatterRequest>(body),
        "Merge" => fields::<admin::MergeRequest>(body),
        "TransferLeader" => fields::<admin::TransferLeaderRequest>(body),
        "MoveReplica" => fields::<admin::MoveReplicaRequest>(body),
        "Drain" => fields::<admin::DrainRequest>(body),
        "Decommission" => fields::<admin::DecommissionRequest>(body),
        "AbortTransaction" => fields::<inspect::AbortTransactionRequest>(body),
        "VerifyRange" => fields::<admin::VerifyRangeRequest>(body),
        "Create" => fields::<keyspaces::CreateRequest>(body),
        "SetState" => fields::<keyspaces::SetStateRequest>(body),
        "UpdateKeyspaceState" => fields::<keyspacepb::UpdateKeyspaceStateRequest>(body),
        "ScatterRegion" => fields::<pdpb::ScatterRegionRequest>(body),
        "SplitRegions" => split_keys(&decode::<pdpb::SplitRegionsRequest>(body)?.split_keys),
        "SplitAndScatterRegions" => {
            split_keys(&decode::<pdpb::SplitAndScatterRegionsRequest>(body)?.split_keys)
        }
        "UpdateGCSafePoint" => fields::<pdpb::UpdateGcSafePointRequest>(body),
        "AdvanceTxnSafePoint" => fields::<pdpb::AdvanceTxnSafePointRequest>(body),
        "AdvanceGCSafePoint" => fields::<pdpb::AdvanceGcSafePointRequest>(body),
        "SetExternalTimestamp" => fields::<pdpb::SetExternalTimestampRequest>(body),
        // The request holds the hashes of passwords, so only its totals are recorded.
        "ImportPolicy" => {
            let ImportPolicyRequest { policy, replace, dry_run } = decode(body)?;
            let (users, roles) = policy.map(|it| (it.users.len(), it.roles.len()))?;
            Some(format!("{users} users, {roles} roles, replace: {replace}, dry_run: {dry_run}"))
        }
        "SetPassword" => Some(format!("user {:?}", decode::<SetPasswordRequest>(body)?.user)),
        "Change" => match decode::<ChangeRequest>(body)?.change? {
            Change::GrantRight(change) => role_grant("grant", &change),
            Change::RevokeRight(change) => role_grant("revoke", &change),
            change => Some(format!("{change:?}")),
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_audited_without_its_padding() {
        let body = Bytes::from_static(b"\0\0\0\0\x0d\x0a\x05 auth\x12\x04 off");
        assert_eq!(target("/Admin/Config", &body).as_deref(), Some("auth = off"));
    }

    #[tokio::test]
    async fn only_the_first_message_is_passed_on() {
        let (first, second) = (&b"\0\0\0\0\x02\x08\x07"[..], &b"\0\0\0\0\0"[..]);
        let both = Bytes::from([first, second].concat());
        for frame_bytes in 1..=both.len() {
            let frames: Vec<_> =
                both.chunks(frame_bytes).map(|it| Ok::<_, Status>(both.slice_ref(it))).collect();
            let body = Body::new(axum::body::Body::from_stream(futures::stream::iter(frames)));
            let read = first_message(body).await.unwrap();
            assert_eq!(read, first);
            assert_eq!(target("/Admin/Decommission", &read).as_deref(), Some("store: 7"));
        }
    }
}
