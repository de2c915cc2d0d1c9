//! Identifies the caller of each call on an etcd port, and checks the method's rule.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use cribwork_auth::audit::Outcome;
use cribwork_auth::rules::{self, Rule};
use cribwork_auth::{AuthMode, Caller, Denied, Right, Tenant, token};
use cribwork_rpc::{OverTls, ServerError};
use http::{HeaderMap, Request};
use http_body::Frame;
use tonic::body::Body;
use tonic::{Code, Status};

use super::errors::{Known, status};
use crate::security::policy::{Credentials, TokenUser, refusal};
use crate::security::{Guard, Session};
use crate::state::NodeState;

/// What the paths of the `Auth` service start with.
pub(super) const AUTH_PATH: &str = "/etcdserverpb.Auth/";
/// The calls that may stay open for any time. They end when their user's password does.
const OPEN_ENDED: [&str; 5] = [
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/v3lockpb.Lock/Lock",
    "/v3electionpb.Election/Campaign",
    "/v3electionpb.Election/Observe",
];

/// The body of a request with a token. It fails once the token's password has ended, so that a client cannot send its
/// headers early and its request after that.
struct TokenBody {
    body: Body,
    guard: Arc<Guard>,
    user: TokenUser,
}

impl http_body::Body for TokenBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if frame.is_ready() && self.user.has_ended(&self.guard.policy()) {
            return Poll::Ready(Some(Err(Known::InvalidToken.into())));
        }
        frame
    }
}

/// Checks a call, and attaches its session and the caller whose rights apply.
pub(crate) fn admit(
    node: &NodeState,
    session: &Arc<Session>,
    request: &mut Request<Body>,
) -> Result<(), Status> {
    if !node.guard.is_active() {
        // No other service needs the session, and an extension costs allocations.
        if request.uri().path().starts_with(AUTH_PATH) {
            request.extensions_mut().insert(session.clone());
        }
        return Ok(());
    }
    let (caller, by_token) = identify(node, session, request).map_err(status)?;
    let extensions = request.extensions_mut();
    extensions.insert(session.clone());
    extensions.insert(caller);
    if session.has_tls() {
        extensions.insert(OverTls);
    }
    if let Some(user) = by_token {
        extensions.insert(user.clone());
        if !OPEN_ENDED.contains(&request.uri().path()) {
            let body = std::mem::take(request.body_mut());
            *request.body_mut() = Body::new(TokenBody { body, guard: node.guard.clone(), user });
        }
    }
    Ok(())
}

fn identify(
    node: &NodeState,
    session: &Session,
    request: &Request<Body>,
) -> Result<(Caller, Option<TokenUser>), ServerError> {
    let (guard, path) = (&*node.guard, request.uri().path());
    let own = guard.authorizer.caller(session);
    let Some(rule) = rules::of_etcd_method(path) else {
        // A failure is logged, and the refusal stands.
        _ = own.audit("unknown", "", Outcome::Refused);
        // Clients fall back to older methods only after this status.
        let (why, hint) = ("no rule allows this method", "this server does not support it");
        return Err(refusal(Code::Unimplemented, Denied::CODE, why, hint));
    };
    // A client that logs in again still sends the token that was refused.
    let token = token_of(request.headers())
        .filter(|_| rule != Rule::Open && guard.takes_passwords(session));
    let (caller, by_token) = match token {
        None => {
            let admitted = guard.admit_method(session, rule, path);
            admitted.map_err(|error| without_token(guard, session, error))?;
            (own.clone(), None)
        }
        Some(token) => {
            let policy = guard.policy();
            let password = token::verify(&policy, token, node.runtime.wall_ms());
            let Some(password) = password.filter(|_| session.has_tls()) else {
                _ = own.audit(path, "the token is not valid", Outcome::Refused);
                return Err(Known::InvalidToken.into());
            };
            let stays_open = OPEN_ENDED.contains(&path);
            let admitted = guard.admit_login(session, password, rule, path, stays_open);
            (admitted.map_err(in_etcd_terms)?, Some(TokenUser::of(password)))
        }
    };
    // The `Auth` service records the calls that need `admin`, with their targets.
    if rule == Rule::Cluster(Right::Operate) {
        caller.audit(path, "", Outcome::Started)?;
    }
    Ok((caller, by_token))
}

/// gRPC clients send their token in `token`, and JSON clients in `authorization`.
fn token_of(headers: &HeaderMap) -> Option<&[u8]> {
    let value = headers.get("token").or_else(|| headers.get(http::header::AUTHORIZATION))?;
    let token = value.as_bytes().strip_prefix(b"Bearer ").unwrap_or(value.as_bytes());
    (!token.is_empty()).then_some(token)
}

pub(super) fn in_etcd_terms(error: ServerError) -> ServerError {
    match error.grpc_code() {
        Code::PermissionDenied => Known::PermissionDenied.into(),
        _ => error,
    }
}

/// The refusal of a call without a token. If a password would help, it tells the client to log in.
fn without_token(guard: &Guard, session: &Session, error: ServerError) -> ServerError {
    let should_log_in = match error.grpc_code() {
        // The TLS level has refused the call.
        Code::Unauthenticated => {
            session.credentials() == Credentials::Anonymous
                && (guard.authorizer.mode() != AuthMode::Off
                    || !guard.policy().passwords.is_empty())
        }
        Code::PermissionDenied => {
            let tenant = guard.authorizer.caller(session).tenant();
            !session.credentials().has_certificate()
                && tenant.as_ref().is_some_and(Tenant::is_locked_out)
        }
        _ => false,
    };
    if should_log_in { Known::UserEmpty.into() } else { in_etcd_terms(error) }
}
