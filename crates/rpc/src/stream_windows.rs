//! Starts each HTTP/2 stream with a narrow receive window, and widens it on request.
//!
//! `h2` gives all streams of a connection the same window. A wide one cannot hold back a message of a megabyte, and a
//! narrow one limits a stream to 64 KiB for each round trip. So [`Windowed`] changes the bytes around `h2`:
//!
//! - It announces [`NARROW_BYTES`] in the server's `SETTINGS`, in place of the wide window that `h2` has.
//! - It adds the stream's id to the headers of a request, because hyper does not tell it to a service.
//! - It sends the difference between the two windows as a `WINDOW_UPDATE`, on [`StreamWindows::widen`].
//!
//! Invariant: a client's window is never larger than the one that `h2` records. A service that reads a request's body
//! must widen its stream, or the stream stalls after [`NARROW_BYTES`]: `h2` sends no update that early.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes};
use http::HeaderMap;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// HTTP/2's default window, which a client may use before it has the server's settings.
pub const NARROW_BYTES: usize = 65_535;
/// The most that a client may send on a narrow stream. Until it has acknowledged the settings, `h2` assumes the default
/// window, and renews what has been read of it. The connection's window limits that to one narrow window.
pub const RENEWED_BYTES_MAX: usize = 2 * NARROW_BYTES;
/// Size limit of the updates that wait to be written. Only a client that reads nothing reaches it, and loses the rest.
const UPDATES_BYTES_MAX: usize = 128 << 10;

const FRAME_HEADER_BYTES: usize = 9;
/// The largest payload that every server accepts.
const PAYLOAD_BYTES_MAX: usize = 16_384;
const DATA: u8 = 0x0;
const HEADERS: u8 = 0x1;
const SETTINGS: u8 = 0x4;
const WINDOW_UPDATE: u8 = 0x8;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const SETTING_BYTES: usize = 6;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 0x4];

/// The header that has the connection's key and a narrow stream's id, each in eight hexadecimal digits.
const ID_HEADER: &str = "cribwork-stream";
const ID_DIGITS: usize = 16;
/// Its size as a literal field that enters no header table.
const ID_FIELD_BYTES: usize = 3 + ID_HEADER.len() + ID_DIGITS;

/// The receive windows of one connection's streams.
#[derive(Default)]
pub struct StreamWindows {
    /// The window of a widened stream; 0 unless the connection speaks HTTP/2.
    wide_bytes: AtomicU32,
    /// A random number that marks the ids of [`Windowed`]. An update for an id that a client has chosen could close a
    /// connection that a proxy shares with other clients.
    key: AtomicU32,
    has_paused_stream: AtomicBool,
    updates: Mutex<Updates>,
}

#[derive(Default)]
struct Updates {
    frames: Vec<u8>,
    writer: Option<Waker>,
}

impl StreamWindows {
    pub fn wide_bytes(&self) -> usize {
        self.wide_bytes.load(Ordering::Relaxed) as usize
    }

    /// Takes the id of a narrow stream out of its request's `headers`. Without one, the request needs no widening.
    pub fn take_narrow(&self, headers: &mut HeaderMap) -> Option<u32> {
        let digits = headers.get_all(ID_HEADER).iter().next_back()?.to_str().ok()?;
        let marked = u64::from_str_radix(digits, 16).ok();
        headers.remove(ID_HEADER);
        let marked = marked.filter(|it| self.wide_bytes() > 0 && *it == self.mark(*it as u32))?;
        Some(marked as u32)
    }

    fn mark(&self, stream: u32) -> u64 {
        (u64::from(self.key.load(Ordering::Relaxed)) << 32) | u64::from(stream)
    }

    /// Gives `stream` the wide window. It must be called at most once for a stream.
    pub fn widen(&self, stream: u32) {
        let increment = self.wide_bytes().saturating_sub(NARROW_BYTES) as u32;
        let mut updates = self.updates.lock();
        if updates.frames.len() < UPDATES_BYTES_MAX {
            updates.frames.extend([0, 0, 4, WINDOW_UPDATE, 0]);
            updates.frames.extend(stream.to_be_bytes());
            updates.frames.extend(increment.to_be_bytes());
        }
        if let Some(writer) = updates.writer.take() {
            writer.wake();
        }
    }

    /// The right to leave a wide stream unread. Only one stream has it at a time: the connection's window is twice a
    /// wide one, so two unread streams would stop all others.
    pub fn pause(self: &Arc<Self>) -> Option<Pause> {
        (!self.has_paused_stream.swap(true, Ordering::Relaxed)).then(|| Pause(self.clone()))
    }
}

/// See [`StreamWindows::pause`].
pub struct Pause(Arc<StreamWindows>);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.has_paused_stream.store(false, Ordering::Relaxed);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// The server has written nothing, and the client has sent so many bytes of the preface. The server gets them when
    /// the preface is complete.
    Undecided(usize),
    Narrowing,
    Unchanged,
}

/// A request whose headers get the id of its `stream`. The positions count from the start of the current read.
struct Opened {
    stream: u32,
    /// The start of its `HEADERS` frame; `None` if that was in an earlier read, which has set the frame's new length.
    start: Option<usize>,
    end: usize,
}

/// The server's side of a connection. It changes nothing unless the server begins with HTTP/2's `SETTINGS`.
pub struct Windowed<S> {
    stream: S,
    windows: Arc<StreamWindows>,
    mode: Mode,
    /// The first `seen` bytes of the next frame's header.
    header: [u8; FRAME_HEADER_BYTES],
    seen: usize,
    /// Bytes before the next frame's header.
    skip: usize,
    opened: Vec<Opened>,
    /// The end of the last read, if the added ids left no room for it.
    unread: Bytes,
    /// Whole frames, or the rest of one, which go before anything else that the server writes.
    unwritten: Bytes,
}

impl<S> Windowed<S> {
    pub fn new(stream: S, windows: Arc<StreamWindows>) -> Self {
        Self {
            stream,
            windows,
            mode: Mode::Undecided(0),
            header: [0; FRAME_HEADER_BYTES],
            seen: 0,
            skip: 0,
            opened: Vec::new(),
            unread: Bytes::new(),
            unwritten: Bytes::new(),
        }
    }

    /// Decides the mode at the server's first write. Returns the size of the frame that it has replaced, if any.
    fn narrow_settings(&mut self, bytes: &[u8]) -> Option<usize> {
        let Mode::Undecided(received) = self.mode else { return None };
        self.mode = Mode::Unchanged;
        self.skip = PREFACE.len() - received;
        if self.skip > 0 {
            self.unread = Bytes::from_static(&PREFACE[..received]);
        }
        let &[0, 0, length, SETTINGS, ..] = bytes else { return None };
        let size = FRAME_HEADER_BYTES + usize::from(length);
        let mut frame = bytes.get(..size)?.to_vec();
        let index = frame[FRAME_HEADER_BYTES..]
            .chunks(SETTING_BYTES)
            .position(|setting| setting.starts_with(&INITIAL_WINDOW_SIZE))?;
        let at = FRAME_HEADER_BYTES + index * SETTING_BYTES + INITIAL_WINDOW_SIZE.len();
        let value = frame.get_mut(at..at + 4)?;
        let wide = u32::from_be_bytes([value[0], value[1], value[2], value[3]]);
        if wide as usize <= NARROW_BYTES {
            return None;
        }
        value.copy_from_slice(&(NARROW_BYTES as u32).to_be_bytes());
        self.windows.key.store(getrandom::u32().unwrap_or(u32::MAX), Ordering::Relaxed);
        self.windows.wide_bytes.store(wide, Ordering::Relaxed);
        (self.mode, self.unwritten) = (Mode::Narrowing, Bytes::from(frame));
        Some(size)
    }

    /// Follows the frames in `read`, and notes the requests that begin in it and do not end in it.
    fn find_requests(&mut self, read: &[u8]) {
        let mut at = self.skip;
        while at < read.len() {
            let start = (self.seen == 0).then_some(at);
            let count = (FRAME_HEADER_BYTES - self.seen).min(read.len() - at);
            self.header[self.seen..][..count].copy_from_slice(&read[at..][..count]);
            at += count;
            self.seen = (self.seen + count) % FRAME_HEADER_BYTES;
            if self.seen != 0 {
                break;
            }
            let [high, middle, low, kind, flags, a, b, c, d] = self.header;
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            let stream = u32::from_be_bytes([a & 0x7f, b, c, d]);
            at += length;
            let takes_id = start.is_some()
                && flags & (END_HEADERS | PADDED) == END_HEADERS
                && length + ID_FIELD_BYTES <= PAYLOAD_BYTES_MAX;
            match (kind, flags & END_STREAM != 0) {
                (HEADERS, false) if takes_id => self.opened.push(Opened { stream, start, end: at }),
                // This is rare, and the quota counts such a stream with its wide window.
                (HEADERS, false) => self.windows.widen(stream),
                // Most small requests arrive in one read, which then stays as it is.
                (DATA, true) => self.opened.retain(|it| it.stream != stream || it.start.is_none()),
                _ => {}
            }
        }
        self.skip = at - read.len();
    }

    /// `read`, with the ids of the requests that [`Self::find_requests`] has noted.
    fn with_ids(&mut self, read: &mut [u8]) -> Bytes {
        let mut changed = Vec::with_capacity(read.len() + self.opened.len() * ID_FIELD_BYTES);
        let mut copied = 0;
        for Opened { stream, start, end } in std::mem::take(&mut self.opened) {
            if let Some(start) = start {
                let length = (end - start - FRAME_HEADER_BYTES + ID_FIELD_BYTES) as u32;
                read[start..start + 3].copy_from_slice(&length.to_be_bytes()[1..]);
            }
            if end > read.len() {
                self.opened.push(Opened { stream, start: None, end: end - read.len() });
                break;
            }
            changed.extend_from_slice(&read[copied..end]);
            changed.extend([0, ID_HEADER.len() as u8]);
            changed.extend_from_slice(ID_HEADER.as_bytes());
            changed.push(ID_DIGITS as u8);
            let mark = self.windows.mark(stream);
            let digit = |at: usize| b"0123456789abcdef"[((mark >> (4 * at)) & 0xf) as usize];
            changed.extend((0..ID_DIGITS).rev().map(digit));
            copied = end;
        }
        changed.extend_from_slice(&read[copied..]);
        Bytes::from(changed)
    }
}

impl<S: AsyncRead + Unpin> Windowed<S> {
    /// Makes the preface one read of its own, however it arrives. hyper detects HTTP/2 with its parser of HTTP/1.1,
    /// which rejects a part of the preface, and would read the first frames before the mode is decided.
    fn poll_preface(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Mode::Undecided(received) = self.mode
            && received < PREFACE.len()
        {
            let (earlier, expected) = PREFACE.split_at(received);
            let mut bytes = [0; PREFACE.len()];
            let mut buffer = ReadBuf::new(&mut bytes[..expected.len()]);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
            let read = buffer.filled();
            self.mode = match !read.is_empty() && expected.starts_with(read) {
                true => Mode::Undecided(received + read.len()),
                false => Mode::Unchanged,
            };
            if self.mode == Mode::Unchanged || read == expected {
                self.unread = Bytes::from([earlier, read].concat());
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Windowed<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_preface(context))?;
        if this.unread.is_empty() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            let read = &mut buffer.filled_mut()[before..];
            match this.mode {
                Mode::Undecided(_) => this.mode = Mode::Unchanged,
                Mode::Narrowing => this.find_requests(read),
                Mode::Unchanged => {}
            }
            if this.opened.is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.unread = this.with_ids(read);
            buffer.set_filled(before);
        }
        let count = this.unread.len().min(buffer.remaining());
        buffer.put_slice(&this.unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> Windowed<S> {
    fn poll_unwritten(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.unwritten.advance(count),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Windowed<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if let Some(size) = this.narrow_settings(bytes) {
            return Poll::Ready(Ok(size));
        }
        ready!(this.poll_unwritten(context))?;
        Pin::new(&mut this.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if let Some(size) = buffers.first().and_then(|first| this.narrow_settings(first)) {
            return Poll::Ready(Ok(size));
        }
        ready!(this.poll_unwritten(context))?;
        Pin::new(&mut this.stream).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Writes the updates. `h2` flushes whenever its task runs, and never inside a frame or a header block.
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.mode == Mode::Narrowing {
            ready!(this.poll_unwritten(context))?;
            let mut updates = this.windows.updates.lock();
            if updates.frames.is_empty() {
                if !updates.writer.as_ref().is_some_and(|it| it.will_wake(context.waker())) {
                    updates.writer = Some(context.waker().clone());
                }
                break;
            }
            this.unwritten = Bytes::from(std::mem::take(&mut updates.frames));
        }
        Pin::new(&mut this.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const WIDE_BYTES: u32 = 1 << 20;
    const KEY: u32 = 0x1234_5678;

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind, flags][..], &stream.to_be_bytes()[..], payload].concat()
    }

    fn settings(window: u32) -> Vec<u8> {
        frame(SETTINGS, 0, 0, &[&[0, 3, 0, 0, 0, 9, 0, 4][..], &window.to_be_bytes()[..]].concat())
    }

    /// What the server reads if the client's frames arrive in two pieces, and what the client gets.
    async fn exchange(first: &[u8], second: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let io = tokio::io::join(AsyncReadExt::chain(first, second), Vec::<u8>::new());
        let mut server = Windowed::new(io, Arc::default());
        server.write_all(&settings(WIDE_BYTES)).await.unwrap();
        server.windows.key.store(KEY, Ordering::Relaxed);
        let (mut read, mut piece) = (Vec::new(), [0; 64]);
        while let count @ 1.. = server.read(&mut piece).await.unwrap() {
            read.extend_from_slice(&piece[..count]);
        }
        server.flush().await.unwrap();
        (read.split_off(PREFACE.len()), server.stream.into_inner().1)
    }

    #[tokio::test]
    async fn an_open_request_gets_its_id_or_the_wide_window_wherever_a_read_ends() {
        let request = |block: &[u8]| {
            [frame(HEADERS, END_HEADERS, 11, block), frame(DATA, 0, 11, b"data")].concat()
        };
        let narrow = settings(NARROW_BYTES as u32);
        let increment = (WIDE_BYTES - NARROW_BYTES as u32).to_be_bytes();
        let widened = [narrow.clone(), frame(WINDOW_UPDATE, 0, 11, &increment)].concat();
        let sent = [PREFACE, &request(b"block")[..]].concat();
        for cut in 1..sent.len() {
            let expected = match cut.saturating_sub(PREFACE.len()) {
                1..FRAME_HEADER_BYTES => (request(b"block"), widened.clone()),
                _ => (request(b"block\x00\x0fcribwork-stream\x10123456780000000b"), narrow.clone()),
            };
            assert_eq!(exchange(&sent[..cut], &sent[cut..]).await, expected, "cut at {cut}");
        }
    }

    #[tokio::test]
    async fn a_server_that_reads_first_gets_the_preface_alone_wherever_a_read_ends() {
        let sent = [PREFACE, &frame(SETTINGS, 0, 0, &[])[..]].concat();
        for cut in 1..=sent.len() {
            let pieces = AsyncReadExt::chain(&sent[..cut], &sent[cut..]);
            let mut server = Windowed::new(tokio::io::join(pieces, Vec::new()), Arc::default());
            let mut first = [0; 64];
            let count = server.read(&mut first).await.unwrap();
            assert_eq!(&first[..count], PREFACE, "cut at {cut}");
            server.write_all(&settings(WIDE_BYTES)).await.unwrap();
            server.flush().await.unwrap();
            let mut rest = Vec::new();
            server.read_to_end(&mut rest).await.unwrap();
            assert_eq!(rest, sent[PREFACE.len()..], "cut at {cut}");
            assert_eq!(server.stream.into_inner().1, settings(NARROW_BYTES as u32), "cut at {cut}");
        }
    }

    #[tokio::test]
    async fn bytes_that_are_not_the_preface_are_unchanged() {
        let request = b"PUT /a/long/path HTTP/1.1\r\n\r\n";
        for sent in [&request[..], &PREFACE[..10], b""] {
            for cut in 0..=sent.len() {
                let pieces = AsyncReadExt::chain(&sent[..cut], &sent[cut..]);
                let mut read = Vec::new();
                Windowed::new(pieces, Arc::default()).read_to_end(&mut read).await.unwrap();
                assert_eq!(read, sent, "cut at {cut}");
            }
        }
    }

    #[test]
    fn an_id_without_the_key_is_ignored() {
        let (wide_bytes, key) = (AtomicU32::new(WIDE_BYTES), AtomicU32::new(KEY));
        let windows = StreamWindows { wide_bytes, key, ..StreamWindows::default() };
        for (id, expected) in [("123456780000000b", Some(11)), ("0000000b", None), ("x", None)] {
            let mut headers = HeaderMap::new();
            headers.insert(ID_HEADER, http::HeaderValue::from_static(id));
            assert_eq!(windows.take_narrow(&mut headers), expected, "{id}");
            assert!(headers.is_empty());
        }
    }

    #[tokio::test]
    async fn a_request_that_arrives_in_one_read_is_unchanged() {
        let request =
            [frame(HEADERS, END_HEADERS, 1, b"block"), frame(DATA, END_STREAM, 1, b"data")]
                .concat();
        assert_eq!(exchange(PREFACE, &request).await.0, request);
    }
}
