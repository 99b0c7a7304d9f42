//! One connection between two nodes, encrypted or not.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use super::Stream;

/// Lets another task close a connection.
#[derive(Debug, Default)]
pub(crate) struct CloseSignal {
    is_closed: AtomicBool,
    read_waker: AtomicWaker,
}

impl CloseSignal {
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.read_waker.wake();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Adds the signal to `signals` once, and removes those of connections that have ended.
    pub(super) fn add_to(self: &Arc<Self>, signals: &mut Vec<Weak<Self>>) {
        signals.retain(|other| other.strong_count() > 0 && other.as_ptr() != Arc::as_ptr(self));
        signals.push(Arc::downgrade(self));
    }

    /// Completes when the signal is set. Only one task may wait at a time.
    pub(crate) async fn closed(&self) {
        poll_fn(|cx| self.poll_closed(cx)).await;
    }

    fn poll_closed(&self, cx: &Context<'_>) -> Poll<()> {
        self.read_waker.register(cx.waker());
        if self.is_closed() { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// A plaintext or TLS stream whose reads fail once its close signal is set.
pub(crate) struct BusStream<S> {
    kind: Kind<S>,
    close_signal: Arc<CloseSignal>,
}

enum Kind<S> {
    Plain(Peeked<S>),
    Encrypted(Box<TlsStream<Peeked<S>>>),
}

impl<S: Stream> BusStream<S> {
    pub(super) fn plain(stream: Peeked<S>, close_signal: Arc<CloseSignal>) -> Self {
        Self { kind: Kind::Plain(stream), close_signal }
    }

    pub(super) fn encrypted(stream: TlsStream<Peeked<S>>, close_signal: Arc<CloseSignal>) -> Self {
        Self { kind: Kind::Encrypted(Box::new(stream)), close_signal }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self.kind, Kind::Encrypted(_))
    }

    pub(crate) fn close_signal(&self) -> Arc<CloseSignal> {
        Arc::clone(&self.close_signal)
    }

    /// The transport's stream.
    pub(crate) fn get_mut(&mut self) -> &mut S {
        match &mut self.kind {
            Kind::Plain(stream) => stream.get_mut(),
            Kind::Encrypted(stream) => stream.get_mut().0.get_mut(),
        }
    }
}

/// Delegates a method call to the underlying stream.
macro_rules! delegate {
    ($this:expr, $method:ident $(, $argument:expr)*) => {
        match &mut $this.get_mut().kind {
            Kind::Plain(stream) => Pin::new(stream).$method($($argument),*),
            Kind::Encrypted(stream) => Pin::new(stream).$method($($argument),*),
        }
    };
}

impl<S: Stream> AsyncRead for BusStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.close_signal.poll_closed(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        delegate!(self, poll_read, cx, buf)
    }
}

impl<S: Stream> AsyncWrite for BusStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        delegate!(self, poll_write, cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        delegate!(self, poll_write_vectored, cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.kind {
            Kind::Plain(stream) => stream.is_write_vectored(),
            Kind::Encrypted(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_flush, cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_shutdown, cx)
    }
}

/// A stream that replays its first byte, if that was consumed to detect the protocol.
pub(crate) struct Peeked<S> {
    first_byte: Option<u8>,
    stream: S,
}

impl<S> Peeked<S> {
    pub(crate) fn new(stream: S, first_byte: Option<u8>) -> Self {
        Self { first_byte, stream }
    }

    pub(crate) fn get_mut(&mut self) -> &mut S {
        &mut self.stream
    }
}

impl<S: Stream> AsyncRead for Peeked<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buf.remaining() > 0
            && let Some(first_byte) = self.first_byte.take()
        {
            buf.put_slice(&[first_byte]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: Stream> AsyncWrite for Peeked<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
