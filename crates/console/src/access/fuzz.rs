//! Fuzzes what the console parses before it knows the user.

use cribwork_auth::rules::console_routes_at;
use cribwork_fuzz::{Shape, target};
use http::{HeaderMap, HeaderValue};

use super::browser::{check_host, check_post, check_site, host_of};
use super::login::Credentials;
use super::sessions::token_of;
use crate::extract::JsonBody;

/// An input has one line each for the path, the body and these headers.
const HEADERS: [&str; 6] =
    ["host", "origin", "cookie", "content-type", "x-cribwork-console", "sec-fetch-site"];

#[test]
fn console_requests() {
    let seeds = [
        "/api/v1/login\n{\"token\":\"00\"}\n[::1]:1\nhttp://[::1]:1\ncribwork-1=a\napplication/json\n1\nnone",
        "/api/v1/ranges/7/log\n{\"user\":\"a\",\"password\":\"b\"}\nlocalhost\nhttps://localhost\na=b; c",
    ];
    let words = ["127.0.0.1", "foreign", "://", ":65536", "@", "/..", "\\ud800", "null"];
    target("console_requests").seeds(seeds).words(words).memory_per_byte(64).run(|bytes| {
        let mut lines = bytes.split(|byte| *byte == b'\n');
        let routes = console_routes_at(&String::from_utf8_lossy(lines.next().unwrap_or_default()));
        assert!(routes.iter().all(|route| route.1 == routes[0].1), "a path has one route");
        let has_body = JsonBody::<Credentials>::parse(lines.next().unwrap_or_default()).is_ok();
        let mut headers = HeaderMap::new();
        for (name, line) in HEADERS.into_iter().zip(lines) {
            if let Ok(value) = HeaderValue::from_bytes(line) {
                headers.insert(name, value);
            }
        }
        let checks = [
            check_host(&headers, "db:1", &[]),
            check_site(&headers, false, false),
            check_post(&headers),
        ];
        assert!(checks[0].is_err() || !host_of(&headers).contains("foreign"));
        let codes = checks.map(|check| check.map_err(|error| error.code));
        Shape::of(&(routes.len(), has_body, codes, token_of(&headers, false).is_some()))
    });
}
