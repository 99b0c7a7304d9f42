//! The `simulate` binary: runs simulation scenarios for a range of seeds.
//!
//! Prints the failing seeds and exits with status 1 if an invariant is violated.

use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::{env, thread};

use clap::{Parser, ValueEnum};
use quoris_simulation::Scenario;
use quoris_simulation::profile::FaultProfile;
use quoris_simulation::workload::Workload;

/// Run whole clusters in a deterministic simulation
#[derive(Debug, Parser)]
#[command(args_override_self = true)]
struct Options {
    /// Number of seeds to run
    #[arg(long, default_value_t = 20)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Fault profile [default: chosen by the seed]
    #[arg(long)]
    profile: Option<FaultProfile>,
    /// Number of three-node shards [default: set by the fault profile]
    #[arg(long)]
    shards: Option<usize>,
    /// Run only this workload [default: three chosen by the seed]
    #[arg(long)]
    workload: Option<Workload>,
    /// Print the trace of each run
    #[arg(long)]
    trace: bool,
    /// Make fsync a no-op, to verify that the checkers detect data loss
    #[arg(long)]
    lying_disks: bool,
    /// Retry requests with an unknown outcome, to verify that the checkers detect duplicates
    #[arg(long)]
    careless_clients: bool,
    /// Stop after this many failing seeds
    #[arg(long)]
    failures: Option<usize>,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let failed_seed =
        if options.seeds == 1 { run_single_seed(&options) } else { run_in_parallel(&options) };
    let Some(seed) = failed_seed else { return ExitCode::SUCCESS };
    let profile = options.profile.as_ref().and_then(ValueEnum::to_possible_value);
    let profile =
        profile.map(|profile| format!(" PROFILE={}", profile.get_name())).unwrap_or_default();
    println!("to replay: make sim SEEDS=1 FROM={seed}{profile}");
    ExitCode::FAILURE
}

/// Runs one seed in this process and returns it if it failed.
fn run_single_seed(options: &Options) -> Option<u64> {
    let report = scenario(options, options.from).run();
    if options.trace {
        print!("{}", report.trace);
    }
    let has_failed = report.violation.is_some();
    if let Some(violation) = report.violation {
        println!("seed {}: {violation}", options.from);
    }
    print_summary(1, report.operations, usize::from(has_failed));
    has_failed.then_some(options.from)
}

/// Runs each seed in its own process, so that runs share no state, with one process per core.
/// Returns the lowest failing seed.
#[expect(clippy::disallowed_methods, reason = "nothing is simulated in this process")]
fn run_in_parallel(options: &Options) -> Option<u64> {
    let (next_seed, (sender, results)) = (AtomicU64::new(options.from), mpsc::channel());
    let end = options.from + options.seeds;
    let (mut failed_seeds, mut operations) = (Vec::new(), 0);
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            let (sender, next_seed) = (sender.clone(), &next_seed);
            scope.spawn(move || {
                loop {
                    let seed = next_seed.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || sender.send((seed, run_in_subprocess(seed))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        for (seed, (passed, output)) in results {
            let (events, summary) = output.split_once(SUMMARY_PREFIX).unwrap_or((&output, "0"));
            print!("{events}");
            operations +=
                summary.split(' ').next().and_then(|count| count.parse().ok()).unwrap_or(0);
            if !passed {
                failed_seeds.push(seed);
                if options.failures == Some(failed_seeds.len()) {
                    next_seed.store(end, Ordering::Relaxed);
                }
            }
        }
    });
    print_summary(options.seeds, operations, failed_seeds.len());
    failed_seeds.into_iter().min()
}

/// The prefix of the summary line that a child process prints.
const SUMMARY_PREFIX: &str = "1 seeds, ";

fn print_summary(seeds: u64, operations: usize, failed: usize) {
    println!("{seeds} seeds, {operations} operations, {failed} failed");
}

/// Runs one seed in a child process. Returns whether it passed, and its output.
fn run_in_subprocess(seed: u64) -> (bool, String) {
    let program = env::current_exe().expect("the path of the current executable is known");
    // Later flags override earlier ones.
    let output = Command::new(program)
        .args(env::args_os().skip(1))
        .args(["--seeds", "1", "--from", &seed.to_string()])
        .env("RUST_BACKTRACE", "0")
        .output()
        .expect("failed to run the child process");
    if output.stdout.is_empty() {
        // The child panicked before printing a result.
        let panic = String::from_utf8_lossy(&output.stderr);
        let panic: Vec<_> = panic.trim().lines().take(2).collect();
        return (false, format!("seed {seed}: {}\n", panic.join(" ")));
    }
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

fn scenario(options: &Options, seed: u64) -> Scenario {
    Scenario {
        seed,
        profile: options.profile,
        shards: options.shards,
        workload: options.workload,
        fsync_works: !options.lying_disks,
        clients_retry_safely: !options.careless_clients,
    }
}
