//! The routes `session`, `login` and `logout`.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use cribwork_auth::audit::Outcome;
use cribwork_auth::{AuthMode, Right};
use cribwork_server::{Login, PasswordCheck, Visitor};
use http::header::SET_COOKIE;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::sessions::Sessions;
use crate::error::ApiError;
use crate::extract::JsonBody;
use crate::viewer::{Profile, Viewer};

const LOGIN_PATH: &str = "/api/v1/login";

/// Either a user with its password, or the token of a link.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Credentials {
    user: Option<String>,
    password: Option<String>,
    token: Option<String>,
}

pub(super) fn routes(sessions: Arc<Sessions>) -> Router {
    Router::new()
        .route("/api/v1/session", get(session))
        .route(LOGIN_PATH, post(log_in))
        .route("/api/v1/logout", post(log_out))
        .with_state(sessions)
}

/// Who the client is, and what the pages should offer it.
fn describe(sessions: &Sessions, visitor: &Visitor, login: Option<&Login>) -> Json<Value> {
    let viewer = sessions.viewer(visitor, login);
    let viewer = viewer.as_ref();
    let method = match login {
        Some(login) if login.is_by_password() => "password",
        Some(_) => "link",
        None if visitor.has_certificate() => "certificate",
        None => "none",
    };
    let auth = match visitor.node().auth_mode() {
        AuthMode::Off => "off",
        AuthMode::Trial => "trial",
        AuthMode::On => "on",
    };
    let may_change = |right| viewer.is_some_and(|it| it.has_full_console() && it.has(right));
    Json(json!({
        "authenticated": viewer.is_some(),
        "user": viewer.map(Viewer::user),
        "method": method,
        "auth": auth,
        "password_login": visitor.can_use_password(),
        "may_monitor": viewer.is_some_and(|it| it.has(Right::Monitor)),
        "may_hold": viewer.is_some_and(|it| it.has(Right::Hold)),
        "may_operate": may_change(Right::Operate),
        "may_admin": may_change(Right::Admin),
        "may_browse_keys": viewer.is_some_and(Viewer::may_browse_keys),
        "demo": sessions.profile == Profile::Demo,
        "version": viewer.map(|_| env!("CARGO_PKG_VERSION")),
        "node": viewer.map(|it| it.node().address()),
    }))
}

async fn session(
    State(sessions): State<Arc<Sessions>>,
    Extension(visitor): Extension<Visitor>,
    headers: HeaderMap,
) -> Json<Value> {
    describe(&sessions, &visitor, sessions.login_of(&visitor, &headers).as_ref())
}

fn failed(message: &str) -> ApiError {
    let hint = "`cribwork console` prints a new login link";
    ApiError::new(StatusCode::UNAUTHORIZED, "CW-CONSOLE-LOGIN-FAILED", message, hint)
}

async fn by_password(visitor: &Visitor, user: &str, password: String) -> Result<Login, ApiError> {
    match visitor.check_password(LOGIN_PATH, user, password).await? {
        PasswordCheck::Right(login) => Ok(login),
        PasswordCheck::Wrong => Err(failed("the user or the password is wrong")),
        PasswordCheck::TooSoon(pause) => Err(ApiError::new(
            StatusCode::TOO_MANY_REQUESTS,
            "CW-CONSOLE-TOO-SOON",
            "too many wrong passwords for this user",
            &format!("try again in {} s", pause.as_secs() + 1),
        )),
    }
}

async fn log_in(
    State(sessions): State<Arc<Sessions>>,
    Extension(visitor): Extension<Visitor>,
    headers: HeaderMap,
    JsonBody(credentials): JsonBody<Credentials>,
) -> Result<Response, ApiError> {
    let Credentials { user, password, token } = credentials;
    // This comes first, so that a token that was sent in plaintext cannot be used again.
    let linked = token.map(|token| sessions.redeem(&visitor, &token));
    let refuse = |why: &str| {
        visitor.audit_refusal(LOGIN_PATH, why);
        failed(why)
    };
    let login = match (user, password, linked) {
        (Some(_), Some(_), None) | (None, None, Some(_)) if !visitor.is_private() => {
            let hint = "start the node with --certs-dir, and open the console with https";
            return Err(ApiError::forbidden("CW-CONSOLE-NEEDS-TLS", "a login needs TLS", hint));
        }
        (Some(user), Some(password), None) => by_password(&visitor, &user, password).await?,
        (None, None, Some(linked)) => linked
            .ok_or_else(|| refuse("the link has expired, was used, or is for another node"))?,
        _ => {
            let hint = "send either user and password, or token";
            return Err(ApiError::invalid("the login has the wrong fields", hint));
        }
    };
    let caller = visitor
        .caller_of(&login)
        .ok_or_else(|| refuse("the user's credentials are no longer valid"))?;
    // A failure is logged, and does not stop a login.
    _ = caller.audit("login", "console", Outcome::Allowed);
    let cookie = sessions.start(&visitor, &headers, &login)?;
    Ok(([(SET_COOKIE, cookie)], describe(&sessions, &visitor, Some(&login))).into_response())
}

async fn log_out(
    State(sessions): State<Arc<Sessions>>,
    Extension(visitor): Extension<Visitor>,
    headers: HeaderMap,
) -> Response {
    let cookie = sessions.end(&visitor, &headers);
    ([(SET_COOKIE, cookie)], describe(&sessions, &visitor, None)).into_response()
}
