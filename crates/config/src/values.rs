//! Single values: how the file writes them, and checks of addresses.

use std::time::Duration;

use cribwork_rpc::ServerError;
use cribwork_rpc::units::format_size;

/// A quoted string on one line, with every control character escaped.
pub(crate) fn text(value: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        _ if c.is_control() => format!("\\u{:04X}", u32::from(c)),
        _ => c.to_string(),
    };
    format!("\"{}\"", value.chars().map(escape).collect::<String>())
}

pub(crate) fn size(bytes: u64) -> String {
    text(&format_size(bytes))
}

pub(crate) fn duration(value: Duration) -> String {
    text(&humantime::format_duration(value).to_string())
}

/// Only a `Config` built in code can fail this check: the parsers already normalise addresses to `HOST:PORT`.
pub(crate) fn check_address(setting: &str, address: &str) -> Result<(), ServerError> {
    let is_plain = !address.contains(|c: char| c == '/' || c.is_whitespace());
    match address.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>())) {
        Some((host, Ok(_))) if is_plain && !host.is_empty() => Ok(()),
        _ => Err(ServerError::Config(format!("{setting}: {address:?} is not HOST:PORT"))),
    }
}

/// True if the address binds to all interfaces.
pub(crate) fn is_wildcard(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    matches!(host, "0.0.0.0" | "[::]" | "*")
}
