//! Memory per idle connection, measured as growth of the resident set.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use quoris_tests::client::RespConnection;

use crate::page::report;
use crate::servers::{self, Durability, Server};

/// Requires a sufficient limit on open files, such as `ulimit -n 20000`.
const CONNECTIONS: usize = 10_000;

/// The state in which the connections idle.
struct Case {
    name: &'static str,
    /// Returns the request for the connection with the given number.
    request: fn(usize) -> String,
    /// Returns the length of the reply in bytes, or 0 if the request blocks.
    reply_len: fn(usize) -> usize,
}

const CASES: [Case; 3] = [
    Case { name: "idle", request: |_| "PING\r\n".into(), reply_len: |_| "+PONG\r\n".len() },
    Case {
        name: "subscribed to its own channel",
        request: |number| format!("SUBSCRIBE channel:{number:05}\r\n"),
        reply_len: |_| "*3\r\n$9\r\nsubscribe\r\n$13\r\nchannel:00000\r\n:1\r\n".len(),
    },
    Case {
        name: "blocked in BLPOP on its own key",
        request: |number| format!("BLPOP queue:{number:05} 0\r\n"),
        reply_len: |_| 0,
    },
];

/// Runs the benchmark and prints its table.
pub fn run() -> Result<()> {
    report!("### Resident bytes per connection, with {CONNECTIONS} idle connections\n");
    report!("| connection state | Quoris | Redis | ratio |\n|---|---|---|---|");
    for case in &CASES {
        let quoris = bytes_per_connection(&servers::quoris(Durability::Memory), case)?;
        let redis = bytes_per_connection(&servers::redis(Durability::Memory)?, case)?;
        report!("| {} | {quoris:.0} | {redis:.0} | **{:.2}×** |", case.name, quoris / redis);
    }
    report!();
    Ok(())
}

fn bytes_per_connection(server: &Server, case: &Case) -> Result<f64> {
    let mut control = RespConnection::connect(server.address)?;
    control.call(&["CONFIG", "SET", "maxclients", "12000"])?;
    let before = server.resident_bytes()?;
    let mut idle = Vec::new();
    for number in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(server.address).context("connect: see ulimit -n")?;
        stream.write_all((case.request)(number).as_bytes())?;
        stream.read_exact(&mut vec![0; (case.reply_len)(number)]).context("no reply")?;
        idle.push(stream);
    }
    // Redis shrinks buffers that have been idle for two seconds. The rest is a margin.
    std::thread::sleep(std::time::Duration::from_secs(6));
    let clients = control.call(&["CLIENT", "LIST"])?;
    let clients = clients.as_str().map_or(0, |list| list.lines().count());
    ensure!(clients > CONNECTIONS, "only {clients} connections are open");
    Ok((server.resident_bytes()?.saturating_sub(before)) as f64 / CONNECTIONS as f64)
}
