//! Defences against other web sites that a user's browser has open. They are pure functions of the headers.

use std::net::{Ipv4Addr, Ipv6Addr};

use http::header::{CACHE_CONTROL, CONTENT_TYPE, HOST, ORIGIN};
use http::{HeaderMap, HeaderValue, StatusCode};

use crate::error::ApiError;

/// A page of another origin cannot send this header without a CORS preflight, which the console refuses.
const CONSOLE_HEADER: &str = "x-cribwork-console";

const RESPONSE_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; \
         base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    // With `no-referrer`, a browser may send `Origin: null` with the console's own requests.
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// Adds the headers that every response has.
pub(super) fn protect(headers: &mut HeaderMap) {
    for (name, value) in RESPONSE_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
}

/// The request's `Host`; empty unless it has exactly one.
pub(super) fn host_of(headers: &HeaderMap) -> &str {
    let mut hosts = headers.get_all(HOST).iter();
    match (hosts.next(), hosts.next()) {
        (Some(host), None) => host.to_str().unwrap_or_default(),
        _ => "",
    }
}

/// Splits `NAME[:PORT]`. An invalid port stays a part of the name.
pub(super) fn split_port(host: &str) -> (&str, Option<u16>) {
    let split =
        host.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse::<u16>().ok()?)));
    split.map_or((host, None), |(name, port)| (name, Some(port)))
}

/// Refuses a `Host` that another site could have pointed at this node (DNS rebinding).
pub(super) fn check_host(
    headers: &HeaderMap,
    advertised: &str,
    configured: &[String],
) -> Result<(), ApiError> {
    let name = split_port(host_of(headers)).0;
    let is_address = match name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(inner) => inner.parse::<Ipv6Addr>().is_ok(),
        None => name.parse::<Ipv4Addr>().is_ok(),
    };
    let mut known =
        configured.iter().map(String::as_str).chain(["localhost", split_port(advertised).0]);
    if is_address || known.any(|it| it.eq_ignore_ascii_case(name)) {
        return Ok(());
    }
    Err(ApiError::forbidden(
        "CW-CONSOLE-HOST",
        format!("the console does not accept the host {name:?}"),
        "use the node's IP address, or start the node with --console-host NAME",
    ))
}

fn cross_site(message: &str, hint: &str) -> ApiError {
    ApiError::forbidden("CW-CONSOLE-CROSS-SITE", message, hint)
}

/// Refuses a request that a page of another origin has caused. Such a page may only link to a route that `is_page`.
pub(super) fn check_site(
    headers: &HeaderMap,
    has_tls: bool,
    is_page: bool,
) -> Result<(), ApiError> {
    let is_own = |origin: &HeaderValue| {
        let (scheme, host) =
            origin.to_str().ok().and_then(|it| it.split_once("://")).unwrap_or_default();
        // A proxy may terminate TLS in front of a plaintext port.
        (scheme == "https" || (scheme == "http" && !has_tls))
            && host.eq_ignore_ascii_case(host_of(headers))
    };
    let is_link = is_page && headers.get("sec-fetch-dest").is_some_and(|it| it == "document");
    let is_direct =
        headers.get_all("sec-fetch-site").iter().all(|it| it == "same-origin" || it == "none");
    match headers.get_all(ORIGIN).iter().all(is_own) && (is_direct || is_link) {
        true => Ok(()),
        false => Err(cross_site(
            "the request comes from another site",
            "open the console directly; a proxy must pass the Host header on unchanged",
        )),
    }
}

/// Refuses a `POST` that an HTML form could have sent.
pub(super) fn check_post(headers: &HeaderMap) -> Result<(), ApiError> {
    if !headers.contains_key(CONSOLE_HEADER) {
        return Err(cross_site(
            "a POST needs the console's header",
            "send `X-Cribwork-Console: 1`",
        ));
    }
    let media_type = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok()?.split(';').next());
    match media_type.is_some_and(|it| it.trim().eq_ignore_ascii_case("application/json")) {
        true => Ok(()),
        false => Err(ApiError::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "CW-CONSOLE-MEDIA-TYPE",
            "the body of a POST must be JSON",
            "send `Content-Type: application/json`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, HeaderValue::from_str(value).unwrap());
        }
        headers
    }

    #[test]
    fn only_addresses_and_known_names_are_hosts() {
        let passes =
            |headers: HeaderMap| check_host(&headers, "db.test:1", &["ui.test".to_owned()]).is_ok();
        for host in
            ["127.0.0.1", "192.0.2.1:80", "[::1]", "[::1]:9", "LocalHost:1", "db.test:2", "ui.test"]
        {
            assert!(passes(headers(&[("host", host)])), "{host}");
        }
        for host in [
            "",
            "x.test",
            "127.0.0.1.x.test",
            "x.db.test",
            "localhost:1@x.test",
            "[x]",
            "localhost:x",
        ] {
            assert!(!passes(headers(&[("host", host)])), "{host}");
        }
        assert!(!passes(headers(&[])));
        assert!(!passes(headers(&[("host", "localhost"), ("host", "x.test")])));
    }

    #[test]
    fn the_origin_must_have_the_same_host_and_port() {
        let passes = |origin: &str| {
            let headers = headers(&[("host", "a:1"), ("origin", origin)]);
            [false, true].map(|has_tls| check_site(&headers, has_tls, false).is_ok())
        };
        assert_eq!(passes("https://a:1"), [true, true]);
        assert_eq!(passes("http://a:1"), [true, false]);
        for origin in ["null", "", "https://a", "https://a:11", "https://b:1", "ftp://a:1"] {
            assert_eq!(passes(origin), [false, false], "{origin}");
        }
    }

    #[test]
    fn another_site_may_only_link_to_the_page() {
        let passes = |site: &str, destination: &str| {
            let headers = headers(&[("sec-fetch-site", site), ("sec-fetch-dest", destination)]);
            [false, true].map(|is_page| check_site(&headers, false, is_page).is_ok())
        };
        assert_eq!(passes("same-origin", "empty"), [true, true]);
        assert_eq!(passes("none", "document"), [true, true]);
        assert_eq!(passes("cross-site", "document"), [false, true]);
        assert_eq!(passes("same-site", "iframe"), [false, false]);
    }
}
