//! Latency against throughput of replicated writes, with three nodes in different zones.
//!
//! The load is an open loop: writes arrive as a Poisson process, each takes an idle connection from
//! a pool, and latency counts from the arrival. Clients are in the leader's zone.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Result, ensure};
use mio::{Events, Interest, Poll, Token};
use quoris_tests::binaries;
use quoris_tests::prerequisite::Product;

use crate::page::report;
use crate::servers::{self, Durability};
use crate::{BenchOptions, plot};

const ROUND_TRIP: Duration = Duration::from_millis(1);
/// Offered writes per second.
const RATES: [u32; 6] = [1_000, 2_000, 4_000, 8_000, 16_000, 32_000];
const CONNECTIONS: usize = 400;
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A command that follows each `SET`, and the number of lines in the replies to both.
#[derive(Clone, Copy)]
struct Confirmation {
    command: &'static str,
    reply_lines: usize,
}

const NONE: Confirmation = Confirmation { command: "", reply_lines: 1 };
const WAIT: Confirmation = Confirmation { command: "WAIT 1 0\r\n", reply_lines: 2 };
const WAITAOF: Confirmation = Confirmation { command: "WAITAOF 1 1 0\r\n", reply_lines: 4 };

/// Runs the benchmarks and prints their tables.
pub fn run(options: BenchOptions) -> Result<()> {
    let round = Duration::from_millis(options.round_ms);
    for (durability, confirmation) in [(Durability::Always, WAITAOF), (Durability::Log, WAIT)] {
        let quoris = servers::quoris_in_zones(durability, ROUND_TRIP)?;
        let redis = servers::peer_in_zones(Product::Redis8, durability, Some(ROUND_TRIP))?;
        let [_, policy] = servers::quoris_arguments(durability);
        let picture = format!("pictures/zones-{policy}.svg");
        report!("### `appendfsync {policy}`, Redis with `{}`\n", confirmation.command.trim());
        report!("![Median latency against throughput](../{picture})\n");
        report!(
            "| offered SET/s | served Quoris / Redis | p50 Quoris / Redis | p99 Quoris / Redis |"
        );
        report!("|---|---|---|---|");
        let mut curves = [Vec::new(), Vec::new()];
        for rate in RATES {
            let mut latencies = [Vec::new(), Vec::new()];
            for _ in 0..options.rounds {
                latencies[0].extend(offer(quoris.address, NONE, rate, round)?);
                latencies[1].extend(offer(redis.address, confirmation, rate, round)?);
            }
            let [ours, theirs] = latencies.map(|it| Point::of(it, round * options.rounds as u32));
            report!(
                "| {rate} | {:.0} / {:.0} | {:.1} / {:.1} ms | {:.1} / {:.1} ms |",
                ours.rate,
                theirs.rate,
                ours.p50_ms,
                theirs.p50_ms,
                ours.p99_ms,
                theirs.p99_ms
            );
            for (curve, point) in curves.iter_mut().zip([ours, theirs]) {
                curve.push((point.rate, point.p50_ms));
            }
        }
        report!();
        if !options.quick {
            fs::write(binaries::root().join("docs").join(picture), plot::latency_curves(&curves))?;
        }
    }
    Ok(())
}

struct Point {
    rate: f64,
    p50_ms: f64,
    p99_ms: f64,
}

impl Point {
    fn of(mut latencies: Vec<Duration>, duration: Duration) -> Point {
        latencies.sort_unstable();
        let [p50_ms, p99_ms] =
            [50, 99].map(|percent| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e3);
        Point { rate: latencies.len() as f64 / duration.as_secs_f64(), p50_ms, p99_ms }
    }
}

/// Offers `rate` writes per second, and returns the latencies of those that were sent in time.
fn offer(
    address: SocketAddr,
    confirmation: Confirmation,
    rate: u32,
    duration: Duration,
) -> Result<Vec<Duration>> {
    let (poll, mut streams) = (Poll::new()?, Vec::new());
    for index in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.write_all(b"PING\r\n")?;
        stream.read_exact(&mut [0; b"+PONG\r\n".len()])?;
        stream.set_nonblocking(true)?;
        let mut stream = mio::net::TcpStream::from_std(stream);
        poll.registry().register(&mut stream, Token(index), Interest::READABLE)?;
        streams.push(stream);
    }
    let (streams, (sender, completions)) = (&streams, mpsc::channel());
    thread::scope(|scope| {
        let receiver =
            scope.spawn(move || receive(poll, streams, confirmation.reply_lines, &sender));
        let latencies = send(streams, confirmation.command, rate, duration, &completions);
        // This ends the receiver.
        let _ = streams[0].shutdown(std::net::Shutdown::Read);
        receiver.join().expect("the receiver does not panic").and(latencies)
    })
}

/// A connection whose replies are complete, and the time of their arrival.
type Completion = (usize, Instant);

fn send(
    streams: &[mio::net::TcpStream],
    confirmation: &str,
    rate: u32,
    duration: Duration,
    completions: &mpsc::Receiver<Completion>,
) -> Result<Vec<Duration>> {
    let (start, mut rng) = (Instant::now(), fastrand::Rng::with_seed(1));
    let (mut unused, mut arrivals) = (0..streams.len(), vec![start; streams.len()]);
    let (mut due, mut latencies) = (start, Vec::new());
    let mut next_idle = |arrivals: &[Instant]| -> Result<usize> {
        let (index, completed_at) = completions.recv_timeout(REPLY_TIMEOUT)?;
        latencies.push(completed_at - arrivals[index]);
        Ok(index)
    };
    while start.elapsed() < duration {
        due += Duration::from_secs_f64(-(-rng.f64()).ln_1p() / f64::from(rate));
        let index = unused.next().map_or_else(|| next_idle(&arrivals), Ok)?;
        arrivals[index] = due;
        let request = format!("SET key:{} value\r\n{confirmation}", rng.u32(..100_000));
        thread::sleep(due.saturating_duration_since(Instant::now()));
        (&streams[index]).write_all(request.as_bytes())?;
    }
    for _ in unused.len()..streams.len() {
        next_idle(&arrivals)?;
    }
    Ok(latencies)
}

/// Reports completions until a connection closes.
fn receive(
    mut poll: Poll,
    streams: &[mio::net::TcpStream],
    reply_lines: usize,
    completions: &mpsc::Sender<Completion>,
) -> Result<()> {
    let (mut events, mut lines) = (Events::with_capacity(streams.len()), vec![0; streams.len()]);
    let mut buffer = [0; 256];
    loop {
        poll.poll(&mut events, None)?;
        for Token(index) in events.iter().map(mio::event::Event::token) {
            let reply = match (&streams[index]).read(&mut buffer) {
                Ok(0) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                count => str::from_utf8(&buffer[..count?])?,
            };
            ensure!(!reply.contains('-'), "the server replied {reply}");
            lines[index] += reply.matches('\n').count();
            if lines[index] == reply_lines {
                lines[index] = 0;
                completions.send((index, Instant::now()))?;
            }
        }
    }
}
