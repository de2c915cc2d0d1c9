//! Limits of the transport and their defaults.

use std::time::Duration;

use cribwork_types::limits::MESSAGE_BYTES_MAX;
use tonic::transport::Server;

use crate::Class;

/// The version of the handshake and frame format. Peers with different versions reject each other.
pub const PROTOCOL_VERSION: u64 = 1;

/// Upper bound of a message's framing overhead: four ids and a kind as tagged varints, and two length prefixes.
pub const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// Maximum payload of class [`Class::Bulk`]. Kept small, because a heartbeat may share the frame.
pub const BULK_BYTES_MAX: usize = 1024 * 1024;

/// Largest frame that a receiver decodes: the largest message, one bulk message, and framing.
pub const FRAME_BYTES_MAX: usize = MESSAGE_BYTES_MAX + BULK_BYTES_MAX + 64 * 1024;

/// Maximum messages per frame.
pub(crate) const FRAME_MESSAGES_MAX: usize = 1024;

/// How many of those are reserved for bulk.
pub(crate) const FRAME_BULK_MESSAGES: usize = 16;

/// The receiver acknowledges at least every this many frames. The window of release 7855a27 is twice as large.
pub(crate) const ACK_FRAMES_MAX: usize = 8;
/// It also acknowledges after this many bytes: a quarter of the smallest window.
pub(crate) const ACK_BYTES_MAX: usize = 16 * 1024;
/// A frame that arrives this long after the last ack is acknowledged at once, so that the sender can measure the link.
pub(crate) const MEASURE_PERIOD: Duration = Duration::from_millis(750);
/// Maximum inbound streams, one per peer.
pub(crate) const INBOUND_STREAMS_MAX: usize = 1024;

/// HTTP/2 receive window per stream. Larger than the default [`TransportOptions::window_bytes_max`], so that only acks
/// limit the bytes in flight and nothing queues inside HTTP/2, where control messages could not overtake it.
const HTTP2_STREAM_WINDOW_BYTES: u32 = 5 * 1024 * 1024;
const HTTP2_CONNECTION_WINDOW_BYTES: u32 = 2 * HTTP2_STREAM_WINDOW_BYTES;
const HTTP2_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const HTTP2_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// How much one lane may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneLimit {
    /// Maximum messages.
    pub messages_max: usize,
    /// Maximum bytes of payload and overhead. An empty lane accepts a larger message.
    pub bytes_max: usize,
}

/// Limits and timeouts. The defaults suit round trips of up to 300 ms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransportOptions {
    /// The limits of each lane of a link, in the order of [`Class::ALL`].
    pub lanes: [LaneLimit; 3],
    /// Maximum bytes of control and data messages per frame. A larger message is sent without others of these classes.
    pub frame_bytes_max: usize,
    /// Maximum bytes of bulk per frame; one message always fits.
    pub frame_bulk_bytes_max: usize,
    /// Maximum unacknowledged frames.
    pub window_frames_max: usize,
    /// No further frame is sent while this many bytes are unacknowledged. On a slow link the window is smaller.
    pub window_bytes_max: usize,
    /// No further bulk is sent while this many bytes of bulk are unacknowledged, if the peer is near.
    pub window_bulk_bytes_max: usize,
    /// Frames of control messages that may be sent over a full window.
    pub control_reserve_frames: usize,
    /// The receiver acknowledges a frame within this time, or as soon as half a window is unacknowledged. A long delay
    /// therefore blocks no sender, and saves most packets on a quiet link.
    pub ack_delay_max: Duration,
    /// Timeout for establishing a connection.
    pub connect_timeout: Duration,
    /// Timeout for the handshake response. Through a tunnel, it includes connecting the second hop.
    pub handshake_timeout: Duration,
    /// A stream is closed if it has frames in flight and gets no ack for this long, plus their transfer time at
    /// [`Self::stall_bytes_per_second`].
    pub stall_limit: Duration,
    /// The lowest usable bandwidth. Extends the stall timeout for large frames in flight.
    pub stall_bytes_per_second: u64,
    /// Pause after the first failed attempt; doubles up to [`Self::backoff_max`], with jitter.
    pub backoff_min: Duration,
    /// Longest pause between attempts.
    pub backoff_max: Duration,
    /// Minimum interval between connection attempts when a control message, or a stream from the peer, cuts the backoff
    /// short.
    pub hurried_interval_min: Duration,
}

impl Default for TransportOptions {
    fn default() -> Self {
        const MIB: usize = 1024 * 1024;
        Self {
            lanes: [
                LaneLimit { messages_max: 16 * 1024, bytes_max: 16 * MIB },
                LaneLimit { messages_max: 16 * 1024, bytes_max: 64 * MIB },
                LaneLimit { messages_max: 1024, bytes_max: 16 * MIB },
            ],
            frame_bytes_max: MIB / 2,
            frame_bulk_bytes_max: MIB / 8,
            window_frames_max: 1024,
            window_bytes_max: 4 * MIB,
            window_bulk_bytes_max: MIB,
            control_reserve_frames: 4,
            ack_delay_max: Duration::from_secs(1),
            connect_timeout: Duration::from_secs(2),
            handshake_timeout: Duration::from_secs(2),
            stall_limit: Duration::from_secs(3),
            stall_bytes_per_second: MIB as u64,
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            hurried_interval_min: Duration::from_millis(100),
        }
    }
}

impl TransportOptions {
    /// Largest payload of a class, bytes.
    pub const fn payload_bytes_max(class: Class) -> usize {
        match class {
            Class::Control | Class::Data => MESSAGE_BYTES_MAX,
            Class::Bulk => BULK_BYTES_MAX,
        }
    }
}

/// Configures a server that hosts [`crate::PeerService`]: receive windows larger than the transport's own, and
/// keepalive pings that close half-open connections.
pub fn tune_server(server: Server) -> Server {
    server
        .initial_stream_window_size(HTTP2_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(HTTP2_CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(HTTP2_KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(HTTP2_KEEPALIVE_TIMEOUT))
        .tcp_nodelay(true)
}

/// The client-side counterpart of [`tune_server`], for every [`crate::Connector`].
pub fn tune_endpoint(endpoint: tonic::transport::Endpoint) -> tonic::transport::Endpoint {
    endpoint
        .http2_keep_alive_interval(HTTP2_KEEPALIVE_INTERVAL)
        .keep_alive_timeout(HTTP2_KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true)
}
