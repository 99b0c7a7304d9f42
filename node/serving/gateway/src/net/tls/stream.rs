//! An established TLS connection.
//!
//! Like a plaintext connection, it makes one `recv` and one `send` per readiness event, and has no
//! buffer of its own while idle. Ciphertext is read into the shared read buffer at an offset of one
//! record, and decrypted to the start of that buffer:
//!
//! ```text
//! shared read buffer  | room for a record |  received ciphertext                  |
//!                     | plaintext ────────────►   ▲ never overtakes the unread ciphertext
//! ```
//!
//! Output is encrypted into records that stay here until the socket has accepted them, and only
//! then is more output accepted. A client that does not read therefore costs at most one such set
//! of records in addition to its output buffer.

use std::cell::Cell;
use std::io::{self, IoSlice, Read as _, Write as _};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use rustls::ServerConnection;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::certificate::common_name;

/// Space for one whole record. rustls buffers a partial record, and its plaintext may come out
/// ahead of the ciphertext that arrives with its remainder.
const RECORD_BYTES: usize = 20 << 10;

/// A TLS stream over `S`.
pub(crate) struct TlsStream<S> {
    stream: S,
    tls: Box<ServerConnection>,
    /// Application data may have arrived together with the end of the handshake.
    has_buffered_input: bool,
    /// The peer has closed its side of the connection.
    is_eof: bool,
    received_bytes: Rc<Cell<usize>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream<S> {
    /// Wraps a connection whose handshake is complete.
    pub(super) fn new(stream: S, tls: Box<ServerConnection>) -> Self {
        Self { stream, tls, has_buffered_input: true, is_eof: false, received_bytes: Rc::default() }
    }

    /// Counts the encrypted bytes received since the handshake: an upper bound on what rustls
    /// buffers of incomplete records, which the session does not see.
    pub(crate) fn received_bytes(&self) -> Rc<Cell<usize>> {
        Rc::clone(&self.received_bytes)
    }

    /// Returns the common name of the client's certificate, which the handshake has verified.
    pub(super) fn client_name(&self) -> Option<Vec<u8>> {
        common_name(self.tls.peer_certificates()?.first()?)
    }

    /// Decrypts `space[offset..end]` to the start of `space` and returns the plaintext length.
    fn decrypt(&mut self, space: &mut [u8], mut offset: usize, end: usize) -> io::Result<usize> {
        let mut count = 0;
        while offset < end && !self.is_eof {
            let consumed = self.tls.read_tls(&mut &space[offset..end])?;
            offset += consumed;
            let state = self.tls.process_new_packets().map_err(io::Error::other)?;
            let plaintext = count..count + state.plaintext_bytes_to_read();
            assert!(plaintext.end <= offset, "a record is longer than TLS allows");
            count = plaintext.end;
            self.tls.reader().read_exact(&mut space[plaintext])?;
            self.is_eof = consumed == 0 || state.peer_has_closed();
        }
        Ok(count)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let space = buffer.initialize_unfilled();
        assert!(space.len() > RECORD_BYTES, "reads use the shared read buffer");
        let mut count = 0;
        if std::mem::take(&mut this.has_buffered_input) {
            let state = this.tls.process_new_packets().map_err(io::Error::other)?;
            count = state.plaintext_bytes_to_read();
            this.tls.reader().read_exact(&mut space[..count])?;
            this.is_eof = state.peer_has_closed();
        }
        while count == 0 && !this.is_eof {
            let mut ciphertext = ReadBuf::new(&mut space[RECORD_BYTES..]);
            ready!(Pin::new(&mut this.stream).poll_read(cx, &mut ciphertext))?;
            let end = RECORD_BYTES + ciphertext.filled().len();
            this.received_bytes.set(this.received_bytes.get().saturating_add(end - RECORD_BYTES));
            this.is_eof = end == RECORD_BYTES;
            let decrypted = this.decrypt(space, RECORD_BYTES, end);
            if this.tls.wants_write() {
                // Send a key update response or an alert. Any remainder precedes the next reply.
                // The input remains valid if the client no longer accepts output.
                let _ = poll_send(&mut this.stream, &mut this.tls, cx);
            }
            count = decrypted?;
        }
        buffer.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(poll_send(&mut this.stream, &mut this.tls, cx))?;
        let count = this.tls.writer().write(bytes)?;
        // `poll_flush` sends whatever the socket does not accept now.
        let _ = poll_send(&mut this.stream, &mut this.tls, cx)?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        poll_send(&mut this.stream, &mut this.tls, cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // rustls sends the alert only once, however often this is polled.
        this.tls.send_close_notify();
        ready!(poll_send(&mut this.stream, &mut this.tls, cx))?;
        Pin::new(&mut this.stream).poll_shutdown(cx)
    }
}

/// Writes the pending TLS records to the socket.
pub(super) fn poll_send<S: AsyncWrite + Unpin>(
    stream: &mut S,
    tls: &mut ServerConnection,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    while tls.wants_write() {
        match tls.write_tls(&mut SyncWriter { stream, cx }) {
            Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
            Err(error) => return Poll::Ready(Err(error)),
        }
    }
    Poll::Ready(Ok(()))
}

/// Adapts an async stream to the non-blocking [`io::Write`] that rustls expects.
struct SyncWriter<'a, 'b, S> {
    stream: &'a mut S,
    cx: &'a mut Context<'b>,
}

impl<S: AsyncWrite + Unpin> io::Write for SyncWriter<'_, '_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        pending_as_would_block(Pin::new(&mut *self.stream).poll_write(self.cx, bytes))
    }

    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        match records {
            [record] => self.write(record),
            _ => pending_as_would_block(
                Pin::new(&mut *self.stream).poll_write_vectored(self.cx, records),
            ),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn pending_as_would_block(poll: Poll<io::Result<usize>>) -> io::Result<usize> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}
