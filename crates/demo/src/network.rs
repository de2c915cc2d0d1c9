//! A network in which nodes can be isolated.
//!
//! Each node's outbound connections to its peers are wrapped. Every connection between two nodes is outbound at one of
//! them, so this covers both directions and leaves clients alone.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use cribwork_server::{Dialing, Interceptor, Io, Listener, Network, TcpNetwork};
use cribwork_transport::Connector;
use cribwork_types::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use crate::faults::Faults;

/// The network of the node at `index`.
#[derive(Clone)]
pub struct FaultyNetwork {
    pub index: usize,
    /// The gRPC address of each node.
    pub addresses: Vec<String>,
    pub faults: watch::Receiver<Vec<Faults>>,
}

impl FaultyNetwork {
    fn intercept(&self, address: &str, dialing: Dialing) -> Dialing {
        let peer = self.addresses.iter().position(|it| it == address);
        let Some(peer) = peer.filter(|peer| *peer != self.index) else { return dialing };
        let (ends, faults) = ([self.index, peer], self.faults.clone());
        if is_cut(&faults.borrow(), ends) {
            return Box::pin(async { Err(io::Error::from(io::ErrorKind::HostUnreachable).into()) });
        }
        let gate = || Gate { ends, faults: faults.clone(), healed: None };
        let (reads, writes) = (gate(), gate());
        Box::pin(async move {
            dialing.await.map(|io| Box::new(Link { io, reads, writes }) as Box<dyn Io>)
        })
    }
}

impl Network for FaultyNetwork {
    fn listen(&self, address: &str) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        TcpNetwork.listen(address)
    }

    fn connector(&self) -> Arc<dyn Connector> {
        TcpNetwork.connector()
    }

    fn interceptor(&self) -> Option<Interceptor> {
        let network = self.clone();
        Some(Arc::new(move |address: &str, dialing: Dialing| network.intercept(address, dialing)))
    }
}

fn is_cut(faults: &[Faults], ends: [usize; 2]) -> bool {
    ends.iter().any(|end| faults[*end].isolated)
}

/// Holds back one direction of a connection while either of its nodes is isolated.
struct Gate {
    ends: [usize; 2],
    faults: watch::Receiver<Vec<Faults>>,
    healed: Option<BoxFuture<()>>,
}

impl Gate {
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if is_cut(&self.faults.borrow(), self.ends) {
            let (ends, mut faults) = (self.ends, self.faults.clone());
            let healed = self.healed.get_or_insert_with(|| {
                // The wait fails only when the demo ends.
                Box::pin(async move { drop(faults.wait_for(|it| !is_cut(it, ends)).await) })
            });
            ready!(healed.as_mut().poll(context));
        }
        self.healed = None;
        Poll::Ready(())
    }
}

/// A connection between two nodes. As in a real partition, a cut causes silence and no error.
struct Link {
    io: Box<dyn Io>,
    reads: Gate,
    writes: Gate,
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.reads.poll_open(context));
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.writes.poll_open(context));
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    /// The network of node `a`.
    fn network() -> (watch::Sender<Vec<Faults>>, FaultyNetwork) {
        let (sender, faults) = watch::channel(vec![Faults::default(); 3]);
        let addresses = ["a", "b", "c"].map(str::to_owned).to_vec();
        (sender, FaultyNetwork { index: 0, addresses, faults })
    }

    async fn connect(network: &FaultyNetwork, to: &str) -> Option<(Box<dyn Io>, DuplexStream)> {
        let (near, far) = duplex(64);
        let dialing: Dialing = Box::pin(async move { Ok(Box::new(near) as Box<dyn Io>) });
        Some((network.intercept(to, dialing).await.ok()?, far))
    }

    #[tokio::test]
    async fn an_open_connection_is_silent_while_either_node_is_isolated() {
        let (faults, network) = network();
        let (mut near, mut far) = connect(&network, "b").await.unwrap();
        for end in [0, 1] {
            faults.send_modify(|it| it[end].isolated = true);
            far.write_u8(1).await.unwrap();
            assert!(near.read_u8().now_or_never().is_none());
            assert!(near.write_u8(2).now_or_never().is_none());
            let heal = async { faults.send_modify(|it| it[end].isolated = false) };
            assert_eq!(futures::future::join(near.read_u8(), heal).await.0.unwrap(), 1);
            near.write_u8(3).await.unwrap();
            assert_eq!(far.read_u8().await.unwrap(), 3);
        }
    }

    #[tokio::test]
    async fn only_connections_across_the_cut_fail() {
        let (faults, network) = network();
        faults.send_modify(|it| it[1].isolated = true);
        assert!(connect(&network, "b").await.is_none());
        assert!(connect(&network, "c").await.is_some());
        faults.send_modify(|it| it[0].isolated = true);
        assert!(connect(&network, "c").await.is_none());
        assert!(connect(&network, "a").await.is_some());
    }
}
