//! The closed-loop load generator: one thread with many connections.
//!
//! Each connection sends a pipeline and waits for all its replies before sending the next. All
//! replies of a case have the same number of lines, so counting line breaks suffices to detect
//! completion. An error reply aborts the run.

use std::fmt;
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use quoris_client::{BlockingConnection, NO_LIMIT};
use quoris_resp::Reply;

use crate::requests::{PaddedNumber, request};

/// Which command a case sends.
#[derive(Clone, Copy, Debug)]
pub enum RequestKind {
    /// `GET key`, where every key exists.
    Get,
    /// `SET key value`.
    Set,
    /// A custom command.
    Custom(&'static Case),
}

/// A benchmark command that is generated from a random number.
pub struct Case {
    /// The label in the report.
    pub name: &'static str,
    /// The number of lines in the reply.
    pub reply_lines: usize,
    /// Appends a request.
    pub encode: fn(&mut Vec<u8>, u64),
}

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// The parameters of a load.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub kind: RequestKind,
    /// Open connections.
    pub connections: usize,
    /// The number of commands in flight on each connection.
    pub pipeline: usize,
    /// Length of each value in bytes.
    pub value_bytes: usize,
    /// The number of distinct 16-byte keys.
    pub keys: u64,
}

/// The result of one round.
#[derive(Clone, Copy, Debug)]
pub struct Measurement {
    /// The number of completed requests.
    pub requests: u64,
    pub elapsed: Duration,
    /// Median time from sending a pipeline to its last reply.
    pub p50: Duration,
    /// The 99th percentile of the same latency.
    pub p99: Duration,
}

impl Measurement {
    /// Computes the percentiles from per-pipeline latencies.
    pub fn new(requests: u64, elapsed: Duration, latencies_us: &mut [u32]) -> Self {
        latencies_us.sort_unstable();
        let percentile = |quantile: f64| {
            let index = (latencies_us.len() as f64 * quantile) as usize;
            Duration::from_micros(u64::from(latencies_us.get(index).copied().unwrap_or(0)))
        };
        Measurement { requests, elapsed, p50: percentile(0.5), p99: percentile(0.99) }
    }

    /// Requests per second.
    pub fn rate(&self) -> f64 {
        self.requests as f64 / self.elapsed.as_secs_f64()
    }
}

struct Connection {
    stream: TcpStream,
    /// The encoded pipeline in flight.
    out: Vec<u8>,
    /// The number of bytes of `out` that have been written.
    sent: usize,
    /// Lines of replies still to come for the pipeline in flight.
    remaining_lines: usize,
    /// Whether the next byte of the replies starts a line.
    is_at_line_start: bool,
    sent_at: Instant,
}

/// Stores every key once.
pub fn populate(address: SocketAddr, keys: u64, value_bytes: usize) -> Result<()> {
    let value = vec![b'x'; value_bytes];
    fill(address, keys, |out, key| encode(out, RequestKind::Set, key, &value))
}

/// Sends the requests that `encode` generates for `0..count`, in pipelines of 512. Fails on an
/// error reply.
pub fn fill(
    address: SocketAddr,
    count: u64,
    mut encode: impl FnMut(&mut Vec<u8>, u64),
) -> Result<()> {
    let mut connection = BlockingConnection::new(std::net::TcpStream::connect(address)?, NO_LIMIT);
    for first in (0..count).step_by(512) {
        let mut out = Vec::new();
        let last = (first + 512).min(count);
        (first..last).for_each(|number| encode(&mut out, number));
        let replies = connection.pipeline(&out, (last - first) as usize).context("filling")?;
        if let Some(error) = replies.iter().find_map(Reply::as_error) {
            bail!("filling: {error}");
        }
    }
    Ok(())
}

/// Sends one request of a case and returns the reply.
pub fn probe(address: SocketAddr, case: &Case) -> Result<Reply> {
    Ok(send_one(address, |out| (case.encode)(out, 0))?.receive()?)
}

/// Sends one request of `load` and returns the encoded reply.
pub fn sample_reply(address: SocketAddr, load: &Load) -> Result<String> {
    let value = vec![b'x'; load.value_bytes];
    let mut connection = send_one(address, |out| encode(out, load.kind, 0, &value))?;
    Ok(str::from_utf8(connection.receive_raw()?)?.to_owned())
}

fn send_one(
    address: SocketAddr,
    encode: impl FnOnce(&mut Vec<u8>),
) -> Result<BlockingConnection<std::net::TcpStream>> {
    let mut connection = BlockingConnection::new(std::net::TcpStream::connect(address)?, NO_LIMIT);
    let mut out = Vec::new();
    encode(&mut out);
    connection.send_raw(&out)?;
    Ok(connection)
}

/// Runs `load` for one round, after a warm-up of a fifth of its length.
pub fn run(address: SocketAddr, load: &Load, round: Duration) -> Result<Measurement> {
    run_spread(&[address], load, round)
}

/// Like [`run`], with the connections spread evenly over `addresses`.
pub fn run_spread(addresses: &[SocketAddr], load: &Load, round: Duration) -> Result<Measurement> {
    let mut poll = Poll::new()?;
    let mut connections = Vec::new();
    for (token, address) in (0..load.connections).zip(addresses.iter().cycle()) {
        let blocking = std::net::TcpStream::connect(address).context("connect")?;
        blocking.set_nodelay(true)?;
        blocking.set_nonblocking(true)?;
        let mut stream = TcpStream::from_std(blocking);
        let interest = Interest::READABLE | Interest::WRITABLE;
        poll.registry().register(&mut stream, Token(token), interest)?;
        let now = Instant::now();
        connections.push(Connection {
            stream,
            out: Vec::new(),
            sent: 0,
            remaining_lines: 0,
            is_at_line_start: true,
            sent_at: now,
        });
    }
    let mut generator = Generator::new(load);
    for connection in &mut connections {
        generator.send_pipeline(connection)?;
    }
    generator.drive(&mut poll, &mut connections, round)
}

struct Generator {
    load: Load,
    value: Vec<u8>,
    reply_lines: usize,
    rng_state: u64,
    buffer: Vec<u8>,
    latencies_us: Vec<u32>,
}

impl Generator {
    fn new(load: &Load) -> Self {
        let value = vec![b'x'; load.value_bytes];
        let reply_lines = match load.kind {
            RequestKind::Set => 1,
            RequestKind::Get => 2,
            RequestKind::Custom(case) => case.reply_lines,
        };
        Generator {
            load: *load,
            value,
            reply_lines,
            rng_state: 88_172_645_463_325_252,
            buffer: vec![0; 256 * 1024],
            latencies_us: Vec::new(),
        }
    }

    /// Runs the event loop for the warm-up and the round.
    fn drive(
        &mut self,
        poll: &mut Poll,
        connections: &mut [Connection],
        round: Duration,
    ) -> Result<Measurement> {
        let warm_up = round / 5;
        let mut events = Events::with_capacity(1024);
        let mut start = Instant::now();
        let (mut is_warm, mut requests) = (false, 0u64);
        loop {
            poll.poll(&mut events, Some(Duration::from_secs(5)))?;
            if events.is_empty() {
                bail!("no reply for five seconds");
            }
            for event in &events {
                let connection = &mut connections[event.token().0];
                requests += self.poll_connection(connection)?;
            }
            if !is_warm && start.elapsed() >= warm_up {
                is_warm = true;
                requests = 0;
                self.latencies_us.clear();
                start = Instant::now();
            } else if is_warm && start.elapsed() >= round {
                return Ok(Measurement::new(requests, start.elapsed(), &mut self.latencies_us));
            }
        }
    }

    /// Performs the pending I/O of a connection and returns the number of completed requests.
    fn poll_connection(&mut self, connection: &mut Connection) -> Result<u64> {
        flush(connection)?;
        let mut completed = 0;
        loop {
            let read = match connection.stream.read(&mut self.buffer) {
                Ok(0) => bail!("the server closed a connection"),
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(completed),
                Err(error) => return Err(error.into()),
            };
            fail_on_error_reply(&self.buffer[..read], connection.is_at_line_start)?;
            connection.is_at_line_start = self.buffer[read - 1] == b'\n';
            let breaks = self.buffer[..read].iter().map(|byte| usize::from(*byte == b'\n'));
            let lines = breaks.sum();
            connection.remaining_lines = connection
                .remaining_lines
                .checked_sub(lines)
                .context("more lines than expected")?;
            if connection.remaining_lines == 0 {
                self.latencies_us.push(connection.sent_at.elapsed().as_micros() as u32);
                completed += self.load.pipeline as u64;
                self.send_pipeline(connection)?;
            }
            if read < self.buffer.len() {
                return Ok(completed);
            }
        }
    }

    /// Sends the next pipeline.
    fn send_pipeline(&mut self, connection: &mut Connection) -> Result<()> {
        connection.out.clear();
        connection.sent = 0;
        for _ in 0..self.load.pipeline {
            // Marsaglia's xorshift64 is good enough to spread the keys.
            self.rng_state ^= self.rng_state << 13;
            self.rng_state ^= self.rng_state >> 7;
            self.rng_state ^= self.rng_state << 17;
            let number = match self.load.kind {
                RequestKind::Custom(_) => self.rng_state,
                RequestKind::Get | RequestKind::Set => self.rng_state % self.load.keys,
            };
            encode(&mut connection.out, self.load.kind, number, &self.value);
        }
        connection.remaining_lines = self.reply_lines * self.load.pipeline;
        connection.sent_at = Instant::now();
        flush(connection)
    }
}

/// Fails if a line starts with a minus sign, which no value of a case does.
fn fail_on_error_reply(replies: &[u8], starts_line: bool) -> Result<()> {
    // This search is much faster than splitting, and for most cases finds nothing.
    if !replies.contains(&b'-') {
        return Ok(());
    }
    let mut lines = replies.split(|byte| *byte == b'\n').skip(usize::from(!starts_line));
    if let Some(error) = lines.find(|line| line.starts_with(b"-")) {
        bail!("the server replied {}", String::from_utf8_lossy(error));
    }
    Ok(())
}

fn flush(connection: &mut Connection) -> Result<()> {
    while connection.sent < connection.out.len() {
        match connection.stream.write(&connection.out[connection.sent..]) {
            Ok(written) => connection.sent += written,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns the name of a key that [`populate`] stores.
pub fn key(number: u64) -> PaddedNumber {
    PaddedNumber { prefix: "key:", number, min_digits: 12, suffix: "" }
}

fn encode(out: &mut Vec<u8>, kind: RequestKind, number: u64, value: &[u8]) {
    match kind {
        RequestKind::Custom(case) => (case.encode)(out, number),
        RequestKind::Get => request!(out, "GET", key(number)),
        RequestKind::Set => request!(out, "SET", key(number), value),
    }
}
