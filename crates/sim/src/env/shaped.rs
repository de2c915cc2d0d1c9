//! TCP connections that obey their [links](super::links).
//!
//! The sender prefixes each segment with its time of arrival, and the receiver holds it until then. So what is in
//! flight still arrives after its sender has crashed.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use turmoil::net::TcpStream;
use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::links::{Links, SharedLink};
use crate::recorder::now;

const SEGMENT_BYTES_MAX: usize = 16 * 1024;
/// A writer blocks while its last segment has longer than this to wait for the link.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(50);
/// Linux's first retransmission timeouts, for data and for SYN. They do not grow here.
const RETRANSMIT: Duration = Duration::from_millis(200);
const SYN_RETRANSMIT: Duration = Duration::from_secs(1);

/// One end of a connection. The other end must be one too.
pub(super) struct ShapedStream {
    segments: BoxStream<'static, io::Result<Bytes>>,
    /// The rest of the last segment.
    unread: Bytes,
    socket: OwnedWriteHalf,
    outbound: SharedLink,
    blocked: Option<Pin<Box<Sleep>>>,
}

impl ShapedStream {
    /// Connects the host `own` to `peer`, which takes a round trip.
    pub(super) async fn connect(links: &Links, own: &str, peer: SocketAddr) -> io::Result<Self> {
        let (outbound, inbound) = both_ways(links, own, peer);
        while !passes(&outbound, &outbound) || !passes(&inbound, &outbound) {
            sleep(SYN_RETRANSMIT).await;
        }
        let [there, back] = [&outbound, &inbound].map(|link| link.lock().delay);
        sleep(there + back).await;
        Ok(Self::new(TcpStream::connect(peer).await?, outbound.clone(), inbound, outbound))
    }

    /// Wraps a connection that the host `own` has accepted from `peer`.
    pub(super) fn accepted(links: &Links, own: &str, peer: SocketAddr, socket: TcpStream) -> Self {
        let (outbound, inbound) = both_ways(links, own, peer);
        Self::new(socket, outbound, inbound.clone(), inbound)
    }

    fn new(
        socket: TcpStream,
        outbound: SharedLink,
        inbound: SharedLink,
        opened: SharedLink,
    ) -> Self {
        let (reader, socket) = socket.into_split();
        let receiver = Receiver { socket: reader, inbound, opened };
        let segments = stream::try_unfold(receiver, Receiver::next).fuse().boxed();
        Self { segments, unread: Bytes::new(), socket, outbound, blocked: None }
    }
}

fn both_ways(links: &Links, own: &str, peer: SocketAddr) -> (SharedLink, SharedLink) {
    let peer = turmoil::reverse_lookup(peer.ip()).unwrap_or_default();
    (links.link(own, &peer), links.link(&peer, own))
}

/// Whether `link` carries the packets of a connection that was opened over `opened`, which may be the same link.
fn passes(link: &SharedLink, opened: &SharedLink) -> bool {
    let is_cut = link.lock().is_cut;
    !is_cut && !opened.lock().is_filtered
}

struct Receiver {
    socket: OwnedReadHalf,
    inbound: SharedLink,
    opened: SharedLink,
}

impl Receiver {
    /// Waits until the next segment arrives. The end of the stream, or a reset, must cross the link too.
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        let read = self.read().await;
        let wait = match &read {
            Ok((arrival, _)) => arrival.saturating_sub(now()),
            Err(_) => self.inbound.lock().delay,
        };
        if !wait.is_zero() {
            sleep(wait).await;
        }
        while !passes(&self.inbound, &self.opened) {
            sleep(RETRANSMIT).await;
        }
        match read {
            Ok((_, segment)) => Ok(Some((segment, self))),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn read(&mut self) -> io::Result<(Duration, Bytes)> {
        let arrival = Duration::from_micros(self.socket.read_u64().await?);
        let mut segment = vec![0; self.socket.read_u32().await? as usize];
        self.socket.read_exact(&mut segment).await?;
        Ok((arrival, segment.into()))
    }
}

impl AsyncRead for ShapedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            let Some(segment) = ready!(self.segments.poll_next_unpin(context)) else { break };
            self.unread = segment?;
        }
        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ShapedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(blocked) = &mut self.blocked {
            ready!(blocked.as_mut().poll(context));
        }
        let (length, now) = (bytes.len().min(SEGMENT_BYTES_MAX), now());
        let departure = self.outbound.lock().enqueue(length, now);
        let arrival = (departure + self.outbound.lock().delay).as_micros() as u64;
        let segment =
            [&arrival.to_be_bytes()[..], &(length as u32).to_be_bytes(), &bytes[..length]].concat();
        // turmoil writes all or nothing. It fails after a reset, which the reader reports once it has crossed the link.
        drop(ready!(Pin::new(&mut self.socket).poll_write(context, &segment)));
        let excess = departure.checked_sub(now + QUEUE_DELAY_MAX);
        self.blocked = excess.map(|excess| Box::pin(sleep(excess)));
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::AsyncWriteExt;
    use tokio::time::timeout;
    use turmoil::net::TcpListener;

    use super::*;

    /// Runs `test` on the host `a`, with a connection to an echo server on `b`.
    fn with_echo(test: impl AsyncFnOnce(&Links, ShapedStream) + 'static) {
        let mut sim = turmoil::Builder::new().max_message_latency(Duration::ZERO).build();
        let links = Arc::new(Links::default());
        let shared = links.clone();
        sim.client("b", async move {
            let (socket, peer) = TcpListener::bind("0.0.0.0:1").await?.accept().await?;
            let stream = ShapedStream::accepted(&shared, "b", peer, socket);
            let (mut reader, mut writer) = tokio::io::split(stream);
            Ok(tokio::io::copy(&mut reader, &mut writer).await.map(drop)?)
        });
        sim.client("a", async move {
            let peer = (turmoil::lookup("b"), 1).into();
            test(&links, ShapedStream::connect(&links, "a", peer).await?).await;
            Ok(())
        });
        sim.run().unwrap();
    }

    #[test]
    fn an_echo_takes_both_delays_and_the_transfer_time() {
        with_echo(async |links, mut stream| {
            links.link("a", "b").lock().delay = Duration::from_millis(100);
            links.link("b", "a").lock().delay = Duration::from_millis(30);
            links.link("a", "b").lock().bytes_per_second = Some(100_000);
            let sent: Vec<u8> = (0..=250).cycle().take(50_000).collect();
            let (begun, mut echo) = (now(), vec![0; sent.len()]);
            stream.write_all(&sent).await.unwrap();
            stream.read_exact(&mut echo).await.unwrap();
            let took = (now() - begun).as_millis();
            assert!(echo == sent && (630..640).contains(&took), "{took} ms");
        });
    }

    #[test]
    fn a_cut_holds_data_until_it_heals_and_a_filter_spares_inbound_connections() {
        with_echo(async |links, mut stream| {
            for (from, to, is_cut, is_held) in [
                ("a", "b", true, true),
                ("b", "a", true, true),
                ("a", "b", false, true),
                ("b", "a", false, false),
            ] {
                links.link(from, to).lock().is_cut = is_cut;
                links.link(from, to).lock().is_filtered = !is_cut;
                stream.write_all(&[6, 7]).await.unwrap();
                assert_eq!(timeout(SYN_RETRANSMIT, stream.read_u8()).await.is_err(), is_held);
                links.reset();
                while stream.read_u8().await.unwrap() != 7 {}
            }
        });
    }
}
