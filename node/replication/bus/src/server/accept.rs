//! The accept loop of a bus listener, which enforces the limits of [`super::admission`].
//!
//! Until it has authenticated, each connection holds a [`Ticket`]: one of a limited number of
//! permits, with a deadline.

use std::convert::Infallible;
use std::future::{poll_fn, ready};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::{StreamExt as _, stream};
use quoris_env::Transport;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use super::admission::{Admission, Caller, Ticket};
use super::auth::read_limit;
use crate::Peers;
use crate::multiplexer::Preface;
use crate::tls::{BusStream, Peeked, Stream};

/// Yields connections that are ready for HTTP/2. Never ends: accept errors, such as a lack of file
/// descriptors, are retried with a backoff.
pub(super) fn connections<T: Transport>(
    listener: T::Listener,
    peers: Peers,
    admission: Admission,
) -> impl futures::Stream<Item = Result<AcceptedConnection<T::Stream>, Infallible>> {
    let backoff = peers.retry_backoff();
    let admitted = stream::unfold((listener, backoff), move |(mut listener, mut backoff)| {
        let admission = admission.clone();
        async move {
            let (stream, source) = loop {
                match T::accept(&mut listener).await {
                    Ok(accepted) => break accepted,
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a bus connection");
                        tokio::time::sleep(backoff.next_delay()).await;
                    }
                }
            };
            backoff.reset();
            let ticket = admission.admit(source.ip().to_canonical()).await;
            Some(((stream, ticket), (listener, backoff)))
        }
    });
    let handshakes =
        admitted.map(move |(stream, ticket)| handshake::<T>(stream, ticket, peers.clone()));
    // The tickets limit the concurrency.
    handshakes.buffer_unordered(usize::MAX).filter_map(|accepted| ready(accepted.map(Ok)))
}

/// Performs the handshake within the ticket's deadline. Returns `None` if that fails, or if the
/// connection is a shared one.
async fn handshake<T: Transport>(
    stream: T::Stream,
    mut ticket: Ticket,
    peers: Peers,
) -> Option<AcceptedConnection<T::Stream>> {
    let caller = ticket.caller();
    let mut stream = tokio::select! {
        biased;
        stream = negotiate::<T>(stream, &caller, &peers) => stream?,
        _ = poll_fn(|cx| ticket.poll_authenticated(cx)) => return None,
    };
    // The TLS handshake has proved that the peer knows the secret.
    let ticket = (!stream.get_mut().is_encrypted()).then_some(ticket);
    Some(AcceptedConnection { stream, caller, ticket, read_limit: read_limit(peers.tls()) })
}

/// Performs the TLS handshake, if any, and passes a shared connection to the multiplexer.
async fn negotiate<T: Transport>(
    stream: T::Stream,
    caller: &Caller,
    peers: &Peers,
) -> Option<Peeked<BusStream<T::Stream>>> {
    let tls = peers.tls();
    let mut stream = tls.accept(stream, caller.source, Arc::clone(&caller.close_signal)).await?;
    let Some(multiplexer) = peers.multiplexer() else { return Some(Peeked::new(stream, None)) };
    let first_byte = stream.read_u8().await.ok()?;
    let mut stream = Peeked::new(stream, Some(first_byte));
    if first_byte != Preface::FIRST_BYTE {
        return Some(stream);
    }
    let (preface, accepted) = (Preface::read(&mut stream).await.ok()?, tls.accepted());
    let credential = accepted.iter().find(|it| preface.matches(peers.local_id(), &it.secret))?;
    caller.set_authenticated(credential);
    let remote = (caller.source, credential.secret.clone());
    multiplexer.accept::<T>(stream, &preface, remote, peers.timing());
    None
}

/// An accepted connection, whose I/O is limited until it authenticates.
pub(super) struct AcceptedConnection<S> {
    stream: Peeked<BusStream<S>>,
    caller: Arc<Caller>,
    /// `None` once the connection is authenticated.
    ticket: Option<Ticket>,
    /// Bytes that may still be read before authentication.
    read_limit: usize,
}

impl<S> AcceptedConnection<S> {
    /// Fails if the connection was evicted or did not authenticate in time.
    fn check_ticket(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let Some(ticket) = &mut self.ticket
            && let Poll::Ready(result) = ticket.poll_authenticated(cx)
        {
            result?;
            self.ticket = None;
        }
        Ok(())
    }
}

impl<S> Connected for AcceptedConnection<S> {
    type ConnectInfo = Arc<Caller>;

    fn connect_info(&self) -> Arc<Caller> {
        Arc::clone(&self.caller)
    }
}

impl<S: Stream> AsyncRead for AcceptedConnection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_ticket(cx)?;
        if self.ticket.is_none() {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        // Not an error: a peer sends the body of its first request before the headers have been
        // checked. The ticket wakes this task either way.
        if self.read_limit == 0 {
            return Poll::Pending;
        }
        let limit = self.read_limit.min(buf.remaining());
        let mut limited = ReadBuf::new(buf.initialize_unfilled_to(limit));
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut limited))?;
        let count = limited.filled().len();
        buf.advance(count);
        self.read_limit -= count;
        Poll::Ready(Ok(()))
    }
}

impl<S: Stream> AsyncWrite for AcceptedConnection<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_ticket(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_ticket(cx)?;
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
