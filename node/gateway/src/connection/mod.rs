//! The task of one connection: reads the socket, hands over what arrived, sends what the end of
//! the turn could not.
//!
//! The rules that make it fast: one `recv` and one `send` per readiness, one read
//! buffer for all connections, and nothing is read while output is pending. A connection owns
//! memory only while a command is incomplete or waits.

mod accept;
mod doors;
mod eviction_queue;
mod socket;
mod tls;
mod unauthenticated;

use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::ReadBuf;
use tokio::time::Instant;

pub(crate) use self::doors::keep_open;
pub use self::doors::{CannotListen, Door, Doors, Ports};
pub use self::eviction_queue::EvictionQueue;
pub(crate) use self::socket::Socket;
pub use self::tls::{Tls, TlsError};
pub(crate) use self::unauthenticated::{Ticket, Unauthenticated, enforce_authentication_timeout};
use crate::dispatch::process;
use crate::gateway::{Gateway, READ_BYTES};
use crate::session::{Ending, Hold, Session};

/// While a command answers later, its connection takes in at most this much more.
const AHEAD_BYTES: usize = 1 << 20;

/// Serves a connection until it ends.
pub(crate) async fn serve(gateway: Rc<Gateway>, session: Rc<Session>) {
    let connection = Connection { gateway: &gateway, session: &session };
    let polls = poll_fn(|cx| {
        let polled = connection.poll(cx);
        gateway.weigh(&session);
        polled
    });
    let end = polls.await;
    if let Err(error) = end {
        tracing::debug!(client = session.id, "close the connection: {error}");
    }
    session.kill();
    session.hang_up();
    session.later.take();
    gateway.pubsub.forget(&session);
    gateway.stop_tracking(&session);
    gateway.leave_transaction(&session);
    gateway.leave_queues(&session);
    gateway.leave_replicas(&session);
    session.ticket.take();
    gateway.sessions.remove(session.id);
}

/// What the task has at hand.
struct Connection<'a> {
    gateway: &'a Rc<Gateway>,
    session: &'a Rc<Session>,
}

/// How a read went.
enum Received {
    /// The peer has closed.
    End,
    /// So many bytes.
    Some(usize),
}

impl Connection<'_> {
    fn poll(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let session = self.session;
        session.remember(cx);
        loop {
            if session.ending() == Ending::Now {
                return Poll::Ready(Ok(()));
            }
            if session.is_blocked() {
                let buffer = ready!(session.poll_send(cx, &self.gateway.stats.bytes_out))?;
                self.gateway.give_buffer(buffer);
                session.soft_limit_since.set(None);
            }
            if session.ending() == Ending::AfterReply {
                if session.output_bytes() == 0 {
                    return Poll::Ready(Ok(()));
                }
                session.stall();
                return Poll::Pending;
            }
            match session.hold() {
                Hold::Free => {}
                Hold::Later => {
                    ready!(self.poll_later(cx))?;
                    continue;
                }
                Hold::Blocked => {
                    ready!(self.poll_blocked(cx))?;
                    continue;
                }
                _ => {
                    session.stall();
                    return Poll::Pending;
                }
            }
            if session.dirty.get() {
                session.stall();
                return Poll::Pending;
            }
            if session.has_unrun.get() {
                self.run_input();
                if session.hold() == Hold::Free && !session.dirty.get() {
                    continue;
                }
                session.stall();
                if !matches!(session.hold(), Hold::Later | Hold::Blocked) {
                    return Poll::Pending;
                }
                continue;
            }
            let is_full = ready!(self.poll_receive(cx))?;
            let listens = matches!(session.hold(), Hold::Later | Hold::Blocked);
            if session.ending() != Ending::Open || listens {
                continue;
            }
            let busy = session.hold() != Hold::Free || session.dirty.get();
            if is_full || session.has_unrun.get() {
                if busy {
                    session.stall();
                } else {
                    cx.waker().wake_by_ref();
                }
                return Poll::Pending;
            }
            if busy {
                return self.poll_park(cx);
            }
        }
    }

    /// Reads once and runs what has arrived. True if there may be more to read at once.
    fn poll_receive(&self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if self.session.input_bytes() > 0 {
            return self.poll_receive_more(cx);
        }
        let mut shared_buffer = self.gateway.read_buffer.borrow_mut();
        let mut buffer = ReadBuf::new(&mut shared_buffer);
        ready!(self.session.poll_read(cx, &mut buffer))?;
        let received = buffer.filled();
        if received.is_empty() {
            self.session.kill();
            return Poll::Ready(Ok(false));
        }
        let now = self.count(received.len());
        let progress = process(self.gateway, self.session, received, now);
        let rest = &received[progress.consumed..];
        if !rest.is_empty() {
            let mut kept = self.gateway.take_buffer();
            kept.extend_from_slice(rest);
            self.session.input.borrow_mut().bytes = kept;
            self.session.has_unrun.set(!progress.wants_more);
        }
        Poll::Ready(Ok(received.len() == READ_BYTES))
    }

    /// The same behind the beginning of a command that arrived earlier.
    fn poll_receive_more(&self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let received = ready!(self.poll_append(cx))?;
        let Received::Some(count) = received else {
            self.session.kill();
            return Poll::Ready(Ok(false));
        };
        self.count(count);
        self.gateway.shard.note_allocation(count);
        let limit = self.gateway.query_bytes_max();
        if self.session.input_bytes() > limit {
            self.gateway.close_greedy(self.session);
            return Poll::Ready(Ok(false));
        }
        self.run_input();
        Poll::Ready(Ok(count >= READ_BYTES))
    }

    /// Runs what is in the connection's own buffer.
    fn run_input(&self) {
        let session = self.session;
        session.has_unrun.set(false);
        let mut bytes = std::mem::take(&mut session.input.borrow_mut().bytes);
        let progress = process(self.gateway, session, &bytes, Instant::now());
        if progress.consumed == bytes.len() {
            self.gateway.give_buffer(bytes);
            return;
        }
        bytes.drain(..progress.consumed);
        session.input.borrow_mut().bytes = bytes;
        session.has_unrun.set(!progress.wants_more);
    }

    /// Asks to be woken when something arrives, while output or a batch is on its way. Something
    /// that has arrived already waits its turn.
    fn poll_park(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A client that has said its last word still gets its replies: its end is noticed again
        // when they are out.
        if let Received::Some(count) = ready!(self.poll_append(cx))? {
            self.count(count);
            self.session.has_unrun.set(true);
        }
        self.session.stall();
        Poll::Pending
    }

    /// Appends what has arrived to the connection's own buffer.
    fn poll_append(&self, cx: &mut Context<'_>) -> Poll<io::Result<Received>> {
        let mut shared_buffer = self.gateway.read_buffer.borrow_mut();
        let mut buffer = ReadBuf::new(&mut shared_buffer);
        ready!(self.session.poll_read(cx, &mut buffer))?;
        let received = buffer.filled();
        if received.is_empty() {
            return Poll::Ready(Ok(Received::End));
        }
        self.session.input.borrow_mut().bytes.extend_from_slice(received);
        Poll::Ready(Ok(Received::Some(received.len())))
    }

    /// Waits for a command that answers later, and notices if the client goes away meanwhile.
    fn poll_later(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let session = self.session;
        let mut later = session.later.borrow_mut();
        let future = later.as_mut().expect("a connection held for later has what it waits for");
        if let Poll::Ready(result) = future.as_mut().poll(cx) {
            *later = None;
            drop(later);
            session.hold.set(Hold::Free);
            session.has_unrun.set(session.input_bytes() > 0);
            if let Err(error) = result {
                self.gateway.count_error(&error);
                self.gateway.reply(session, |reply| reply.error(error.as_str()));
            }
            if session.is_dismissed.get() {
                session.close_after_reply();
            }
            return Poll::Ready(Ok(()));
        }
        while session.input_bytes() < AHEAD_BYTES {
            match ready!(self.poll_append(cx))? {
                Received::End => {
                    session.kill();
                    return Poll::Ready(Ok(()));
                }
                Received::Some(count) => self.count(count),
            };
        }
        Poll::Pending
    }

    /// Waits for a key, and notices if the client goes away meanwhile.
    fn poll_blocked(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let session = self.session;
        session.stall();
        while session.input_bytes() < AHEAD_BYTES {
            match ready!(self.poll_append(cx))? {
                Received::End => {
                    session.kill();
                    return Poll::Ready(Ok(()));
                }
                Received::Some(count) => self.count(count),
            };
        }
        Poll::Pending
    }

    /// Accounts for received bytes, and reads the clock after them.
    fn count(&self, bytes: usize) -> Instant {
        let (session, stats) = (self.session, &self.gateway.stats);
        session.bytes_in.set(session.bytes_in.get() + bytes as u64);
        stats.bytes_in.set(stats.bytes_in.get() + bytes as u64);
        stats.receives.set(stats.receives.get() + 1);
        // Leadership was confirmed only for the input that had arrived before.
        session.permit.set(false);
        let now = Instant::now();
        session.active_ms.set(self.gateway.shard.unix_ms(now));
        now
    }
}
