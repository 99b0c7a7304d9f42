//! Runs two servers in alternating rounds and prints the comparison as a Markdown table.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;

use crate::BenchOptions;
use crate::load::{self, Load, Measurement};
use crate::page::report;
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
    subject: &Server,
    baseline: &Server,
    load: &Load,
    options: BenchOptions,
) -> Result<[Summary; 2]> {
    let round = Duration::from_millis(options.round_ms);
    compare_with(subject, baseline, options, |address| load::run(address, load, round))
}

/// Like [`compare`], with a custom function that runs one round against an address.
pub fn compare_with(
    subject: &Server,
    baseline: &Server,
    options: BenchOptions,
    round: impl Fn(SocketAddr) -> Result<Measurement>,
) -> Result<[Summary; 2]> {
    compare_all([subject, baseline], options, round)
}

/// Like [`compare_with`], for any number of servers.
pub fn compare_all<const N: usize>(
    servers: [&Server; N],
    options: BenchOptions,
    round: impl Fn(SocketAddr) -> Result<Measurement>,
) -> Result<[Summary; N]> {
    let mut rounds: [Vec<(Measurement, Duration)>; N] = std::array::from_fn(|_| Vec::new());
    for _ in 0..options.rounds {
        for (server, rounds) in servers.into_iter().zip(&mut rounds) {
            let before = server.cpu_time();
            let measurement = round(server.address)?;
            // The CPU time includes the warm-up, which adds a fifth to the round.
            let cpu_time = server.cpu_time().saturating_sub(before).mul_f64(1.0 / 1.2);
            rounds.push((measurement, cpu_time.div_f64(measurement.requests.max(1) as f64)));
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
pub fn skipped_row(case: &str, reason: &str) {
    report!("| {case} | {reason} | | | | | | | |");
}

pub fn median<T: PartialOrd + Copy>(mut values: Vec<T>) -> T {
    values.sort_by(|a, b| a.partial_cmp(b).expect("rates and times are ordered"));
    values[values.len() / 2]
}

/// Prints the table header for a comparison with Redis.
pub fn header(title: &str) {
    header_against(title, ["Quoris", "Redis"]);
}

/// Prints the table header with custom names for the two servers.
pub fn header_against(title: &str, [subject, baseline]: [&str; 2]) {
    report!("### {title}\n");
    report!(
        "| case | {subject} req/s | {baseline} req/s | ratio | CPU/req {subject} | \
         CPU/req {baseline} | CPU ratio | p50 {subject} / {baseline} | p99 {subject} / {baseline} |"
    );
    report!("|---|---|---|---|---|---|---|---|---|");
}

/// Prints one row of a comparison table.
pub fn row(case: &str, [subject, baseline]: &[Summary; 2]) {
    report!(
        "| {case} | {:.0} | {:.0} | **{:.2}×** | {:.2} µs | {:.2} µs | {:.2}× | {} / {} µs | {} / {} µs |",
        subject.rate,
        baseline.rate,
        subject.rate / baseline.rate,
        subject.cpu.as_nanos() as f64 / 1000.0,
        baseline.cpu.as_nanos() as f64 / 1000.0,
        subject.cpu.as_secs_f64() / baseline.cpu.as_secs_f64(),
        subject.p50.as_micros(),
        baseline.p50.as_micros(),
        subject.p99.as_micros(),
        baseline.p99.as_micros(),
    );
}
