//! A connection that is encrypted, once both ends have agreed on keys.
//!
//! It keeps to the rules of the data path: one `recv` and one `send` per readiness, and no buffer of its
//! own while nothing is under way. What arrives is received into the buffer that all connections use,
//! behind some room for what it decrypts to:
//!
//! ```text
//! the node's buffer   | room for a record |  what has arrived, encrypted          |
//!                     | decrypted ────────────►   ▲ never overtakes what is to be decrypted
//! ```
//!
//! What is to be sent is encrypted into records that lie here until the socket has taken them; only then
//! is more accepted. So a client that does not read costs no more than one such load beside its output.

use std::cell::Cell;
use std::io::{self, IoSlice, Read as _, Write as _};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use rustls::ServerConnection;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::certificate::common_name;

/// A whole record. One of which only the beginning has arrived is kept until the rest is there, and may
/// come out in front of what arrives with that.
const RECORD_BYTES: usize = 20 << 10;

/// An encrypted stream of bytes.
pub(in crate::connection) struct Encrypted<S> {
    stream: S,
    tls: Box<ServerConnection>,
    /// Something arrived together with the end of the handshake.
    has_more: bool,
    /// The peer has said its last word.
    is_over: bool,
    received: Rc<Cell<usize>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Encrypted<S> {
    /// Both ends have agreed on keys.
    pub(super) fn new(stream: S, tls: Box<ServerConnection>) -> Self {
        Self { stream, tls, has_more: true, is_over: false, received: Rc::default() }
    }

    /// Counts the encrypted bytes received since the handshake: an upper bound on what rustls buffers
    /// of incomplete records, which the session does not see.
    pub(in crate::connection) fn received(&self) -> Rc<Cell<usize>> {
        Rc::clone(&self.received)
    }

    /// Whom the client's certificate is for, if it has shown one. The handshake has checked it.
    pub(super) fn client_name(&self) -> Option<Vec<u8>> {
        common_name(self.tls.peer_certificates()?.first()?).map(<[u8]>::to_vec)
    }

    /// Decrypts what has arrived at `at..end` of `room` to its beginning, and says how much that is.
    fn decrypt(&mut self, room: &mut [u8], mut at: usize, end: usize) -> io::Result<usize> {
        let mut count = 0;
        while at < end && !self.is_over {
            let taken = self.tls.read_tls(&mut &room[at..end])?;
            at += taken;
            let state = self.tls.process_new_packets().map_err(io::Error::other)?;
            let ready = count..count + state.plaintext_bytes_to_read();
            assert!(ready.end <= at, "a record is longer than TLS allows");
            count = ready.end;
            self.tls.reader().read_exact(&mut room[ready])?;
            self.is_over = taken == 0 || state.peer_has_closed();
        }
        Ok(count)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Encrypted<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let room = buffer.initialize_unfilled();
        assert!(room.len() > RECORD_BYTES, "connections are read into the node's buffer");
        let mut count = 0;
        if std::mem::take(&mut this.has_more) {
            let state = this.tls.process_new_packets().map_err(io::Error::other)?;
            count = state.plaintext_bytes_to_read();
            this.tls.reader().read_exact(&mut room[..count])?;
            this.is_over = state.peer_has_closed();
        }
        while count == 0 && !this.is_over {
            let mut arriving = ReadBuf::new(&mut room[RECORD_BYTES..]);
            ready!(Pin::new(&mut this.stream).poll_read(cx, &mut arriving))?;
            let end = RECORD_BYTES + arriving.filled().len();
            this.received.set(this.received.get().saturating_add(end - RECORD_BYTES));
            this.is_over = end == RECORD_BYTES;
            let decrypted = this.decrypt(room, RECORD_BYTES, end);
            if this.tls.wants_write() {
                // An answer to new keys, or why the peer is not understood. What is left of it goes in
                // front of the next reply.
                let _ = poll_send(&mut this.stream, &mut this.tls, cx)?;
            }
            count = decrypted?;
        }
        buffer.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Encrypted<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(poll_send(&mut this.stream, &mut this.tls, cx))?;
        let count = this.tls.writer().write(bytes)?;
        // What the socket does not take at once is for `poll_flush` to send.
        let _ = poll_send(&mut this.stream, &mut this.tls, cx)?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        poll_send(&mut this.stream, &mut this.tls, cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // Said once, however often this is polled.
        this.tls.send_close_notify();
        ready!(poll_send(&mut this.stream, &mut this.tls, cx))?;
        Pin::new(&mut this.stream).poll_shutdown(cx)
    }
}

/// Sends the records that are ready.
pub(super) fn poll_send<S: AsyncWrite + Unpin>(
    stream: &mut S,
    tls: &mut ServerConnection,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    while tls.wants_write() {
        match tls.write_tls(&mut Sending { stream, cx }) {
            Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
            Err(error) => return Poll::Ready(Err(error)),
        }
    }
    Poll::Ready(Ok(()))
}

/// A stream as rustls wants it: one that may refuse.
struct Sending<'a, 'b, S> {
    stream: &'a mut S,
    cx: &'a mut Context<'b>,
}

impl<S: AsyncWrite + Unpin> io::Write for Sending<'_, '_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        refusing(Pin::new(&mut *self.stream).poll_write(self.cx, bytes))
    }

    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        match records {
            [record] => self.write(record),
            _ => refusing(Pin::new(&mut *self.stream).poll_write_vectored(self.cx, records)),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn refusing(taken: Poll<io::Result<usize>>) -> io::Result<usize> {
    match taken {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}
