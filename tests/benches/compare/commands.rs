//! The CPU time of every command without persistence, on each path that a request can take, relative
//! to one Redis.
//!
//! A round loads the keys of a case, and deals its requests to the clients in short pipelines. It ends
//! when all nodes are idle, so it includes the work of followers and of background threads.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::command_cases::{Case, Flag, INSTANCES_MAX, Size};
use crate::command_table::{self, Cell, Row};
use crate::pipeline::{Connection, Pipeline};
use crate::servers::{self, Durability, Server};
use crate::table::median;
use crate::{BenchOptions, filter};

const CLIENTS: usize = 20;
const PIPELINE_DEPTH: usize = 16;
/// The numbers of instances that a round can have. With few of them, most paths share Redis's rounds.
const COUNTS: [usize; 6] = [INSTANCES_MAX, 640, 160, 32, 8, 1];
const ROUND_CPU_TIME_MAX: Duration = Duration::from_millis(60);
const SIZE_NAMES: [&str; 2] = ["small", "large"];

/// A way to reach the data. All but the first use a standalone port.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Path {
    Cluster,
    Leader,
    Follower,
    Shards,
}

impl Path {
    const ALL: [Path; 4] = [Path::Cluster, Path::Leader, Path::Follower, Path::Shards];

    fn title(self) -> &'static str {
        match self {
            Path::Cluster => "cluster port",
            Path::Leader => "leader",
            Path::Follower => "follower",
            Path::Shards => "shards",
        }
    }

    /// The name in a filter.
    fn name(self) -> &'static str {
        self.title().trim_end_matches(" port")
    }

    fn start(self) -> Server {
        match self {
            Path::Cluster => servers::quoris(Durability::Memory),
            Path::Leader => servers::quoris_gateway(Durability::Memory),
            Path::Follower => servers::quoris_follower(Durability::Memory),
            Path::Shards => servers::quoris_sharded(Durability::Memory),
        }
    }
}

/// Runs the cases, paths and sizes that `filter` selects. Prints all rows, and reports the slowest.
pub fn run(options: BenchOptions, filter: &str) -> Result<()> {
    let (case_filter, variants) = filter::split(filter);
    let path_names = Path::ALL.map(Path::name);
    let variants: Vec<&str> = variants.split_terminator(',').collect();
    let is_known = |name: &&str| path_names.contains(name) || SIZE_NAMES.contains(name);
    ensure!(variants.iter().all(is_known), "only {path_names:?} and {SIZE_NAMES:?} can follow @");
    let is_selected = |name: &str, alternatives: &[&str]| {
        variants.contains(&name) || !alternatives.iter().any(|other| variants.contains(other))
    };
    let mut cases = Case::all()?;
    cases.retain(|case| filter::selects(case_filter, case.requests));
    ensure!(!cases.is_empty(), "{case_filter} selects no case");

    let paths = Path::ALL.into_iter().filter(|path| is_selected(path.name(), &path_names));
    let quoris: Vec<(Path, Server)> = paths.map(|path| (path, path.start())).collect();
    let redis = servers::redis(Durability::Memory)?;
    servers::pin_load();
    let mut sizes = Vec::new();
    if is_selected("small", &SIZE_NAMES) {
        sizes.push(Size::generate(&mut Connection::open(redis.address)?, 10, 16, 2)?);
    }
    if is_selected("large", &SIZE_NAMES) {
        sizes.push(Size::generate(&mut Connection::open(redis.address)?, 100_000, 4 << 20, 120)?);
    }
    let titles: Vec<&str> = quoris.iter().map(|(path, _)| path.title()).collect();
    println!("{}", command_table::header(&titles));
    let (mut rows, mut failures) = (Vec::new(), 0);
    for case in &cases {
        for size in sizes.iter().filter(|size| !(size.is_large() && case.has(Flag::Small))) {
            // The suite takes long, so the other cases continue after a failure.
            match compare(&quoris, &redis, case, size, options) {
                Ok(row) => {
                    println!("{}", row.format());
                    rows.push(row);
                }
                Err(error) => {
                    eprintln!("{} failed: {error:#}", case.requests);
                    failures += 1;
                }
            }
        }
    }
    servers::unpin_load();
    command_table::summarize(&titles, &rows);
    ensure!(failures == 0, "{failures} cases have failed");
    Ok(())
}

/// Runs a case on all paths and on Redis, in alternating rounds.
fn compare(
    quoris: &[(Path, Server)],
    redis: &Server,
    case: &Case,
    size: &Size,
    options: BenchOptions,
) -> Result<Row> {
    let has_baseline = case.is_supported_by(&mut Connection::open(redis.address)?)?;
    let mut baseline = has_baseline.then(|| Clients::connect(redis, case, size)).transpose()?;
    let count_max = baseline.as_mut().map_or(Ok(INSTANCES_MAX), Clients::find_count)?;
    let mut columns = Vec::new();
    for (path, server) in quoris {
        let is_refused = *path == Path::Shards && case.has(Flag::OneShard);
        let start = || {
            let mut clients = Clients::connect(server, case, size)?;
            let count = clients.find_count().context(path.title())?.min(count_max);
            anyhow::Ok(Column { path: *path, clients, count, rounds: Vec::new() })
        };
        columns.push((!is_refused).then(start).transpose()?);
    }
    for _ in 0..options.rounds {
        let mut baseline_rounds = BTreeMap::new();
        for column in columns.iter_mut().flatten() {
            if let Some(baseline) = &mut baseline
                && let Entry::Vacant(entry) = baseline_rounds.entry(column.count)
            {
                entry.insert(baseline.round(column.count)?);
            }
            column.add_round(baseline_rounds.get(&column.count)).context(column.path.title())?;
        }
    }
    let cells = columns.iter().map(|column| column.as_ref().map(Column::medians)).collect();
    let has_one_key = case.key_names().len() == 1;
    Ok(Row { requests: case.requests, is_large: size.is_large(), has_one_key, cells })
}

/// The rounds of a case on one path.
struct Column<'a> {
    path: Path,
    clients: Clients<'a>,
    /// The instances per round. It affects their cost, so Redis runs the same number.
    count: usize,
    rounds: Vec<Cell>,
}

impl Column<'_> {
    fn add_round(&mut self, baseline: Option<&Round>) -> Result<()> {
        let round = self.clients.round(self.count)?;
        // A timeout or a missing key is not an error, but is cheaper than the intended reply.
        let nulls = round.null_replies;
        let expected = baseline.map_or(nulls, |baseline| baseline.null_replies);
        ensure!(nulls == expected, "{nulls} replies are null, but {expected} of Redis");
        ensure!(
            self.path != Path::Follower || self.clients.server.is_follower(),
            "the gateway has become the leader"
        );
        let micros = |round: &Round| round.cpu_time.as_secs_f64() * 1e6 / self.count as f64;
        self.rounds.push(Cell { quoris_us: micros(&round), redis_us: baseline.map(micros) });
        Ok(())
    }

    fn medians(&self) -> Cell {
        let redis: Option<Vec<f64>> = self.rounds.iter().map(|round| round.redis_us).collect();
        let quoris_us = median(self.rounds.iter().map(|round| round.quoris_us).collect());
        Cell { quoris_us, redis_us: redis.map(median) }
    }
}

/// The clients that run a case on one server.
struct Clients<'a> {
    server: &'a Server,
    case: &'a Case,
    size: &'a Size,
    connections: Vec<Connection>,
}

struct Round {
    cpu_time: Duration,
    null_replies: usize,
}

impl<'a> Clients<'a> {
    fn connect(server: &'a Server, case: &'a Case, size: &'a Size) -> Result<Self> {
        let shares_state = size.is_large() || case.key_names().is_empty();
        let count = if case.is_sequence() && shares_state { 1 } else { CLIENTS };
        let connections = (0..count).map(|_| Connection::open(server.address));
        Ok(Clients { server, case, size, connections: connections.collect::<Result<_>>()? })
    }

    /// Returns the number of instances that fit into a round.
    fn find_count(&mut self) -> Result<usize> {
        let mut count = 1;
        if self.case.has(Flag::Once) && (self.size.is_large() || self.case.has(Flag::Keys)) {
            return Ok(count);
        }
        // The first request can be much slower than the others, so the count is found in steps.
        while count < INSTANCES_MAX {
            let cpu_time = self.round(count)?.cpu_time;
            let fitting = ROUND_CPU_TIME_MAX.div_duration_f64(cpu_time) * count as f64;
            match COUNTS.into_iter().find(|larger| *larger > count && *larger as f64 <= fitting) {
                Some(larger) => count = larger,
                None => break,
            }
        }
        Ok(count)
    }

    fn round(&mut self, count: usize) -> Result<Round> {
        let (case, size) = (self.case, self.size);
        size.prepare(&mut self.connections[0], case, count).context("loading the keys")?;
        let expand = |first| size.expand(case.requests, first..count.min(first + PIPELINE_DEPTH));
        let pipelines: Vec<Pipeline> = (0..count).step_by(PIPELINE_DEPTH).map(expand).collect();
        let client_count = self.connections.len().min(pipelines.len());
        let before = self.server.total_cpu_time_when_idle();
        let null_replies = deal(&mut self.connections[..client_count], &pipelines)?;
        let cpu_time = self.server.total_cpu_time_when_idle().saturating_sub(before);
        Ok(Round { cpu_time, null_replies })
    }
}

/// Sends the pipelines through all clients concurrently, and returns the number of null replies.
fn deal(clients: &mut [Connection], pipelines: &[Pipeline]) -> Result<usize> {
    let (step, start) = (clients.len(), &Barrier::new(clients.len()));
    let send_share = move |first: usize, client: &mut Connection| -> Result<usize> {
        let mut null_replies = 0;
        start.wait();
        for pipeline in pipelines[first..].iter().step_by(step) {
            client.exchange(pipeline, |reply| {
                null_replies += usize::from(matches!(reply, b"$-1\r\n" | b"*-1\r\n"));
                Ok(())
            })?;
        }
        Ok(null_replies)
    };
    thread::scope(|scope| {
        let shares = clients.iter_mut().enumerate();
        let threads: Vec<_> =
            shares.map(|(first, client)| scope.spawn(move || send_share(first, client))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a client does not panic")).sum()
    })
}
