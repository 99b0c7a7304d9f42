//! An open-loop write load at a fixed rate, with per-request latencies.
//!
//! Requests are sent on schedule regardless of outstanding replies, and latency is measured from
//! the scheduled time. This avoids coordinated omission: a one-second stall yields a thousand slow
//! samples instead of one.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

/// Each connection sends one request per tick.
const TICK: Duration = Duration::from_millis(1);

/// The scheduled time of a write, and its latency measured from that time.
pub type Sample = (Instant, Duration);

/// A write load that runs in the background until it is stopped.
pub struct SteadyLoad {
    stop: Arc<AtomicBool>,
    writer: JoinHandle<Result<Vec<Sample>>>,
}

impl SteadyLoad {
    /// Starts writing 32-byte values to random keys out of `keys`, at 1,000 writes per second per
    /// connection.
    pub fn start(address: SocketAddr, connections: usize, keys: u64) -> SteadyLoad {
        let stop = Arc::new(AtomicBool::new(false));
        let stop_flag = stop.clone();
        let writer =
            thread::spawn(move || write_until_stopped(address, connections, keys, &stop_flag));
        SteadyLoad { stop, writer }
    }

    /// Stops the load and returns the samples in reply order.
    pub fn finish(self) -> Result<Vec<Sample>> {
        self.stop.store(true, Ordering::Relaxed);
        self.writer.join().expect("the writer does not panic")
    }
}

struct Connection {
    stream: TcpStream,
    /// The scheduled times of the outstanding requests.
    scheduled_at: VecDeque<Instant>,
    /// The number of bytes received of the next reply.
    partial_reply_len: usize,
}

const OK_REPLY: &[u8] = b"+OK\r\n";

fn write_until_stopped(
    address: SocketAddr,
    connections: usize,
    keys: u64,
    stop: &AtomicBool,
) -> Result<Vec<Sample>> {
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(connections));
    let mut streams = Vec::new();
    for token in 0..connections {
        let blocking = std::net::TcpStream::connect(address).context("connect")?;
        blocking.set_nodelay(true)?;
        blocking.set_nonblocking(true)?;
        let mut stream = TcpStream::from_std(blocking);
        poll.registry().register(&mut stream, Token(token), Interest::READABLE)?;
        streams.push(Connection { stream, scheduled_at: VecDeque::new(), partial_reply_len: 0 });
    }
    let (mut samples, mut due, mut rng_state) = (Vec::new(), Instant::now(), 1u64);
    let mut out = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        while due <= Instant::now() {
            for connection in &mut streams {
                rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                out.clear();
                let key = format!("key:{:012}", (rng_state >> 20) % keys);
                let args = [b"SET", key.as_bytes(), &[b'x'; 32]];
                quoris_resp::encode_command(&mut out, args.into_iter());
                // The socket buffer holds thousands of requests, so this does not block.
                connection.stream.write_all(&out).context("send")?;
                connection.scheduled_at.push_back(due);
            }
            due += TICK;
        }
        if streams.iter().all(|connection| connection.scheduled_at.is_empty()) {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            continue;
        }
        poll.poll(&mut events, Some(TICK))?;
        for event in &events {
            streams[event.token().0].receive(&mut samples)?;
        }
    }
    Ok(samples)
}

impl Connection {
    fn receive(&mut self, samples: &mut Vec<Sample>) -> Result<()> {
        let mut chunk = [0; 4096];
        loop {
            let read = match self.stream.read(&mut chunk) {
                Ok(0) => bail!("the server closed a connection"),
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            for byte in &chunk[..read] {
                if *byte != OK_REPLY[self.partial_reply_len] {
                    bail!("the server replied {}", String::from_utf8_lossy(&chunk[..read]));
                }
                self.partial_reply_len = (self.partial_reply_len + 1) % OK_REPLY.len();
                if self.partial_reply_len == 0 {
                    let due = self
                        .scheduled_at
                        .pop_front()
                        .context("received a reply without a request")?;
                    samples.push((due, due.elapsed()));
                }
            }
        }
    }
}

/// Returns the latency at `quantile` (0 to 1) of the samples scheduled in `from..to`.
pub fn percentile(samples: &[Sample], [from, to]: [Instant; 2], quantile: f64) -> Duration {
    let within = samples.iter().filter(|(due, _)| (from..to).contains(due));
    let mut latencies: Vec<Duration> = within.map(|(_, latencies)| *latencies).collect();
    latencies.sort_unstable();
    let index = (latencies.len() as f64 * quantile) as usize;
    latencies.get(index).or(latencies.last()).copied().unwrap_or_default()
}
