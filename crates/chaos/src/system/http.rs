//! Single HTTP requests. They use HTTP/1.0, so that a body is never chunked and ends with the connection.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};

/// Returns the body of the response. Fails unless its status is 200, or if the server is silent for `limit`.
pub(crate) fn get(address: &str, path: &str, limit: Duration) -> anyhow::Result<String> {
    send(address, &format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n"), limit)
}

/// As [`get`], for a POST of `body`.
pub(crate) fn post(
    address: &str,
    path: &str,
    body: &str,
    limit: Duration,
) -> anyhow::Result<String> {
    let head = format!("POST {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}", body.len());
    send(address, &format!("{head}\r\n\r\n{body}"), limit)
}

fn send(address: &str, request: &str, limit: Duration) -> anyhow::Result<String> {
    let address: SocketAddr = address.parse()?;
    let mut stream = TcpStream::connect_timeout(&address, limit)?;
    stream.set_read_timeout(Some(limit))?;
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    let status = head.split_whitespace().nth(1).unwrap_or_default();
    ensure!(status == "200", "status {status}: {}", body.trim());
    Ok(body.to_owned())
}
