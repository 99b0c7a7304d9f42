//! The latency from an `LPUSH` to its delivery to a client blocked in `BLPOP`.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quoris_resp::Reply;
use quoris_tests::client::RespConnection;

use crate::load::Measurement;

/// Pushes and pops one item at a time for one round.
pub fn run(address: SocketAddr, round: Duration) -> Result<Measurement> {
    let (mut producer, mut consumer) =
        (RespConnection::connect(address)?, RespConnection::connect(address)?);
    let warm_up = round / 5;
    let (mut round_start, mut is_warm, mut latencies_us) = (Instant::now(), false, Vec::new());
    loop {
        consumer.send(b"*3\r\n$5\r\nBLPOP\r\n$5\r\nqueue\r\n$1\r\n0\r\n")?;
        // Once PING is answered, the server has also read the BLPOP.
        producer.call(&["PING"])?;
        let pushed_at = Instant::now();
        producer.send(b"*3\r\n$5\r\nLPUSH\r\n$5\r\nqueue\r\n$4\r\nitem\r\n")?;
        let item = consumer.reply()?;
        latencies_us.push(pushed_at.elapsed().as_micros() as u32);
        ensure!(matches!(item, Reply::Array(_)), "unexpected BLPOP reply: {item:?}");
        producer.reply()?;
        if !is_warm && round_start.elapsed() >= warm_up {
            (round_start, is_warm) = (Instant::now(), true);
            latencies_us.clear();
        } else if is_warm && round_start.elapsed() >= round {
            let requests = latencies_us.len() as u64;
            return Ok(Measurement::new(requests, round_start.elapsed(), &mut latencies_us));
        }
    }
}
