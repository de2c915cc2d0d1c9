//! [`Gate`]: runs the checks of a request in order, and then its route. A route without a rule cannot be reached.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use cribwork_auth::AuthMode;
use cribwork_auth::rules::{Rule, console_routes_at};
use cribwork_server::{ConsoleConfig, ConsoleMode, Visitor};
use cribwork_types::RuntimeExt;
use http::header::ALLOW;
use http::request::Parts;
use http::{Method, StatusCode};
use tower::ServiceExt;

use super::sessions::Sessions;
use super::{browser, limits, login};
use crate::assets::HOME;
use crate::error::ApiError;
use crate::viewer::Profile;

/// Time limit of a handler. Each has shorter limits of its own.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(60);
/// The routes at and under this path return stored values.
const KEYS_PATH: &str = "/api/v1/keys";
/// The routes under this path exist only in the demo.
const DEMO_PATH: &str = "/api/v1/demo";

/// The console's routes, behind its checks.
pub(crate) struct Gate {
    pub(crate) config: ConsoleConfig,
    pub(crate) sessions: Arc<Sessions>,
    router: Router,
}

impl Gate {
    pub(crate) fn new(config: ConsoleConfig, routes: Router, profile: Profile) -> Self {
        let sessions = Arc::new(Sessions::new(profile));
        let router = routes
            .merge(login::routes(sessions.clone()))
            .fallback(|| async { ApiError::no_route() });
        Self { config, sessions, router }
    }

    /// Checks that the console serves a client at all. A trial of `auth` refuses nothing, so it counts as off.
    pub(crate) fn check_reach(&self, auth: AuthMode, is_local: bool) -> Result<(), ApiError> {
        match self.config.mode {
            ConsoleMode::Off => Err(ApiError::new(
                StatusCode::NOT_FOUND,
                "CW-CONSOLE-OFF",
                "the console is turned off on this node",
                "restart the node without --console off",
            )),
            ConsoleMode::Auto if auth != AuthMode::On && !is_local => Err(ApiError::forbidden(
                "CW-CONSOLE-LOOPBACK-ONLY",
                "while auth is not on, the console serves only clients on the loopback interface",
                "use an SSH tunnel, turn auth on, or start the node with --console open",
            )),
            ConsoleMode::Auto | ConsoleMode::Open => Ok(()),
        }
    }

    pub(crate) async fn respond(self: Arc<Self>, visitor: Visitor, request: Request) -> Response {
        let mut response = self.run(visitor, request).await.into_response();
        browser::protect(response.headers_mut());
        response
    }

    async fn run(&self, visitor: Visitor, request: Request) -> Result<Response, ApiError> {
        let (mut head, body) = request.into_parts();
        let routes = console_routes_at(head.uri.path());
        let is_demo = self.sessions.profile == Profile::Demo;
        if routes.is_empty() || (!is_demo && head.uri.path().starts_with(DEMO_PATH)) {
            return Err(ApiError::no_route());
        }
        self.check_source(&visitor, &head)?;
        let method = if head.method == Method::HEAD { "GET" } else { head.method.as_str() };
        let Some(&(_, route, rule)) = routes.iter().find(|route| route.0 == method) else {
            return Ok(wrong_method(routes.iter().map(|route| route.0).collect()));
        };
        if head.method == Method::POST {
            browser::check_post(&head.headers)?;
        }
        let runtime = visitor.node().runtime().clone();
        // The body comes first, so that a client cannot outlast its session by delaying it.
        let body = limits::read_body(&*runtime, body).await?;
        if rule != Rule::Open {
            self.admit(&visitor, &mut head, route, rule)?;
        }
        head.extensions.insert(visitor);
        let handled = self.router.clone().oneshot(Request::from_parts(head, Body::from(body)));
        runtime.timeout(HANDLER_TIMEOUT, handled).await.map(IntoResponse::into_response).map_err(
            |_| {
                let hint = "a change may still take effect; check with `cribwork status`";
                ApiError::unavailable("the request timed out", hint)
            },
        )
    }

    /// Checks where a request comes from.
    fn check_source(&self, visitor: &Visitor, head: &Parts) -> Result<(), ApiError> {
        let node = visitor.node();
        self.check_reach(node.auth_mode(), visitor.is_local())?;
        limits::check_head(head)?;
        browser::check_host(&head.headers, node.address(), &self.config.hosts)?;
        let is_page = matches!(head.uri.path().trim_end_matches('/'), "" | HOME);
        browser::check_site(&head.headers, visitor.has_tls(), is_page)
    }

    /// Checks the request's user against `rule`, and attaches it.
    fn admit(
        &self,
        visitor: &Visitor,
        head: &mut Parts,
        route: &str,
        rule: Rule,
    ) -> Result<(), ApiError> {
        let login = self.sessions.login_of(visitor, &head.headers);
        let Some(viewer) = self.sessions.viewer(visitor, login.as_ref()) else {
            visitor.audit_refusal(route, "no login and no certificate");
            return Err(ApiError::login_required());
        };
        Visitor::authorize(viewer.caller(), rule, route)?;
        if (head.method == Method::POST && !viewer.has_full_console())
            || (route.starts_with(KEYS_PATH) && !viewer.may_browse_keys())
        {
            return Err(ApiError::forbidden(
                "CW-CONSOLE-NEEDS-AUTH",
                "the console makes changes and shows stored data only while auth is on",
                "use the command line, or turn auth on",
            ));
        }
        head.extensions.insert(viewer);
        Ok(())
    }
}

fn wrong_method(allowed: Vec<&str>) -> Response {
    let error = ApiError::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "CW-CONSOLE-METHOD",
        "this route does not support the request's method",
        &format!("use {}", allowed.join(" or ")),
    );
    ([(ALLOW, allowed.join(", "))], error).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_machines_need_auth_or_the_mode_open() {
        let reaches = |mode, is_local| {
            let mut gate = Gate::new(ConsoleConfig::default(), Router::new(), Profile::Node);
            gate.config.mode = mode;
            [AuthMode::Off, AuthMode::Trial, AuthMode::On]
                .map(|auth| gate.check_reach(auth, is_local).is_ok())
        };
        assert_eq!(reaches(ConsoleMode::Auto, true), [true; 3]);
        assert_eq!(reaches(ConsoleMode::Auto, false), [false, false, true]);
        assert_eq!(reaches(ConsoleMode::Open, false), [true; 3]);
        assert_eq!(reaches(ConsoleMode::Off, true), [false; 3]);
    }

    #[test]
    fn dev_shows_keys_only_on_the_loopback() {
        assert_eq!(
            [true, false].map(|it| Profile::Dev.for_client(it)),
            [Profile::Dev, Profile::Node]
        );
    }

    #[test]
    fn a_rule_covers_exactly_its_path() {
        let found = |path: &str| console_routes_at(path).first().map(|route| route.1);
        assert_eq!(found("/api/v1/ranges/7/log"), Some("/api/v1/ranges/{id}/log"));
        for path in
            ["", "/api/v1/ranges/", "/api/v1/ranges//log", "/ui/../api/v1/keys", "/api/v1/%6beys"]
        {
            assert_eq!(found(path), None, "{path}");
        }
    }
}
