//! Identifies the caller of each call on an etcd port, and checks the method's rule.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use cribwork_auth::accounts::TOKEN_PREFIX;
use cribwork_auth::audit::Outcome;
use cribwork_auth::rules::{self, Rule};
use cribwork_auth::{AuthMode, Caller, Denied, Right, Tenant, token};
use cribwork_etcd::{Freshness, Users};
use cribwork_rpc::{OverTls, ServerError};
use cribwork_security::policy::{Credentials, TokenUser, refusal};
use cribwork_security::{Guard, Session};
use cribwork_types::namespace::Name;
use http::{HeaderMap, Request};
use http_body::Frame;
use tonic::body::Body;
use tonic::{Code, Status};

use super::errors::{Known, status};
use crate::host::Host;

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

/// A decision on a call that is not refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Admitted,
    /// It depends on the namespace's current users. [`admit_after_refresh`] decides.
    AfterRefresh,
}

/// True for the methods that only the namespace's root may call. The services check all others.
fn needs_root(path: &str) -> bool {
    let method = path.strip_prefix("/etcdserverpb.Maintenance/");
    method.is_some_and(|it| !matches!(it, "Status" | "Alarm"))
}

/// Checks a call, and attaches its session, its credentials, and the caller whose rights in the cluster apply.
pub(crate) fn admit(
    node: &dyn Host,
    name: &Name,
    session: &Arc<Session>,
    request: &mut Request<Body>,
) -> Result<Admission, Status> {
    attach(session, request);
    let etcd = match node.etcd() {
        Ok(etcd) => etcd,
        // The node cannot verify such a token yet, so its client should try again.
        Err(error) if token_of(request.headers()).is_some_and(is_of_namespace) => {
            return Err(error.into());
        }
        Err(error) => return admit_by_cluster(node, session, request).and(Err(error.into())),
    };
    let is_for_root = needs_root(request.uri().path());
    let needs_refresh =
        is_for_root || may_manage_as_namesake(node.guard(), session, request).is_some();
    if needs_refresh || is_outsider(node.guard(), session, request) {
        let users = etcd.users(name, request.extensions());
        if !needs_refresh && admit_outsider(node.guard(), name, session, &users, request) {
            return Ok(Admission::Admitted);
        } else if users.are_possible() {
            return Ok(Admission::AfterRefresh);
        }
    }
    admit_by_cluster(node, session, request).map(|()| Admission::Admitted)
}

/// Decides on a call that [`admit`] has deferred.
pub(crate) async fn admit_after_refresh(
    node: &dyn Host,
    name: &Name,
    session: &Arc<Session>,
    request: &mut Request<Body>,
) -> Result<(), Status> {
    let etcd = node.etcd()?;
    let users = etcd.users(name, request.extensions());
    let table = users.refresh(Freshness::Available).await;
    let is_namesake = may_manage_as_namesake(node.guard(), session, request).is_some_and(|needs_role| {
        matches!(users.sender(&users.cached()), Ok(Some(it)) if it.permissions.is_root || !needs_role)
    });
    if !is_namesake && !is_outsider(node.guard(), session, request) {
        admit_by_cluster(node, session, request)?;
    } else if !admit_outsider(node.guard(), name, session, &users, request) {
        // The client may be a user after all, or should learn that it can log in.
        admit_by_cluster(node, session, request).map_err(|refusal| match &table {
            Ok(table) => users.sender(table).err().unwrap_or(refusal),
            Err(_) if token_of(request.headers()).is_none() => refusal,
            Err(unavailable) => unavailable.clone(),
        })?;
    }
    match request.uri().path() {
        path if needs_root(path) => {
            etcd.users(name, request.extensions()).check_root(path, &*table?)
        }
        _ => Ok(()),
    }
}

/// Attaches only what the call's service needs, because an extension costs allocations.
fn attach(session: &Arc<Session>, request: &mut Request<Body>) {
    let certified = match session.port_client() {
        Some(client) => client.user.as_deref(),
        None => session.credentials().has_certificate().then(|| session.user()),
    };
    let token = token_of(request.headers());
    if token.is_some() || certified.is_some() {
        let credentials = cribwork_etcd::Credentials::new(token, certified);
        request.extensions_mut().insert(credentials);
    }
    if request.uri().path().starts_with(AUTH_PATH) {
        request.extensions_mut().insert(session.clone());
    }
    if session.has_tls() {
        request.extensions_mut().insert(OverTls);
    }
}

/// True if the port's own authority has issued the client's certificate. That admits it to the namespace.
pub(super) fn is_certified_by_port(session: &Session) -> bool {
    session.port_client().is_some_and(|client| client.is_certified)
}

/// True unless the connection is plaintext, and the cluster requires TLS.
pub(super) fn has_allowed_transport(guard: &Guard, session: &Session) -> bool {
    session.has_tls() || guard.check_level(session, Rule::User).is_ok()
}

fn is_of_namespace(token: &[u8]) -> bool {
    token.starts_with(TOKEN_PREFIX.as_bytes())
}

/// True if the cluster does not know the caller, who may still be a user of the namespace.
fn is_outsider(guard: &Guard, session: &Session, request: &Request<Body>) -> bool {
    if !guard.is_active() || !guard.takes_passwords(session) || is_certified_by_port(session) {
        return false;
    }
    let is_unknown = match token_of(request.headers()) {
        Some(token) => is_of_namespace(token),
        None => {
            guard.check_level(session, Rule::User).is_err()
                || guard.authorizer.caller(session).tenant().is_some_and(|it| it.is_locked_out())
        }
    };
    is_unknown
        && has_allowed_transport(guard, session)
        && rules::of_etcd_method(request.uri().path()).is_some_and(|rule| rule != Rule::Open)
}

/// Whether a user of the cluster makes a managing call as the namespace's user that its certificate also names, if
/// there is one. It is `Some(true)` if only with the role `root`. The services decide this for requests on keys.
fn may_manage_as_namesake(
    guard: &Guard,
    session: &Session,
    request: &Request<Body>,
) -> Option<bool> {
    let path = request.uri().path();
    let is_for_root = needs_root(path);
    if !(is_for_root || path.starts_with(AUTH_PATH))
        || rules::of_etcd_method(path)? == Rule::Open
        || token_of(request.headers()).is_some()
        || is_certified_by_port(session)
        || guard.check_level(session, Rule::User).is_err()
    {
        return None;
    }
    let tenant = guard.authorizer.caller(session).tenant()?;
    let is_admin = tenant.restriction()?.check_cluster(Right::Admin).is_ok();
    (is_for_root || !is_admin).then_some(is_for_root)
}

/// Admits the caller if this node knows it as a user of the namespace. The services check that it still is one.
fn admit_outsider(
    guard: &Guard,
    name: &Name,
    session: &Session,
    users: &Users,
    request: &mut Request<Body>,
) -> bool {
    let table = users.cached();
    let credentials = request.extensions_mut().get_mut::<cribwork_etcd::Credentials>();
    let (Ok(Some(user)), Some(credentials)) = (users.sender(&table), credentials) else {
        return false;
    };
    credentials.outsider = Some(audited_as(guard, session, name, user.name));
    session.record_namespace_client();
    true
}

/// A user of a namespace, as the audit log names it.
pub(super) fn audited_as(guard: &Guard, session: &Session, name: &Name, user: &str) -> Caller {
    guard.authorizer.authority.caller(session.identity(&format!("{name}/{user}")))
}

fn admit_by_cluster(
    node: &dyn Host,
    session: &Session,
    request: &mut Request<Body>,
) -> Result<(), Status> {
    if is_certified_by_port(session)
        && (token_of(request.headers()).is_none_or(is_of_namespace)
            || !node.guard().takes_passwords(session))
    {
        session.record_namespace_client();
        return Ok(());
    }
    if !node.guard().is_active() {
        return Ok(());
    }
    let (caller, by_token) = identify(node, session, request).map_err(status)?;
    let extensions = request.extensions_mut();
    extensions.insert(caller);
    if let Some(user) = by_token {
        extensions.insert(user.clone());
        if !OPEN_ENDED.contains(&request.uri().path()) {
            let body = std::mem::take(request.body_mut());
            *request.body_mut() = Body::new(TokenBody { body, guard: node.guard().clone(), user });
        }
    }
    Ok(())
}

fn identify(
    node: &dyn Host,
    session: &Session,
    request: &Request<Body>,
) -> Result<(Caller, Option<TokenUser>), ServerError> {
    let (guard, path) = (node.guard(), request.uri().path());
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
            let password = token::verify(&policy, token, node.runtime().wall_ms());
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
