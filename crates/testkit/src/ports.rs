//! Free ports for the nodes of a test.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

/// Ports come from below the ephemeral range (32768 and up on Linux), so that an outgoing connection cannot take a
/// node's port while the node is down.
const FIRST_PORT: u32 = 21_000;
/// The client tests, which may run at the same time, take the ports above and below.
const PORTS: u32 = 7_000;

/// An address of 127.0.0.1 that was free a moment ago and that this process has not given before.
///
/// # Panics
/// If no port is free.
pub fn free_address() -> String {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    for _ in 0..PORTS {
        // Test processes that run at the same time begin at different places.
        let offset = std::process::id() * 37 + TRIED.fetch_add(1, Ordering::Relaxed);
        let address = format!("127.0.0.1:{}", FIRST_PORT + offset % PORTS);
        if TcpListener::bind(&address).is_ok() {
            return address;
        }
    }
    panic!("no free port between {FIRST_PORT} and {}", FIRST_PORT + PORTS)
}
