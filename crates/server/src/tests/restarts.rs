//! What the ports of a member say while it restarts.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::sync_channel;
use std::thread;

use cribwork_engine::MemoryEngine;
use cribwork_engine::testing::{HookedEngine, Operation};
use parking_lot::Mutex;

use super::harness::{TestNode, config, free_addresses, http};
use crate::Config;

#[test]
fn a_restarting_member_refuses_no_call_and_never_asks_for_init() {
    let dir = tempfile::tempdir().unwrap();
    let [listen, http_address] = free_addresses(2).try_into().unwrap();
    let settings = Config { listen, http: http_address, ..config(dir.path()) };
    let store = MemoryEngine::new();
    let node = TestNode::start_over(&settings, store.clone());
    node.init(1).unwrap();
    node.wait_ready();
    node.shutdown();

    // The first sync of a restart comes after the ports are open, and before the store runs.
    let (syncs, is_syncing) = sync_channel(1);
    let (release, released) = sync_channel::<()>(0);
    let hold = Mutex::new(Some(released));
    let disk = HookedEngine::new(store);
    disk.set_hook(move |operation| {
        if matches!(operation, Operation::Sync)
            && let Some(released) = hold.lock().take()
        {
            syncs.send(()).unwrap();
            released.recv().unwrap_err();
        }
        Ok(())
    });
    thread::scope(|scope| {
        let restart = scope.spawn(|| TestNode::start_over(&settings, disk));
        is_syncing.recv().unwrap();
        let mut early = TcpStream::connect(&settings.listen).unwrap();
        write!(early, "GET /pd/api/v1/members HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        let (status, readiness) = http(settings.http.parse().unwrap(), "/ready");
        drop(release);
        let node = restart.join().unwrap();
        assert!(status == 503 && readiness.contains("is starting"), "{readiness}");
        let mut response = String::new();
        early.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "an early call was refused: {response}");
        node.shutdown();
    });
}

#[test]
fn an_init_that_overtakes_the_start_is_not_taken_for_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 1);
    let state = node.node().state();
    let resumed = node.wait(crate::node::join::resume(state));
    let boot_count = state.records.identity().unwrap().unwrap().boot_count;
    assert_eq!(boot_count, 1, "a running store was started again");
    resumed.unwrap();
}
