//! Runs two servers in alternating rounds and prints the comparison as a Markdown table.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;

use crate::BenchOptions;
use crate::load::{self, Load, Measurement};
use crate::servers::Server;

/// The results of one server in one case.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// Requests per second; the median over the rounds.
    pub rate: f64,
    /// Server CPU time per request; the minimum over the rounds.
    pub cpu: Duration,
    /// Median latency; the median over the rounds.
    pub p50: Duration,
    /// 99th percentile latency; the median over the rounds.
    pub p99: Duration,
}

/// Runs `load` against both servers in alternating rounds.
pub fn compare(
    ours: &Server,
    theirs: &Server,
    load: &Load,
    options: BenchOptions,
) -> Result<[Summary; 2]> {
    let round = Duration::from_millis(options.round_ms);
    compare_with(ours, theirs, options, |address| load::run(address, load, round))
}

/// Like [`compare`], with a custom function that runs one round against an address.
pub fn compare_with(
    ours: &Server,
    theirs: &Server,
    options: BenchOptions,
    round: impl Fn(SocketAddr) -> Result<Measurement>,
) -> Result<[Summary; 2]> {
    let mut rounds: [Vec<(Measurement, Duration)>; 2] = [Vec::new(), Vec::new()];
    for _ in 0..options.rounds {
        for (server, rounds) in [ours, theirs].into_iter().zip(&mut rounds) {
            let before = server.cpu();
            let measured = round(server.address)?;
            // The CPU time includes the warm-up, which adds a fifth to the round.
            let used = server.cpu().saturating_sub(before).mul_f64(1.0 / 1.2);
            rounds.push((measured, used.div_f64(measured.requests.max(1) as f64)));
        }
    }
    Ok(rounds.map(|rounds| Summary {
        rate: median(rounds.iter().map(|(round, _)| round.rate()).collect()),
        cpu: rounds.iter().map(|(_, cpu)| *cpu).min().unwrap_or_default(),
        p50: median(rounds.iter().map(|(round, _)| round.p50).collect()),
        p99: median(rounds.iter().map(|(round, _)| round.p99).collect()),
    }))
}

/// Prints a row for a case that could not be measured.
pub fn skipped_row(case: &str, why: &str) {
    println!("| {case} | {why} | | | | | | | |");
}

fn median<T: PartialOrd + Copy>(mut values: Vec<T>) -> T {
    values.sort_by(|a, b| a.partial_cmp(b).expect("rates and times are ordered"));
    values[values.len() / 2]
}

/// Prints the table header for a comparison with Redis.
pub fn header(title: &str) {
    header_against(title, "Redis");
}

/// Prints the table header for a comparison with `other`.
pub fn header_against(title: &str, other: &str) {
    println!("### {title}\n");
    println!(
        "| case | Quoris req/s | {other} req/s | ratio | CPU/req Quoris | {other} | ratio | \
         p50 Quoris / {other} | p99 Quoris / {other} |"
    );
    println!("|---|---|---|---|---|---|---|---|---|");
}

/// Prints one row of a comparison table.
pub fn row(case: &str, [ours, theirs]: &[Summary; 2]) {
    println!(
        "| {case} | {:.0} | {:.0} | **{:.2}×** | {:.2} µs | {:.2} µs | {:.2}× | {} / {} µs | {} / {} µs |",
        ours.rate,
        theirs.rate,
        ours.rate / theirs.rate,
        ours.cpu.as_nanos() as f64 / 1000.0,
        theirs.cpu.as_nanos() as f64 / 1000.0,
        ours.cpu.as_secs_f64() / theirs.cpu.as_secs_f64(),
        ours.p50.as_micros(),
        theirs.p50.as_micros(),
        ours.p99.as_micros(),
        theirs.p99.as_micros(),
    );
}
