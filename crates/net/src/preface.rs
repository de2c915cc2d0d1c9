//! Lets the server speak first on a connection whose TLS handshake has agreed on HTTP/2.
//!
//! A server that also speaks HTTP/1.1 sends nothing before it has read the client's preface. But Cribwork's own clients
//! send nothing before they have the server's settings, which show that their certificates were accepted.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use cribwork_rpc::stream_windows::PREFACE;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Yields the preface at once, and checks and drops the client's when it arrives.
pub(super) struct EarlyPreface<S> {
    stream: S,
    unread: &'static [u8],
    awaited: &'static [u8],
}

impl<S> EarlyPreface<S> {
    /// Unless `is_http2`, it changes nothing.
    pub(super) fn new(stream: S, is_http2: bool) -> Self {
        let preface: &'static [u8] = if is_http2 { PREFACE } else { &[] };
        Self { stream, unread: preface, awaited: preface }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for EarlyPreface<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.unread.is_empty() {
            let (now, later) = this.unread.split_at(this.unread.len().min(buffer.remaining()));
            buffer.put_slice(now);
            this.unread = later;
            return Poll::Ready(Ok(()));
        }
        while !this.awaited.is_empty() {
            let mut bytes = [0_u8; PREFACE.len()];
            let mut read = ReadBuf::new(&mut bytes[..this.awaited.len()]);
            ready!(Pin::new(&mut this.stream).poll_read(context, &mut read))?;
            match this.awaited.strip_prefix(read.filled()) {
                _ if read.filled().is_empty() => return Poll::Ready(Ok(())),
                Some(rest) => this.awaited = rest,
                None => return Poll::Ready(Err(io::ErrorKind::InvalidData.into())),
            }
        }
        Pin::new(&mut this.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for EarlyPreface<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
