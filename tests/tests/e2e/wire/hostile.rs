//! Hostile clients run concurrently with a well-behaved one. Memory must stay bounded, every operation of the
//! well-behaved client must succeed, and the node must still serve afterwards.

mod good;
mod http2;
mod raw;

use bytes::Bytes;
use cribwork_tests::{Memory, wait_until};
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tonic::Code;

use self::good::GoodClient;
use self::http2::{
    CONTINUATION, Connection, DATA, END_HEADERS, HEADERS, PING, PREFACE, RST_STREAM, SETTINGS,
    call, field, frame, prefix,
};
use super::{ANSWER_LIMIT, Wire};

/// How much more memory than before the node may ever have had.
const GROWTH_MAX: u64 = 64 << 20;
/// Connections that are opened and left alone, on each port: far more than a node keeps.
const CONNECTIONS: usize = 3_000;
/// File descriptors that this process needs for other things.
const OTHER_FILES: usize = 200;

/// What one attack needs.
struct Scene {
    wire: Wire,
    grpc: String,
    http: String,
    before: Memory,
    good: GoodClient,
}

impl Scene {
    fn new() -> Self {
        let mut wire = Wire::configured("[limits]\nconnections-max = 1024");
        // Warm up, so that one-time allocations do not count as growth.
        for number in 0..50 {
            wire.put_and_get(format!("warm/{number}").as_bytes(), &[7; 10_000]);
        }
        let flags = wire.cluster.node(0).flags().clone();
        let before = wire.cluster.node(0).memory();
        let good = GoodClient::start(&flags.listen, wire.context(b"good"));
        Self { grpc: flags.listen, http: flags.http, before, good, wire }
    }

    /// Call during the attack: checks the well-behaved client's progress and the node's memory.
    #[track_caller]
    fn holds(&mut self, attack: &str) {
        self.good.goes_on(attack);
        let now = self.wire.cluster.node(0).memory();
        let growth = now.peak.saturating_sub(self.before.peak.max(self.before.resident));
        println!(
            "{attack}: resident {} KiB, peak grew by {} KiB",
            now.resident >> 10,
            growth >> 10
        );
        assert!(growth <= GROWTH_MAX, "{attack}: memory grew by {growth} bytes");
        assert_eq!(self.good.failure(), None, "{attack}: the good client failed");
    }

    /// After the last attack.
    #[track_caller]
    fn ends(mut self, attack: &str) {
        self.holds(attack);
        let (operations, slowest) = self.good.finish();
        println!("{attack}: {operations} operations, the slowest took {slowest:?}");
        self.wire.lives();
    }
}

/// [`CONNECTIONS`] connections, or as many as this process may open. The node has the same limit on open files, and keeps
/// at most a quarter of it in connections.
fn many(open: impl Fn() -> std::io::Result<Connection>) -> Vec<Connection> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let count = maximum.map_or(CONNECTIONS, |files| CONNECTIONS.min(files as usize - OTHER_FILES));
    (0..count).map(|_| open().unwrap()).collect()
}

#[test]
fn a_crowd_of_clients_evicts_no_peer() {
    let mut wire = Wire::configured("[limits]\nconnections-max = 64");
    let address = wire.cluster.node(0).flags().listen.clone();
    let calling = |path| {
        let mut connection = Connection::open(&address).unwrap();
        connection.send(&frame(HEADERS, END_HEADERS, 1, &call(path)));
        connection.wait_for(HEADERS);
        connection
    };
    // Both are older and idler than the crowd.
    let mut peer = calling("/cribwork.admin.Node/NoSuchMethod");
    let mut client = calling("/cribwork.admin.Admin/NoSuchMethod");
    let crowd: Vec<_> = (0..200).map(|_| calling("/tikvpb.Tikv/NoSuchMethod")).collect();
    wait_until("the idle client is evicted", ANSWER_LIMIT, || match client.is_closed() {
        true => Ok(()),
        false => Err("it is connected".to_owned()),
    });
    assert!(!peer.is_closed());
    drop(crowd);
}

#[test]
fn idle_connections_are_evicted_at_the_limit() {
    let mut scene = Scene::new();
    let silent = many(|| Connection::silent(&scene.grpc));
    scene.holds("silent connections");
    drop(silent);
    let idle = many(|| Connection::open(&scene.grpc));
    scene.holds("idle connections");
    drop(idle);
    let half = many(|| {
        let mut connection = Connection::silent(&scene.grpc)?;
        connection.send(&PREFACE[..10]);
        Ok(connection)
    });
    scene.holds("half a preface");
    drop(half);
    let headers = [b"GET / HTTP/1.1\r\n".to_vec(), b"X: y\r\n".repeat(2_500)].concat();
    let mut slow = many(|| {
        let mut connection = Connection::silent(&scene.http)?;
        connection.send(&headers);
        Ok(connection)
    });
    scene.holds("headers without end on the HTTP port");
    for byte in b"Y: z\r\n" {
        for connection in &mut slow {
            connection.send(&[*byte]);
        }
        scene.holds("headers that come byte by byte");
    }
    scene.wire.lives();
    drop(slow);
    scene.ends("crowds");
}

#[test]
fn frame_floods_do_not_affect_other_clients() {
    let mut scene = Scene::new();
    let flood = |frames: &[u8], times: usize| {
        let mut connection = Connection::open(&scene.grpc).unwrap();
        let frames = frames.repeat(100);
        (0..times / 100).all(|_| connection.send(&frames));
        connection
    };
    let pings = flood(&frame(PING, 0, 0, &[7; 8]), 200_000);
    let settings = flood(&frame(SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 100]), 200_000);
    let empty = flood(&frame(DATA, 0, 1, &[]), 100_000);
    scene.holds("floods of pings, settings and empty frames");
    drop((pings, settings, empty));

    let headers = call("/tikvpb.Tikv/RawGet");
    for _ in 0..4 {
        let mut connection = Connection::open(&scene.grpc).unwrap();
        for stream in (0..20_000).map(|number| 2 * number + 1) {
            let begin = frame(HEADERS, END_HEADERS, stream, &headers);
            let reset = frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]);
            if !connection.send(&[begin, reset].concat()) {
                break;
            }
        }
    }
    scene.holds("streams opened and reset at once");

    let mut block = call("/tikvpb.Tikv/RawGet");
    block.truncate(block.len().min(16_000));
    let filler = field("x-filler", &"x".repeat(100)).repeat(140);
    let mut endless = Connection::open(&scene.grpc).unwrap();
    endless.send(&frame(HEADERS, 0, 1, &block));
    (0..2_000).all(|_| endless.send(&frame(CONTINUATION, 0, 1, &filler)));
    scene.holds("headers without end");
    drop(endless);

    let huge = |length: [u8; 3]| {
        let mut connection = Connection::open(&scene.grpc).unwrap();
        connection.send(&[&length[..], &[DATA, 0, 0, 0, 0, 1], &[7; 16_000]].concat());
        connection
    };
    let mut refused: Vec<_> = (0..200).map(|_| huge([0xFF; 3])).collect();
    scene.holds("frames of 16 MiB");
    wait_until("the node hangs up", ANSWER_LIMIT, || {
        let open = refused.iter_mut().filter_map(|it| (!it.is_closed()).then_some(())).count();
        if open == 0 { Ok(()) } else { Err(format!("{open} are open")) }
    });
    scene.ends("floods of frames");
}

/// With wide windows, the large requests that wait for memory would fill their connection's window, and stop all others.
#[test]
fn streams_start_narrow_if_frames_arrive_with_the_preface() {
    const NARROW_WINDOW: [u8; 6] = [0, 4, 0, 0, 0xff, 0xff];
    let wire = Wire::start(1, 1);
    let settings = Connection::open(&wire.cluster.endpoints()[0]).unwrap().wait_for(SETTINGS);
    assert!(settings.as_chunks().0.contains(&NARROW_WINDOW), "{settings:?}");
}

#[test]
fn requests_that_never_end_are_bounded() {
    let mut scene = Scene::new();
    let headers = call("/tikvpb.Tikv/RawPut");
    let streams = |count: u32| (0..count).map(|number| 2 * number + 1);

    let mut open: Vec<Connection> = Vec::new();
    for _ in 0..8 {
        let mut connection = Connection::open(&scene.grpc).unwrap();
        streams(4_000)
            .all(|stream| connection.send(&frame(HEADERS, END_HEADERS, stream, &headers)));
        open.push(connection);
    }
    scene.holds("streams that are opened and left alone");
    drop(open);

    // 8 MiB a connection and 160 MiB in all, which is more than the windows of the waiting streams allow.
    let mut half: Vec<Connection> = Vec::new();
    for _ in 0..20 {
        let mut connection = Connection::open(&scene.grpc).unwrap();
        for stream in streams(8) {
            connection.send(&frame(HEADERS, END_HEADERS, stream, &headers));
            connection.send(&frame(DATA, 0, stream, &prefix(MESSAGE_BYTES_MAX as u32)));
            let part = frame(DATA, 0, stream, &[7; 16_384]);
            (0..64).all(|_| connection.send(&part));
        }
        half.push(connection);
    }
    scene.holds("halves of large messages");
    for _ in 0..3 {
        for connection in &mut half {
            streams(8).all(|stream| connection.send(&frame(DATA, 0, stream, &[7])));
        }
        scene.holds("bodies that come byte by byte");
    }
    drop(half);

    let mut announced: Vec<Connection> = Vec::new();
    for _ in 0..20 {
        let mut connection = Connection::open(&scene.grpc).unwrap();
        for (stream, length) in streams(100).zip([u32::MAX, MESSAGE_BYTES_MAX as u32].repeat(50)) {
            connection.send(&frame(HEADERS, END_HEADERS, stream, &headers));
            connection.send(&frame(DATA, 0, stream, &prefix(length)));
        }
        announced.push(connection);
    }
    scene.holds("messages that are announced and do not come");
    scene.ends("requests that never end");
}

/// The tag of a repeated field and the length zero, as often as fits into a message.
fn elements(tag: u8) -> Bytes {
    Bytes::from([tag, 0].repeat(MESSAGE_BYTES_MAX / 2 - 8))
}

#[test]
fn messages_that_would_grow_are_refused() {
    let mut scene = Scene::new();
    let channel = scene.wire.channel(&scene.grpc);
    for (path, tag) in [
        ("/tikvpb.Tikv/BatchCommands", 0x0A),
        ("/tikvpb.Tikv/BatchCommands", 0x12),
        ("/tikvpb.Tikv/RawBatchPut", 0x12),
        ("/tikvpb.Tikv/RawBatchGet", 0x12),
        ("/tikvpb.Tikv/KvPrewrite", 0x12),
        ("/pdpb.PD/BatchScanRegions", 0x1A),
    ] {
        let answer = scene.wire.ask(raw::call(channel.clone(), path, elements(tag), &[]));
        // Empty lists of request ids add up to an empty batch, whose answer is empty too.
        let is_empty_batch = path.ends_with("BatchCommands") && tag == 0x12;
        let expected = if is_empty_batch { Ok(Some(Bytes::new())) } else { Err(Code::OutOfRange) };
        assert_eq!(answer.map_err(|status| status.code()), expected, "{path}");
        scene.holds(path);
    }
    scene.ends("messages of many elements");
}

#[test]
fn unknown_peers_are_refused() {
    let mut scene = Scene::new();
    let channel = scene.wire.channel(&scene.grpc);
    let path = "/cribwork.peer.Peer/Deliver";
    let hello = |cluster: u64, from: u64, to: u64| {
        [
            ("cribwork-protocol", cribwork_transport::PROTOCOL_VERSION),
            ("cribwork-cluster", cluster),
            ("cribwork-from", from),
            ("cribwork-to", to),
            ("cribwork-incarnation", 7),
            ("cribwork-attempt", 1),
        ]
        .map(|(key, value)| (key, value.to_string()))
    };
    let ours = scene.wire.cluster_id;
    for (cluster, from, to) in [(ours ^ 1, 77, 1), (ours, 77, 2), (ours, 1, 1)] {
        let hello = hello(cluster, from, to);
        let answer = scene.wire.ask(raw::call(channel.clone(), path, Bytes::new(), &hello));
        assert_eq!(answer.unwrap_err().code(), Code::FailedPrecondition);
    }
    let answer = scene.wire.ask(raw::call(channel.clone(), path, Bytes::new(), &[]));
    assert_eq!(answer.unwrap_err().code(), Code::FailedPrecondition, "no handshake at all");

    // From here on it poses as an unknown store of this cluster.
    let stranger = hello(ours, 77, 1);
    let oversized = Bytes::from(vec![0; cribwork_transport::FRAME_BYTES_MAX + 1]);
    for message in
        [oversized, elements(0x12), Bytes::from_static(&[8, 2]), Bytes::from_static(b"x")]
    {
        let answer = scene.wire.ask(raw::call(channel.clone(), path, message, &stranger));
        // The stream ends, with or without an error status: no real peer is there to act on one.
        assert!(!matches!(answer, Ok(Some(_))), "no such frame is acknowledged: {answer:?}");
        scene.holds("frames that no peer sends");
    }
    scene.ends("strangers among the peers");
}
