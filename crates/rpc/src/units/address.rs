//! Network addresses and lists of them, as people type or paste them.

use std::net::Ipv6Addr;

/// URL schemes that other tools put before the address of a plain TCP port.
const SCHEMES: [&str; 4] = ["http", "grpc", "tcp", "tikv"];
/// The port of an `http://` URL that names none.
const HTTP_PORT: u16 = 80;

/// Reads `HOST:PORT` or a URL without a path, and returns `HOST:PORT`.
pub fn parse_address(text: &str) -> Result<String, String> {
    let address = without_scheme(text.trim()).and_then(|(scheme, rest)| {
        let authority = rest.trim_end_matches('/');
        match authority.contains(['/', '?', '#']) {
            true => Err("it has a path"),
            false => host_and_port(authority, (scheme == Some("http")).then_some(HTTP_PORT)),
        }
    });
    address.map_err(|why| refusal(text, why))
}

/// Reads a list of addresses. Repeated ones are dropped, and the order is kept.
pub fn parse_addresses(text: &str) -> Result<Vec<String>, String> {
    list(text, parse_address)
}

/// Reads a client's list of nodes. Released clients treat each as an HTTP URL, so a path is ignored, and the port is
/// 80 if none is given.
pub fn parse_endpoints(text: &str) -> Result<Vec<String>, String> {
    list(text, |item| {
        let address = without_scheme(item).and_then(|(scheme, rest)| {
            let authority = rest.split(['/', '?', '#']).next().unwrap_or(rest);
            host_and_port(authority, matches!(scheme, None | Some("http")).then_some(HTTP_PORT))
        });
        address.map_err(|why| refusal(item, why))
    })
}

fn list(text: &str, parse: impl Fn(&str) -> Result<String, String>) -> Result<Vec<String>, String> {
    let items = text.split(|c: char| c == ',' || c == ';' || c.is_whitespace());
    let mut seen = std::collections::BTreeSet::new();
    let mut addresses = Vec::new();
    for item in items.filter(|item| !item.is_empty()) {
        let address = parse(item)?;
        if seen.insert(address.clone()) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

fn refusal(text: &str, why: &str) -> String {
    format!("{text:?} is not HOST:PORT, such as \"127.0.0.1:20160\": {why}")
}

fn without_scheme(text: &str) -> Result<(Option<&'static str>, &str), &'static str> {
    let Some((scheme, rest)) = text.split_once("://") else { return Ok((None, text)) };
    match SCHEMES.into_iter().find(|known| known.eq_ignore_ascii_case(scheme)) {
        Some(known) => Ok((Some(known), rest)),
        None if scheme.eq_ignore_ascii_case("https") => {
            Err("write HOST:PORT; TLS is turned on by --certs-dir")
        }
        None => Err("the URL scheme is not http, grpc, tcp or tikv"),
    }
}

fn host_and_port(text: &str, default_port: Option<u16>) -> Result<String, &'static str> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("the host is missing");
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !text.ends_with(']') => {
            (host, port.parse().map_err(|_| "the port is not a number from 0 to 65535")?)
        }
        _ => (text, default_port.ok_or("the port is missing")?),
    };
    Ok(format!("{}:{port}", checked_host(host)?))
}

fn checked_host(host: &str) -> Result<String, &'static str> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    if bracketed.is_some() || host.contains(':') {
        let inner = bracketed.unwrap_or(host);
        let (address, interface) = inner.split_once('%').unwrap_or((inner, ""));
        return match address.parse::<Ipv6Addr>().is_ok() && interface.chars().all(is_name) {
            true => Ok(format!("[{inner}]")),
            false => Err("the host is neither a name nor an IPv6 address such as [::1]"),
        };
    }
    let numbers: Option<Vec<u64>> = host.split('.').map(|part| part.parse().ok()).collect();
    match host {
        "" => Err("the host is missing"),
        "*" => Ok("0.0.0.0".to_owned()),
        _ if !host.chars().all(is_name) => Err("the host contains an invalid character"),
        _ if numbers.is_some_and(|parts| parts.len() > 4 || is_out_of_range(&parts)) => {
            Err("the host is not an IPv4 address")
        }
        _ => Ok(host.to_owned()),
    }
}

fn is_out_of_range(parts: &[u64]) -> bool {
    parts.len() == 4 && parts.iter().any(|part| *part > 255)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_become_host_and_port() {
        for (text, address) in [
            ("db_1.example:20160", "db_1.example:20160"),
            (" 127.0.0.1:0\r", "127.0.0.1:0"),
            ("http://a:1/", "a:1"),
            ("HTTP://a", "a:80"),
            ("tikv://a:1", "a:1"),
            ("[::1]:2", "[::1]:2"),
            ("http://[::1]", "[::1]:80"),
            ("::1:2", "[::1]:2"),
            ("[fe80::1%2]:3", "[fe80::1%2]:3"),
            ("*:1", "0.0.0.0:1"),
        ] {
            assert_eq!(parse_address(text).as_deref(), Ok(address), "{text}");
        }
    }

    #[test]
    fn a_refusal_names_the_cause() {
        for (text, cause) in [
            ("a", "port is missing"),
            ("[::1]", "port is missing"),
            ("20160", "host is missing"),
            (":20160", "host is missing"),
            ("a:", "0 to 65535"),
            ("a:65536", "0 to 65535"),
            ("https://a:1", "TLS"),
            ("unix:///run/a", "scheme"),
            ("http://a:1/pd", "path"),
            ("::1", "IPv6"),
            ("a:1,b:2", "IPv6"),
            ("user@a:1", "character"),
            ("a\u{1b}:1", "character"),
            ("10.0.0.256:1", "IPv4"),
            ("10.0.0.1.2:1", "IPv4"),
        ] {
            let why = parse_address(text).unwrap_err();
            assert!(why.contains(cause) && !why.contains('\u{1b}'), "{text}: {why}");
        }
    }

    #[test]
    fn lists_may_have_spaces_gaps_and_repeats() {
        for text in ["b:2,a:1", " b:2 , a:1 ,", "b:2 a:1", "b:2;a:1\n", "http://b:2/,,a:1,b:2"] {
            assert_eq!(parse_addresses(text).unwrap(), ["b:2", "a:1"], "{text}");
            assert_eq!(parse_endpoints(text).unwrap(), ["b:2", "a:1"], "{text}");
        }
        assert!(parse_addresses(" , ").unwrap().is_empty());
        assert!(parse_addresses("a:1,b").unwrap_err().contains("\"b\""));
    }

    #[test]
    fn endpoints_keep_the_meaning_of_http_urls() {
        assert_eq!(parse_endpoints("a,http://b:2/pd").unwrap(), ["a:80", "b:2"]);
        for text in ["20160", "a:1,2", "https://a:1", "tikv://a"] {
            assert!(parse_endpoints(text).is_err(), "{text}");
        }
    }
}
