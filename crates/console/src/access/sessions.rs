//! Login links, sessions and their cookie. They live in the node's memory, so login needs no quorum.

use std::time::Duration;

use cookie::{Cookie, SameSite};
use cribwork_rpc::ServerError;
use cribwork_server::{Login, NodeHandle, Visitor};
use http::HeaderMap;
use http::header::COOKIE;
use parking_lot::Mutex;

use super::browser::{host_of, split_port};
use super::tokens::Tokens;
use crate::viewer::{Profile, Viewer};

pub(crate) const LINK_LIFETIME: Duration = Duration::from_secs(5 * 60);
const LINKS_MAX: usize = 256;
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
const SESSIONS_MAX: usize = 1024;
const TOKEN_BYTES: usize = 32;

/// The console's open links and sessions.
pub(crate) struct Sessions {
    links: Mutex<Tokens<Login>>,
    open: Mutex<Tokens<Login>>,
    pub(super) profile: Profile,
}

/// Stores `login` under a new token. The operating system provides it, because the runtime's numbers are not secret.
fn issue(
    tokens: &Mutex<Tokens<Login>>,
    node: &NodeHandle,
    login: &Login,
) -> Result<String, ServerError> {
    let mut bytes = [0_u8; TOKEN_BYTES];
    getrandom::fill(&mut bytes)
        .map_err(|error| ServerError::Config(format!("cannot create a token: {error}")))?;
    let token = hex::encode(bytes);
    tokens.lock().insert(&token, login.user(), login.clone(), node.runtime().wall_ms());
    Ok(token)
}

fn now_ms(visitor: &Visitor) -> u64 {
    visitor.node().runtime().wall_ms()
}

/// Browsers share cookies between the ports of a host, so each port has its own name.
fn cookie_name(headers: &HeaderMap, has_tls: bool) -> String {
    let prefix = if has_tls { "__Host-" } else { "" };
    format!("{prefix}cribwork-{}", split_port(host_of(headers)).1.unwrap_or_default())
}

/// The token in a request's cookie.
pub(super) fn token_of(headers: &HeaderMap, has_tls: bool) -> Option<String> {
    let name = cookie_name(headers, has_tls);
    headers.get_all(COOKIE).iter().find_map(|line| {
        // The cookies of other programs on this host need not be ASCII.
        let line = String::from_utf8_lossy(line.as_bytes());
        let own = Cookie::split_parse(&*line).flatten().find(|cookie| cookie.name() == name)?;
        Some(own.value().to_owned())
    })
}

fn new_cookie(headers: &HeaderMap, has_tls: bool, token: String) -> Cookie<'static> {
    let builder = Cookie::build((cookie_name(headers, has_tls), token));
    builder.path("/").http_only(true).secure(has_tls).same_site(SameSite::Strict).build()
}

impl Sessions {
    pub(super) fn new(profile: Profile) -> Self {
        Self {
            links: Mutex::new(Tokens::new(LINKS_MAX, LINK_LIFETIME)),
            open: Mutex::new(Tokens::new(SESSIONS_MAX, SESSION_LIFETIME)),
            profile,
        }
    }

    /// Adds a single-use token for `login` to the console's `url`. It is in the fragment, which no proxy or log sees.
    pub(crate) fn link(
        &self,
        url: &str,
        node: &NodeHandle,
        login: &Login,
    ) -> Result<String, ServerError> {
        Ok(format!("{url}#/login?token={}", issue(&self.links, node, login)?))
    }

    /// Uses up the token of a link.
    pub(super) fn redeem(&self, visitor: &Visitor, token: &str) -> Option<Login> {
        self.links.lock().take(token, now_ms(visitor))
    }

    /// Starts a session in place of the request's, and returns the value of `Set-Cookie`.
    pub(super) fn start(
        &self,
        visitor: &Visitor,
        headers: &HeaderMap,
        login: &Login,
    ) -> Result<String, ServerError> {
        self.end(visitor, headers);
        let token = issue(&self.open, visitor.node(), login)?;
        Ok(new_cookie(headers, visitor.has_tls(), token).to_string())
    }

    /// Ends the request's session, and returns the value of `Set-Cookie`.
    pub(super) fn end(&self, visitor: &Visitor, headers: &HeaderMap) -> String {
        if let Some(token) = token_of(headers, visitor.has_tls()) {
            self.open.lock().take(&token, now_ms(visitor));
        }
        let mut cookie = new_cookie(headers, visitor.has_tls(), String::new());
        cookie.make_removal();
        cookie.to_string()
    }

    /// The login of the request's session, if that is still valid.
    pub(super) fn login_of(&self, visitor: &Visitor, headers: &HeaderMap) -> Option<Login> {
        let token = token_of(headers, visitor.has_tls())?;
        let login = self.open.lock().get(&token, now_ms(visitor)).cloned();
        login.filter(|login| visitor.caller_of(login).is_some())
    }

    /// The request's user; `None` if it must log in. A login takes precedence over a certificate.
    pub(super) fn viewer(&self, visitor: &Visitor, login: Option<&Login>) -> Option<Viewer> {
        let caller = login.map_or_else(|| visitor.caller(), |login| visitor.caller_of(login))?;
        Some(Viewer::new(
            visitor.node().clone(),
            caller,
            self.profile.for_client(visitor.is_local()),
        ))
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn each_port_reads_its_own_cookie() {
        let line = b"x=\xff; ;junk; cribwork-1=a; cribwork-2=b; __Host-cribwork-2=c";
        let mut headers = HeaderMap::new();
        headers.insert(COOKIE, HeaderValue::from_bytes(line).unwrap());
        assert_eq!(token_of(&headers, false), None);
        headers.insert("host", HeaderValue::from_static("[::1]:2"));
        assert_eq!([false, true].map(|has_tls| token_of(&headers, has_tls).unwrap()), ["b", "c"]);
    }
}
