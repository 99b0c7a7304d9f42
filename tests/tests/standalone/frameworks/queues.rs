//! Job queues with a large backlog and no colocation rule, while the cluster changes.
//!
//! Each program in `clients/queues.*` enqueues jobs numbered from 0 and starts four workers. A job
//! decrements the key `credit`, and prints its number and the result. A job without credit also
//! sleeps, so that the workers stay active during a slow change but do not drain the backlog.
//!
//! A line of input stops the workers. The program then prints `waiting` and the numbers of the jobs
//! in its queue. Any other output is an error.

use std::collections::BTreeSet;
use std::process::Command;

use quoris_tests::binaries::root;
use quoris_tests::client::query_text;
use quoris_tests::node::Node;
use quoris_tests::prerequisite::skip;
use quoris_tests::program::{Program, javascript, python};
use quoris_tests::subprocess::cli;
use quoris_tests::{seeds, wait};

use crate::standalone::colocation::colocate;
use crate::standalone::{ARGUMENTS, Client, shards};

const BACKLOG: u64 = 100_000;
/// The number of calls of [`Workers::run_phase`], which share the jobs equally.
const PHASES: u64 = 8;

struct Workers {
    program: Program,
    client: Client,
    jobs_per_phase: u64,
    /// The jobs that have not run.
    remaining: BTreeSet<u64>,
}

impl Workers {
    /// Runs the jobs of one phase, and makes `change` when half of them have run. The change
    /// can outlast the other half, so only the next phase proves progress after it.
    fn run_phase(&mut self, change: impl FnOnce()) {
        let credit = self.jobs_per_phase.cast_signed();
        assert_eq!(self.client.call(&format!("SET credit {credit}")), "OK");
        let mut change = Some(change);
        while !self.remaining.is_empty() {
            let left = self.record_run(&self.program.read_line());
            if let Some(change) = change.take_if(|_| (0..=credit / 2).contains(&left)) {
                change();
            }
            if left == 0 {
                break;
            }
        }
    }

    /// Returns the credit that the job has left.
    fn record_run(&mut self, line: &str) -> i64 {
        let parse = |(job, credit): (&str, &str)| Some((job.parse().ok()?, credit.parse().ok()?));
        let (job, credit) = line
            .split_once(' ')
            .and_then(parse)
            .unwrap_or_else(|| panic!("the client reported: {line}"));
        assert!(self.remaining.remove(&job), "job {job} ran twice");
        credit
    }

    /// Stops the workers, and asserts that the queue holds exactly the jobs that have not run.
    fn stop(mut self) {
        self.program.write_line("stop");
        let waiting = loop {
            let line = self.program.read_line();
            match line.strip_prefix("waiting ") {
                Some(jobs) => break jobs.to_owned(),
                None => self.record_run(&line),
            };
        };
        let mut duplicated: Vec<_> = waiting.split_whitespace().collect();
        duplicated.retain(|job| !job.parse().is_ok_and(|job| self.remaining.remove(&job)));
        let lost = self.remaining;
        assert!(
            lost.is_empty() && duplicated.is_empty(),
            "lost {lost:?}, duplicated {duplicated:?}"
        );
    }
}

/// Runs at least `JOBS` jobs. The queue is named so that `backlog_key` stays on the first shard, the
/// only one with replicas.
fn assert_every_job_is_accounted_for(mut command: Command, backlog_key: &str) {
    let (prefix, _) = backlog_key.split_once(':').expect("the key has the library's prefix");
    let mut cluster = shards::start(1, 3, &[]);
    let (gateway, seed) = (&cluster.nodes[0], cluster.nodes[0].address().to_string());
    command.args([gateway.standalone_address().port().to_string(), BACKLOG.to_string()]);
    let mut workers = Workers {
        program: Program::start(command),
        client: shards::connect(&cluster, 0),
        jobs_per_phase: seeds::count("JOBS", 1000).div_ceil(PHASES),
        remaining: (0..BACKLOG).collect(),
    };
    workers.run_phase(|| ());

    let added = [(); 3].map(|()| Node::start_gateway(&ARGUMENTS));
    for node in &added {
        let address = node.address().to_string();
        workers.run_phase(|| {
            cli(&["add-shard", "--no-colocate", "--yes", "--node", &seed, &address]).success();
        });
    }

    let leader = &mut cluster.nodes[1];
    wait::until("a node other than the gateway leads the shard of the backlog", || {
        (query_text(leader.address(), &format!("EXISTS {backlog_key}")) == "1")
            .then_some(())
            .or_else(|| {
                query_text(leader.address(), "CLUSTER FAILOVER");
                None
            })
    });
    workers.run_phase(|| leader.kill());
    workers.run_phase(|| leader.restart());
    wait::until("the cluster is healthy", || {
        (cli(&["check", &seed]).code == Some(0)).then_some(())
    });

    workers.run_phase(|| {
        colocate(&cluster, &format!("--prefix {prefix}")).success();
    });
    workers.run_phase(|| ());
    workers.stop();
}

#[test]
fn laravel_runs_each_job_once_through_growth_failover_and_colocation() {
    let probe = "new Redis(); require 'Illuminate/Events/autoload.php';
        require 'Illuminate/Queue/autoload.php'; require 'Illuminate/Redis/autoload.php';";
    if !Command::new("php").args(["-r", probe]).output().is_ok_and(|it| it.status.success()) {
        return skip("php-redis or php-illuminate-{events,queue,redis} is not installed");
    }
    let mut php = Command::new("php");
    php.arg(root().join("tests/clients/queues.php"));
    assert_every_job_is_accounted_for(php, "queues:emails");
}

#[test]
fn bullmq_runs_each_job_once_through_growth_failover_and_colocation() {
    assert_every_job_is_accounted_for(javascript("tests/clients/queues.js"), "bull:jobs:wait");
}

#[test]
fn dramatiq_runs_each_job_once_through_growth_failover_and_colocation() {
    assert_every_job_is_accounted_for(python("tests/clients/queues.py"), "dramatiq:tasks.msgs");
}
