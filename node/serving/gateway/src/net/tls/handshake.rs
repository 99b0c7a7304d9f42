//! TLS handshakes for new client connections.
//!
//! A handshake needs about 0.1 ms of CPU time, or 1 ms with an RSA key, so a reconnect storm would
//! block the node for seconds. The cryptography therefore runs on a dedicated thread, one message
//! at a time, and the node thread only relays the messages. A client that does not finish in time
//! is disconnected.
//!
//! Under overload, handshakes in progress have priority, followed by the newest connections. The
//! thread thus avoids working for clients that will time out before they finish; in FIFO order it
//! would soon do nothing else.
//!
//! The simulation has no threads and runs handshakes inline.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use quoris_env::Offload;
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::stream::{TlsStream, poll_send};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of one read. It is small so that rustls can buffer any data that follows the last handshake
/// message.
const READ_BYTES: usize = 4096;

/// Runs handshakes, on the handshake thread if there is one.
pub(super) struct Handshakes {
    queue: Option<Arc<Queue>>,
}

/// The work queue of the handshake thread.
#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    in_progress: VecDeque<Step>,
    new_connections: Vec<Step>,
    is_closed: bool,
}

/// Input from a client, with the connection state that processes it.
struct Step {
    /// This is the client's first input.
    is_first: bool,
    tls: Box<ServerConnection>,
    message: Vec<u8>,
    result_tx: oneshot::Sender<StepResult>,
}

type StepResult = (Box<ServerConnection>, Result<(), rustls::Error>);

impl Handshakes {
    /// Starts the handshake thread, which ends when this value is dropped. Handshakes run inline if
    /// offloading is disabled or the thread cannot be created.
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the one place that starts the handshake thread"
    )]
    pub(super) fn start(offload: Offload) -> Self {
        if offload == Offload::Inline {
            return Handshakes { queue: None };
        }
        let queue = Arc::new(Queue::default());
        let thread_queue = Arc::clone(&queue);
        let thread = std::thread::Builder::new().name("quoris-handshakes".to_owned());
        let spawned = thread.spawn(move || {
            while let Some(mut step) = thread_queue.next() {
                // Skip handshakes that have timed out or been aborted.
                if !step.result_tx.is_closed() {
                    let result = process_input(&mut step.tls, &step.message);
                    let _ = step.result_tx.send((step.tls, result));
                }
            }
        });
        Handshakes { queue: spawned.is_ok().then_some(queue) }
    }

    /// Performs the server side of a handshake.
    ///
    /// # Errors
    /// Fails on an I/O error, a TLS error or a timeout.
    pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        config: Arc<ServerConfig>,
        on_input: impl Fn(usize),
    ) -> io::Result<TlsStream<S>> {
        let result = timeout(HANDSHAKE_TIMEOUT, self.exchange(stream, config, on_input)).await;
        result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn exchange<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        mut stream: S,
        config: Arc<ServerConfig>,
        on_input: impl Fn(usize),
    ) -> io::Result<TlsStream<S>> {
        let mut tls = Box::new(ServerConnection::new(config).map_err(io::Error::other)?);
        let (mut is_first, mut received) = (true, 0);
        loop {
            poll_fn(|cx| poll_send(&mut stream, &mut tls, cx)).await?;
            if !tls.is_handshaking() {
                return Ok(TlsStream::new(stream, tls));
            }
            let mut message = Vec::with_capacity(READ_BYTES);
            if stream.read_buf(&mut message).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            received += message.len();
            on_input(received);
            let result;
            (tls, result) = self.process_step(tls, message, std::mem::take(&mut is_first)).await?;
            if let Err(error) = result {
                // Best effort: send the TLS alert before closing.
                let _ = poll_fn(|cx| poll_send(&mut stream, &mut tls, cx)).await;
                return Err(io::Error::other(error));
            }
        }
    }

    async fn process_step(
        &self,
        mut tls: Box<ServerConnection>,
        message: Vec<u8>,
        is_first: bool,
    ) -> io::Result<StepResult> {
        let Some(queue) = &self.queue else {
            let result = process_input(&mut tls, &message);
            return Ok((tls, result));
        };
        let (result_tx, result_rx) = oneshot::channel();
        queue.push(Step { is_first, tls, message, result_tx });
        result_rx.await.map_err(|_| io::Error::other("the TLS handshake thread has exited"))
    }
}

impl Drop for Handshakes {
    fn drop(&mut self) {
        if let Some(queue) = &self.queue {
            queue.update(|state| state.is_closed = true);
        }
    }
}

impl Queue {
    fn push(&self, step: Step) {
        self.update(|state| {
            if step.is_first {
                state.new_connections.push(step)
            } else {
                state.in_progress.push_back(step)
            }
        });
    }

    fn update(&self, mutate: impl FnOnce(&mut QueueState)) {
        mutate(&mut self.state.lock().expect("the queue's mutex is not poisoned"));
        self.changed.notify_one();
    }

    /// Blocks until there is a step to process. Returns `None` once the queue is closed.
    fn next(&self) -> Option<Step> {
        let mut state = self.state.lock().expect("the queue's mutex is not poisoned");
        while !state.is_closed {
            if let Some(step) =
                state.in_progress.pop_front().or_else(|| state.new_connections.pop())
            {
                return Some(step);
            }
            state = self.changed.wait(state).expect("the queue's mutex is not poisoned");
        }
        None
    }
}

fn process_input(tls: &mut ServerConnection, message: &[u8]) -> Result<(), rustls::Error> {
    let mut rest = message;
    while !rest.is_empty() {
        let read = tls.read_tls(&mut rest);
        if read.map_err(|error| rustls::Error::General(error.to_string()))? == 0 {
            return Ok(());
        }
        tls.process_new_packets()?;
    }
    Ok(())
}
