//! Pub/sub fan-out: the throughput from one publisher to many subscribers.

use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use quoris_tests::client::RespConnection;

use crate::load::Measurement;

pub const SUBSCRIBERS: usize = 100;
/// The number of messages per pipeline.
const PIPELINE: usize = 16;
const PUBLISH: &[u8] = b"*3\r\n$7\r\nPUBLISH\r\n$4\r\nnews\r\n$16\r\n0123456789abcdef\r\n";
const MESSAGE: &[u8] = b"*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$16\r\n0123456789abcdef\r\n";

/// Publishes for one round. Each pipeline is sent after all subscribers have received the previous
/// one.
pub fn run(address: SocketAddr, round: Duration) -> Result<Measurement> {
    let mut subscribers = Subscribers::subscribe(address)?;
    let mut publisher = RespConnection::connect(address)?;
    let warm_up = round / 5;
    let (mut round_start, mut is_warm, mut latencies_us) = (Instant::now(), false, Vec::new());
    loop {
        let sent_at = Instant::now();
        publisher.send(&PUBLISH.repeat(PIPELINE))?;
        subscribers.receive_pipeline()?;
        for _ in 0..PIPELINE {
            let receivers = publisher.reply()?.as_integer();
            if receivers != Some(SUBSCRIBERS as i64) {
                bail!("unexpected subscriber count: {receivers:?}");
            }
        }
        latencies_us.push(sent_at.elapsed().as_micros() as u32);
        if !is_warm && round_start.elapsed() >= warm_up {
            (round_start, is_warm) = (Instant::now(), true);
            latencies_us.clear();
        } else if is_warm && round_start.elapsed() >= round {
            let requests = (latencies_us.len() * PIPELINE) as u64;
            return Ok(Measurement::new(requests, round_start.elapsed(), &mut latencies_us));
        }
    }
}

struct Subscribers {
    poll: Poll,
    events: Events,
    streams: Vec<TcpStream>,
    buffer: Vec<u8>,
}

impl Subscribers {
    fn subscribe(address: SocketAddr) -> Result<Subscribers> {
        let poll = Poll::new()?;
        let mut streams = Vec::new();
        for token in 0..SUBSCRIBERS {
            let mut stream = std::net::TcpStream::connect(address).context("connect")?;
            stream.write_all(b"SUBSCRIBE news\r\n")?;
            let confirmation = "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";
            stream.read_exact(&mut vec![0; confirmation.len()])?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(token), Interest::READABLE)?;
            streams.push(stream);
        }
        let (events, buffer) = (Events::with_capacity(SUBSCRIBERS), vec![0; 16 * 1024]);
        Ok(Subscribers { poll, events, streams, buffer })
    }

    /// Waits until every subscriber has received one pipeline of messages.
    fn receive_pipeline(&mut self) -> Result<()> {
        let mut remaining_bytes = SUBSCRIBERS * PIPELINE * MESSAGE.len();
        while remaining_bytes > 0 {
            self.poll.poll(&mut self.events, Some(Duration::from_secs(5)))?;
            if self.events.is_empty() {
                bail!("no message for five seconds");
            }
            for event in &self.events {
                let stream = &mut self.streams[event.token().0];
                loop {
                    match stream.read(&mut self.buffer) {
                        Ok(0) => bail!("the server closed a subscriber's connection"),
                        Ok(read) => {
                            remaining_bytes = remaining_bytes
                                .checked_sub(read)
                                .context("received more bytes than expected")?
                        }
                        Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                        Err(error) => return Err(error.into()),
                    }
                }
            }
        }
        Ok(())
    }
}
