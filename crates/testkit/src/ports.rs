//! Free ports for the nodes of a test.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;

use parking_lot::Mutex;

const HOST: &str = "127.0.0.1";
/// Ports come from below the ephemeral range (32768 and up on Linux), so that an outgoing connection cannot take a
/// node's port while the node is down.
const FIRST_PORT: u16 = 21_000;
/// The client tests, which may run at the same time, take the ports above and below.
const PORTS: u16 = 7_000;
/// A process reserves this many ports at a time.
const BLOCK_PORTS: u16 = 20;

/// Ports that no other test uses, even while no node listens on them.
struct Block {
    unused: Range<u16>,
    /// Bound to the first port. The system grants that to one process, until it exits.
    _reservation: UdpSocket,
}

impl Block {
    fn reserve() -> Self {
        let starts = (FIRST_PORT..FIRST_PORT + PORTS).step_by(BLOCK_PORTS.into());
        // Processes begin at different blocks, so that most succeed at once.
        let (count, process) = (starts.len(), std::process::id() as usize);
        let reserved = starts.cycle().skip(process % count).take(count).find_map(|start| {
            let socket = UdpSocket::bind((HOST, start)).ok()?;
            Some(Self { unused: start..start + BLOCK_PORTS, _reservation: socket })
        });
        reserved.unwrap_or_else(|| panic!("all {PORTS} ports from {FIRST_PORT} on are taken"))
    }
}

/// A free address of 127.0.0.1 that no running test has been given, in any process.
///
/// # Panics
/// If no port is free.
pub fn free_address() -> String {
    static BLOCKS: Mutex<Vec<Block>> = Mutex::new(Vec::new());
    let mut blocks = BLOCKS.lock();
    loop {
        match blocks.last_mut().and_then(|block| block.unused.next()) {
            Some(port) if TcpListener::bind((HOST, port)).is_ok() => {
                return format!("{HOST}:{port}");
            }
            Some(_) => {}
            None => blocks.push(Block::reserve()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_reserved_although_nothing_listens_on_its_ports() {
        let (first, second) = (Block::reserve(), Block::reserve());
        assert!(first.unused.clone().all(|port| !second.unused.contains(&port)));
    }
}
