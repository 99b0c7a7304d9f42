//! A random operator: seeded sequences of `cluster-cli` operations and faults on real processes,
//! under a checked [`workload`].
//!
//! A [`step`] runs one of the [`operations`], possibly while a second operator runs another, and
//! injects one of the [`faults`] at a random point. An interrupted command is rerun or abandoned.
//! Then the following must hold:
//!
//! - The cluster becomes healthy by itself, or by what [`doctor`] advises.
//! - Exit code 0 means that the command's [`postconditions`] hold, and 4 that nothing has changed.
//! - Backups, point-in-time recoveries and other [`copies`] match the [`history`] of the workload.
//! - No acknowledged write is lost or duplicated, and no read is stale.
//!
//! A seed determines the steps and the configuration. The timing of real processes is not
//! reproducible, so a failure can take several replays to recur.
//!
//! ```sh
//! make operator SEEDS=50                  # seeds 1 to 50
//! make operator SEEDS=1 FROM=7 STEPS=12   # the first 12 steps of seed 7
//! ```

mod cli;
mod copies;
mod deployment;
mod doctor;
mod faults;
mod history;
mod operations;
mod postconditions;
mod run;
mod step;
mod topology;
mod workload;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use fastrand::Rng;
use quoris_tests::client::query;
use quoris_tests::seeds;
use tempfile::TempDir;

use self::cli::{Cli, TRANSCRIPT};
use self::copies::DataCopy;
use self::deployment::{Deployment, State};
use self::history::Window;
use self::operations::{Operation, Plan};
use self::postconditions::Postcondition;
use self::run::Run;
use self::step::steps;
use self::topology::SLOT_COUNT;

/// The commands that every round of steps runs.
const DRIVEN_COMMANDS: [&str; 37] = [
    "add-node",
    "add-shard",
    "backup",
    "backup verify",
    "check",
    "colocate",
    "compare",
    "config get",
    "config set",
    "create",
    "doctor",
    "drain",
    "export",
    "failover",
    "import",
    "jobs cancel",
    "jobs list",
    "jobs pause",
    "jobs resume",
    "jobs watch",
    "log events",
    "log print",
    "log prune",
    "log verify",
    "operate",
    "ping",
    "rebalance",
    "recover",
    "remove-node",
    "remove-shard",
    "repair",
    "replace-node",
    "reshard",
    "restore",
    "rotate-secret",
    "status",
    "top",
];

/// The other commands, each with the reason.
const OTHER_COMMANDS: [(&str, &str); 19] = [
    ("backup list", "tested with a directory and S3 in cluster/backup_repository.rs"),
    ("backup pull", "tested with a directory and S3 in cluster/backup_repository.rs"),
    ("backup push", "tested with a directory and S3 in cluster/backup_repository.rs"),
    ("completions", "uses no cluster"),
    ("man", "uses no cluster"),
    ("demo", "starts a cluster of its own, with the code of `create`"),
    ("feed create", "tested in standalone/feeds.rs; the simulation runs feeds under faults"),
    ("feed drop", "tested in standalone/feeds.rs; the simulation runs feeds under faults"),
    ("feed list", "tested in standalone/feeds.rs; the simulation runs feeds under faults"),
    ("kubernetes pre-stop", "tested in cluster/failover.rs"),
    ("kubernetes unblock-rollout", "needs Kubernetes; tested in deploy/test-chart.sh"),
    ("site add", "tested in standalone/sites.rs; the simulation changes sites under faults"),
    ("site list", "tested in standalone/sites.rs; the simulation changes sites under faults"),
    ("site promote", "tested in standalone/sites.rs; the simulation changes sites under faults"),
    ("site release", "tested in standalone/sites.rs; the simulation changes sites under faults"),
    ("site remove", "tested in standalone/sites.rs; the simulation changes sites under faults"),
    ("site switch", "tested in standalone/sites.rs; the simulation changes sites under faults"),
    ("log follow", "is `log print` without an end"),
    ("upgrade finalize", "needs two releases; the simulation runs it under faults"),
];

thread_local! {
    /// How long [`poll`] waits. Some commands retry for two minutes before they give up.
    static TIMEOUT: Cell<Duration> = const { Cell::new(Duration::from_mins(3)) };
}

/// Calls `attempt` until it fails or returns `Some`. For attempts that start processes.
fn poll<T>(condition: &str, attempt: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    poll_every(Duration::from_millis(100), condition, attempt)
}

fn poll_quickly<T>(condition: &str, attempt: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    poll_every(Duration::from_millis(4), condition, attempt)
}

fn poll_every<T>(
    interval: Duration,
    condition: &str,
    mut attempt: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let deadline = Instant::now() + TIMEOUT.get();
    loop {
        if let Some(found) = attempt()? {
            return Ok(found);
        }
        ensure!(Instant::now() < deadline, "timed out waiting until {condition}");
        std::thread::sleep(interval);
    }
}

/// Draws up to two seconds. Short delays are favored, because commands make most of their changes
/// in their first moments.
fn random_delay(rng: &mut Rng) -> Duration {
    let limit_ms = 32 << rng.u8(..7);
    Duration::from_millis(rng.u64(..limit_ms))
}

/// Turns a panic of the test kit into an error, so that the run can be reported and saved.
fn catch_panic(body: impl FnOnce() -> Result<()>) -> Result<()> {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|_| Err(anyhow!("panicked, see above")))
}

/// Creates a cluster of `shards` shards of three nodes, and runs `body` under the workload. If that
/// fails, the error names a directory with the transcript and the nodes' logs and data.
fn with_cluster(seed: u64, shards: usize, body: impl FnOnce(&mut Run) -> Result<()>) -> Result<()> {
    let dir = TempDir::with_prefix(format!("quoris-operator-{seed}-"))?;
    let cli = Rc::new(Cli::new(dir.path())?);
    let mut deployment = Deployment::new(Rc::clone(&cli), Rng::with_seed(!seed))?;
    let mut result = catch_panic(|| deployment.create_cluster(shards, 3));
    if result.is_ok() {
        let mut run = Run::new(cli, deployment, seed);
        result = catch_panic(|| {
            run.recover(false)?;
            body(&mut run)?;
            run.deployment.check_logs()
        });
        deployment = run.deployment;
    }
    let Err(error) = result else { return Ok(()) };
    deployment.save(dir.path());
    bail!("{error:#}\nThe {TRANSCRIPT} and the nodes are in {}", dir.keep().display())
}

/// Runs the first `count` steps of a seed. Returns the report if they fail.
fn run_seed(seed: u64, count: usize) -> Option<String> {
    let (mut started, started_at) = (Vec::new(), Instant::now());
    let result = with_cluster(seed, 1 + seed as usize % 2, |run| {
        for step in steps(Rng::with_seed(seed)).take(count) {
            let line = format!("step {}: {step}", started.len() + 1);
            run.cli.note(&line);
            started.push(line);
            run.step(&step)?;
        }
        let (counts, elapsed) = (run.workload.counts(), started_at.elapsed());
        println!("seed {seed}: {count} steps in {elapsed:.0?}, {counts:?}");
        let missing = &BTreeSet::from(DRIVEN_COMMANDS) - &run.cli.driven();
        ensure!(count < Operation::ALL.len() || missing.is_empty(), "not run: {missing:?}");
        Ok(())
    });
    let replay = format!("make operator SEEDS=1 FROM={seed} STEPS={}", started.len());
    let steps = started.join("\n");
    result.err().map(|error| format!("=== seed {seed}\n{steps}\n{error}\nReplay: {replay}"))
}

/// The environment variables `FROM` (the first seed), `SEEDS` (their number) and `STEPS` (per seed)
/// select the runs.
#[test]
fn cluster_recovers_from_random_operations_and_faults() {
    let count = seeds::count("STEPS", Operation::ALL.len() as u64) as usize;
    let mut failed_seeds = Vec::new();
    for seed in seeds::range(2, 1) {
        if let Some(report) = run_seed(seed, count) {
            eprintln!("{report}");
            failed_seeds.push(seed);
        }
    }
    assert!(failed_seeds.is_empty(), "these seeds failed: {failed_seeds:?}");
}

/// Adds the commands that `cluster-cli PARENT --help` lists, recursively.
fn collect_commands(parent: &[&str], commands: &mut BTreeSet<String>) {
    let help = quoris_tests::subprocess::cli(&[parent, &["--help"]].concat()).success();
    let sections = help.split("\n\n").filter_map(|section| section.split_once('\n'));
    let lists = sections.filter(|(heading, _)| heading.to_lowercase().ends_with("commands:"));
    let entries = lists.flat_map(|(_, list)| list.lines()).filter(|it| !it.starts_with("   "));
    let names: Vec<&str> = entries.filter_map(|line| line.split_whitespace().next()).collect();
    // `backup` is also a command of its own, which takes a directory.
    if names.is_empty() || help.contains("\nArguments:") {
        commands.insert(parent.join(" "));
    }
    for name in names.into_iter().filter(|name| *name != "help") {
        collect_commands(&[parent, &[name]].concat(), commands);
    }
}

#[test]
fn every_command_is_driven_or_listed_with_a_reason() {
    let mut commands = BTreeSet::new();
    collect_commands(&[], &mut commands);
    let listed = DRIVEN_COMMANDS.into_iter().chain(OTHER_COMMANDS.map(|(name, _)| name));
    assert_eq!(commands, listed.map(str::to_owned).collect());
}

fn expect_error(result: Result<()>, expected: &str) -> Result<()> {
    let text = result.map_or_else(|error| format!("{error:#}"), |()| "success".to_owned());
    ensure!(text.contains(expected), "expected {expected:?}, got {text}");
    Ok(())
}

#[test]
fn checks_detect_skipped_commands_stale_backups_lost_writes_and_outages() {
    use Operation::{AddNode, AddShard, ConfigSet, Drain, RemoveNode, RemoveShard, ReplaceNode};
    let result = with_cluster(1, 2, |run| {
        // Each command is planned but not run.
        for operation in [AddNode, RemoveNode, ReplaceNode, AddShard, RemoveShard, Drain, ConfigSet]
        {
            let Plan::Ready(task) = run.plan(operation)? else {
                bail!("{operation:?} is impossible")
            };
            expect_error(run.verify_at_exit(&task, "", false), &task.command)?;
        }
        let shard = run.topology.shards[0].id.clone();
        for postcondition in [
            Postcondition::Owns { shard: shard.clone(), slots: 0..=SLOT_COUNT - 1 },
            Postcondition::SlotCount { shard, count: 0..=100 },
            Postcondition::Members(BTreeSet::new()),
        ] {
            expect_error(postcondition.check(&mut run.deployment, &run.topology, ""), "not hold")?;
        }
        run.recover(false)?;

        // The backup is checked as if it had been taken after a later write.
        let members = run.deployment.addresses(State::InUse);
        run.cli.succeed(&format!("backup stale {}", members[0]))?;
        for _ in 0..=workload::CLIENT_COUNT {
            run.workload.verify()?;
        }
        let (stale, now) = (DataCopy::Backup("stale".into()), Window::since(Instant::now()));
        let result =
            stale.verify(now, &members, &run.cli, &run.workload, &mut Vec::new(), &mut Rng::new());
        expect_error(result, "is missing")?;

        poll("both shards are flushed", || {
            let flush = |member| query(member, "FLUSHALL").is_ok_and(|it| it.as_error().is_none());
            Ok((members.iter().filter(|member| flush(**member)).count() == 2).then_some(()))
        })?;
        expect_error(run.workload.verify(), "write ")?;

        for member in &run.topology.shards[0].members[..2] {
            run.deployment.stop(member.address, State::Retired);
        }
        TIMEOUT.set(Duration::from_secs(2));
        expect_error(run.recover(false), "timed out")
    });
    result.unwrap();
}
