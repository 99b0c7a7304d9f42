//! Agreeing on keys with a client that has just connected.
//!
//! That takes a tenth of a millisecond of arithmetic, or a whole one with an RSA key, so that a crowd of
//! clients which all come back at once would keep a node busy for seconds. So it is done on a thread of its
//! own, one message after the other, and the node's thread only passes the messages on. Whoever does
//! not finish in time is let go.
//!
//! When more clients come than can be served in that time, those who have begun come first, and then the
//! newest. So the thread never works for clients that will have given up before they are done; in the order
//! of arrival it would soon do nothing else.
//!
//! Under simulation, which has no threads, it is done in place.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use quoris_consensus::Offload;
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::stream::{Encrypted, poll_send};

/// How long a client may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// Received at once. What comes behind the last message of a handshake is then little enough to be kept.
const PIECE_BYTES: usize = 4096;

/// Where the arithmetic is done.
pub(super) struct Handshakes {
    queue: Option<Arc<Queue>>,
}

/// Messages that wait for the thread.
#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    changed: Condvar,
}

#[derive(Default)]
struct Waiting {
    begun: VecDeque<Step>,
    new: Vec<Step>,
    is_over: bool,
}

/// A message of a client, and what it was told so far.
struct Step {
    /// The client has said nothing before.
    is_first: bool,
    tls: Box<ServerConnection>,
    message: Vec<u8>,
    done: oneshot::Sender<Stepped>,
}

type Stepped = (Box<ServerConnection>, Result<(), rustls::Error>);

impl Handshakes {
    /// Starts the thread, unless there are to be none or the operating system has none left. It ends when
    /// this is dropped.
    #[expect(clippy::disallowed_methods, reason = "this thread's home")]
    pub(super) fn start(offload: Offload) -> Self {
        if offload == Offload::Inline {
            return Handshakes { queue: None };
        }
        let queue = Arc::new(Queue::default());
        let steps = Arc::clone(&queue);
        let thread = std::thread::Builder::new().name("quoris-handshakes".to_owned());
        let started = thread.spawn(move || {
            while let Some(mut step) = steps.next() {
                // Whoever has given up waiting is not there any more.
                if !step.done.is_closed() {
                    let result = take_in(&mut step.tls, &step.message);
                    let _ = step.done.send((step.tls, result));
                }
            }
        });
        Handshakes { queue: started.is_ok().then_some(queue) }
    }

    /// Agrees on keys with a client.
    ///
    /// # Errors
    /// Why that was not possible.
    pub(super) async fn shake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        config: Arc<ServerConfig>,
        on_input: impl Fn(usize),
    ) -> io::Result<Encrypted<S>> {
        let shaken = timeout(PATIENCE, self.exchange(stream, config, on_input)).await;
        shaken.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn exchange<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        mut stream: S,
        config: Arc<ServerConfig>,
        on_input: impl Fn(usize),
    ) -> io::Result<Encrypted<S>> {
        let mut tls = Box::new(ServerConnection::new(config).map_err(io::Error::other)?);
        let (mut is_first, mut received) = (true, 0);
        loop {
            poll_fn(|cx| poll_send(&mut stream, &mut tls, cx)).await?;
            if !tls.is_handshaking() {
                return Ok(Encrypted::new(stream, tls));
            }
            let mut message = Vec::with_capacity(PIECE_BYTES);
            if stream.read_buf(&mut message).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            received += message.len();
            on_input(received);
            let result;
            (tls, result) = self.step(tls, message, std::mem::take(&mut is_first)).await?;
            if let Err(error) = result {
                // Whether it hears why or not, the client is gone afterwards.
                let _ = poll_fn(|cx| poll_send(&mut stream, &mut tls, cx)).await;
                return Err(io::Error::other(error));
            }
        }
    }

    async fn step(
        &self,
        mut tls: Box<ServerConnection>,
        message: Vec<u8>,
        is_first: bool,
    ) -> io::Result<Stepped> {
        let Some(queue) = &self.queue else {
            let result = take_in(&mut tls, &message);
            return Ok((tls, result));
        };
        let (done, stepped) = oneshot::channel();
        queue.push(Step { is_first, tls, message, done });
        stepped.await.map_err(|_| io::Error::other("the thread for handshakes has ended"))
    }
}

impl Drop for Handshakes {
    fn drop(&mut self) {
        if let Some(queue) = &self.queue {
            queue.change(|waiting| waiting.is_over = true);
        }
    }
}

impl Queue {
    fn push(&self, step: Step) {
        self.change(|waiting| {
            if step.is_first { waiting.new.push(step) } else { waiting.begun.push_back(step) }
        });
    }

    fn change(&self, change: impl FnOnce(&mut Waiting)) {
        change(&mut self.waiting.lock().expect("no panic while held"));
        self.changed.notify_one();
    }

    /// The next message, once there is one; nothing at the end.
    fn next(&self) -> Option<Step> {
        let mut waiting = self.waiting.lock().expect("no panic while held");
        while !waiting.is_over {
            if let Some(step) = waiting.begun.pop_front().or_else(|| waiting.new.pop()) {
                return Some(step);
            }
            waiting = self.changed.wait(waiting).expect("no panic while held");
        }
        None
    }
}

fn take_in(tls: &mut ServerConnection, message: &[u8]) -> Result<(), rustls::Error> {
    let mut rest = message;
    while !rest.is_empty() {
        let taken = tls.read_tls(&mut rest);
        if taken.map_err(|error| rustls::Error::General(error.to_string()))? == 0 {
            return Ok(());
        }
        tls.process_new_packets()?;
    }
    Ok(())
}
