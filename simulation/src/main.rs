//! The `simulate` binary: runs simulation scenarios for a range of seeds.
//!
//! Prints the failing seeds, shrinks the fault schedule of the first, and exits with status 1 if an
//! invariant is violated.

use std::collections::BTreeSet;
use std::num::NonZeroU8;
use std::process::{self, Command, ExitCode, Output};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, thread};

use clap::Parser;
use quoris_simulation::Scenario;
use quoris_simulation::idle_traffic::IdleTraffic;
use quoris_simulation::profile::FaultProfile;
use quoris_simulation::workload::Workload;

/// A run takes a few seconds. After this much real time it counts as hung.
const HANG_TIMEOUT: Duration = Duration::from_mins(10);

/// Run whole clusters in a deterministic simulation
#[derive(Debug, Parser)]
#[command(args_override_self = true)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags")]
struct Options {
    /// Number of seeds to run
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Start no further seed after this many seconds
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    duration: Option<u64>,
    /// Fault profile [default: chosen by the seed]
    #[arg(long)]
    profile: Option<FaultProfile>,
    /// Number of shards [default: set by the fault profile]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    shards: Option<u8>,
    /// Use transactions across shards in every run whose profile allows them
    #[arg(long)]
    across_shards: bool,
    /// Run only this workload [default: several, chosen by the seed]
    #[arg(long)]
    workload: Option<Workload>,
    /// Leave out the faults with these numbers
    #[arg(long, value_delimiter = ',')]
    skip: Vec<usize>,
    /// Print the configuration, the faults and the client operations of each run
    #[arg(long)]
    trace: bool,
    /// Print the log messages of the nodes, with simulated times
    #[arg(long, requires = "in_process")]
    log: bool,
    /// Do not shrink the fault schedule of the first failing seed
    #[arg(long)]
    no_shrink: bool,
    /// Make fsync a no-op, to verify that the checkers detect data loss
    #[arg(long)]
    lying_disks: bool,
    /// Retry requests with an unknown outcome, to verify that the checkers detect duplicates
    #[arg(long)]
    careless_clients: bool,
    /// Stop after this many failing seeds
    #[arg(long)]
    failures: Option<usize>,
    /// Run the first seed in this process, for a debugger or profiler
    #[arg(long)]
    in_process: bool,
    /// Instead of running seeds, count the messages of idle clusters with these numbers of shards
    #[arg(long, value_name = "SHARDS", value_delimiter = ',')]
    idle_traffic: Vec<NonZeroU8>,
}

fn main() -> ExitCode {
    let options = Options::parse();
    if !options.idle_traffic.is_empty() {
        return print_idle_traffic(&options.idle_traffic);
    }
    if options.in_process {
        return run_in_process(&options);
    }
    let Some(seed) = run_in_parallel(&options) else { return ExitCode::SUCCESS };
    let skipped = if options.no_shrink { Vec::new() } else { shrink(&options, seed) };
    let arguments = child_arguments(seed, &skipped).join(" ");
    println!("to replay: make sim ARGS='{arguments} --trace'");
    ExitCode::FAILURE
}

fn print_idle_traffic(shard_counts: &[NonZeroU8]) -> ExitCode {
    for shards in shard_counts {
        match IdleTraffic::measure(shards.get().into()) {
            Ok(IdleTraffic { mean, max }) => {
                println!(
                    "{shards} shards: {mean:.1} messages per node and second, at most {max:.1}"
                );
            }
            Err(error) => {
                println!("{shards} shards: {error}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

#[expect(clippy::disallowed_methods, reason = "the thread is outside the simulation")]
fn run_in_process(options: &Options) -> ExitCode {
    let seed = options.from;
    thread::spawn(move || {
        thread::sleep(HANG_TIMEOUT);
        println!("seed {seed}: the run hangs");
        process::exit(1);
    });
    if options.log {
        tracing_subscriber::fmt().with_ansi(false).init();
    }
    let report = scenario(options, seed).run();
    if options.trace {
        print!("{}", report.trace);
        report.operations.iter().for_each(|op| println!("{:.400}", format!("{op:?}")));
    }
    let Some(violation) = report.violation else { return ExitCode::SUCCESS };
    println!("seed {seed}: {violation}");
    ExitCode::FAILURE
}

/// Runs each seed in its own process, so that runs share no state, with one process per core.
/// Returns the lowest failing seed.
#[expect(clippy::disallowed_methods, reason = "nothing is simulated in this process")]
fn run_in_parallel(options: &Options) -> Option<u64> {
    let deadline = options.duration.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let (next_seed, is_stopped) = (&AtomicU64::new(options.from), &AtomicBool::new(false));
    let (sender, results) = mpsc::channel();
    let (mut failed_seeds, mut seed_count) = (BTreeSet::new(), 0);
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            let sender = sender.clone();
            scope.spawn(move || {
                while !is_stopped.load(Ordering::Relaxed)
                    && deadline.is_none_or(|deadline| Instant::now() < deadline)
                {
                    let seed = next_seed.fetch_add(1, Ordering::Relaxed);
                    if seed - options.from >= options.seeds {
                        return;
                    }
                    sender.send((seed, run_child(seed, &[]))).expect("the receiver is waiting");
                }
            });
        }
        drop(sender);
        for (seed, output) in results {
            seed_count += 1;
            print!("{}", String::from_utf8_lossy(&output.stdout));
            if output.status.success() {
                continue;
            }
            if output.stdout.is_empty() {
                let stderr = String::from_utf8_lossy(&output.stderr);
                println!("seed {seed}: {}: {}", output.status, stderr.trim());
            }
            failed_seeds.insert(seed);
            is_stopped.fetch_or(options.failures == Some(failed_seeds.len()), Ordering::Relaxed);
        }
    });
    println!("{seed_count} seeds from {}, {} failed", options.from, failed_seeds.len());
    failed_seeds.first().copied()
}

/// Leaves out each fault in turn if the seed still fails without it, prints the remaining faults
/// and returns the numbers of the others. The failure that remains may be a different one.
fn shrink(options: &Options, seed: u64) -> Vec<usize> {
    let mut skipped = Vec::new();
    println!("seed {seed} still fails with only these faults:");
    for (number, fault) in scenario(options, seed).faults().iter().enumerate().rev() {
        skipped.push(number);
        if run_child(seed, &skipped).status.success() {
            skipped.pop();
            println!("  {number}: {fault}");
        }
    }
    skipped.reverse();
    skipped
}

fn run_child(seed: u64, skipped_faults: &[usize]) -> Output {
    Command::new(env::current_exe().expect("the path of the current executable is known"))
        .args(child_arguments(seed, skipped_faults))
        .env("RUST_BACKTRACE", "0")
        .output()
        .expect("failed to run the child process")
}

/// Returns this process's arguments, followed by those that override them to run only `seed`.
fn child_arguments(seed: u64, skipped_faults: &[usize]) -> Vec<String> {
    let mut arguments: Vec<String> = env::args().skip(1).collect();
    arguments.extend(["--in-process".to_owned(), format!("--from={seed}")]);
    if !skipped_faults.is_empty() {
        let numbers: Vec<String> = skipped_faults.iter().map(usize::to_string).collect();
        arguments.push(format!("--skip={}", numbers.join(",")));
    }
    arguments
}

fn scenario(options: &Options, seed: u64) -> Scenario {
    Scenario {
        seed,
        profile: options.profile,
        shards: options.shards.map(usize::from),
        spans_shards: options.across_shards,
        workload: options.workload,
        skipped_faults: options.skip.clone(),
        fsync_works: !options.lying_disks,
        clients_retry_safely: !options.careless_clients,
    }
}
