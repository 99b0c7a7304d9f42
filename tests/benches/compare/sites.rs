//! Standby sites: their cost for the primary site, their lag, and the pause of a switch.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quoris_tests::client::{RespConnection, text};
use quoris_tests::node::Node;
use quoris_tests::sites::{Layout, Sites, run_cli};

use crate::load::{Load, RequestKind};
use crate::page::report;
use crate::servers::{self, Durability, PIN_LAUNCHER, Server};
use crate::{BenchOptions, table};

const LAG_BYTES_PER_SECOND: usize = 20_000_000;
const LAG_VALUE_BYTES: usize = 100_000;

/// Runs the benchmarks and prints their tables.
pub fn run(options: BenchOptions) -> Result<()> {
    compare_writes(options)?;
    let duration = Duration::from_millis(2 * options.rounds as u64 * options.round_ms);
    measure_lag(duration)?;
    measure_switch(options)
}

fn leader(sites: &Sites) -> &Node {
    &sites.main.nodes[sites.main.leaders()[0]]
}

/// The primary site has the first core. The standby and the link share the other with the clients.
fn compare_writes(options: BenchOptions) -> Result<()> {
    table::header_against("`SET` on a shard of three nodes with a standby", ["with", "without"]);
    servers::pin_load();
    let layouts = [Layout { nodes_per_shard: 3, launcher: PIN_LAUNCHER }, Layout::of(1)];
    let arguments = servers::stable_leader_arguments(Durability::Always);
    let [with, without] = [(); 2].map(|()| Sites::start(1, layouts, &arguments));
    with.add_standby();
    let [subject, baseline] =
        [&with, &without].map(leader).map(|it| Server::endpoint_of(it, it.standalone_address()));
    for (is_cut, state) in [(false, ""), (true, ", link cut")] {
        with.link.set_cut(is_cut);
        for (connections, pipeline) in [(1, 1), (50, 1), (50, 16)] {
            let kind = RequestKind::Set;
            let load = Load { kind, connections, pipeline, value_bytes: 3, keys: 100_000 };
            let summaries = table::compare(&subject, &baseline, &load, options)?;
            table::row(&format!("{connections} conn., P{pipeline}{state}"), &summaries);
        }
    }
    servers::unpin_load();
    report!();
    Ok(())
}

/// Each value starts with the time of its write, and a client of the standby reads the newest one.
fn measure_lag(duration: Duration) -> Result<()> {
    let sites = Sites::start(1, [3, 1].map(Layout::of), &[]);
    sites.add_standby();
    let mut writer = RespConnection::connect(leader(&sites).standalone_address())?;
    let mut reader = RespConnection::connect(sites.dr[0].address())?;
    reader.call(&["READONLY"])?;
    let (start, mut lags) = (Instant::now(), Vec::new());
    let interval = Duration::from_secs(1) / (LAG_BYTES_PER_SECOND / LAG_VALUE_BYTES) as u32;
    let write_count = duration.div_duration_f64(interval) as u32;
    let mut write = move |number: u32| {
        thread::sleep((interval * number).saturating_sub(start.elapsed()));
        let time = format!("{:012}", start.elapsed().as_micros());
        let value = time.clone() + &"x".repeat(LAG_VALUE_BYTES - time.len());
        ensure!(text(&writer.call(&["SET", "key", &value])?) == "OK", "a write has failed");
        Ok(())
    };
    let load = thread::spawn(move || (0..write_count).try_for_each(&mut write));
    while !load.is_finished() {
        if let Ok(written_us) = text(&reader.call(&["GETRANGE", "key", "0", "11"])?).parse() {
            lags.push(start.elapsed().saturating_sub(Duration::from_micros(written_us)));
        }
        thread::sleep(Duration::from_millis(10));
    }
    load.join().expect("the writer does not panic")?;
    let rate = f64::from(write_count) * LAG_VALUE_BYTES as f64 / start.elapsed().as_secs_f64();
    let worst = *lags.iter().max().context("the standby has served no read")?;
    report!(
        "At {:.0} MB/s, a read at the standby is {:.0?} behind at the median, and at most \
         **{worst:.0?}**.\n",
        rate / 1e6,
        table::median(lags)
    );
    Ok(())
}

/// A client at each site increments counters on all shards, and accepts no error.
fn measure_switch(options: BenchOptions) -> Result<()> {
    let sites = Sites::start(3, [3, 3].map(Layout::of), &[]);
    sites.add_standby();
    let is_done = AtomicBool::new(false);
    let longest_pause = |node: &Node| -> Result<Duration> {
        let mut client = RespConnection::connect(node.standalone_address())?;
        let mut longest = Duration::ZERO;
        for count in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            for tag in ["a", "b", "c"] {
                let (key, sent_at) = (format!("{{{tag}}}{}", node.address()), Instant::now());
                let reply = client.call(&["INCR", &key])?;
                ensure!(reply.as_integer() == Some(count), "expected {count}, got {reply:?}");
                longest = longest.max(sent_at.elapsed());
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(longest)
    };
    let switch = |site: &str| {
        let start = Instant::now();
        run_cli(&sites.dr[0], &format!("site switch {site} --yes")).success();
        let elapsed = start.elapsed();
        thread::sleep(Duration::from_secs(2));
        elapsed
    };
    let (durations, pauses) = thread::scope(|scope| {
        let clients =
            [&sites.main.nodes[0], &sites.dr[0]].map(|node| scope.spawn(|| longest_pause(node)));
        let switches = scope
            .spawn(|| {
                ["dr", "main"].repeat(options.rounds).into_iter().map(switch).collect::<Vec<_>>()
            })
            .join();
        is_done.store(true, Ordering::Relaxed);
        (switches, clients.map(|client| client.join().expect("the client does not panic")))
    });
    let (durations, [first, second]) = (durations.ok().context("a switch has failed")?, pauses);
    report!(
        "With three shards of three nodes in each site, a switch takes {:.1?} at the median of {}. \
         The standalone ports return no error, and the slowest write takes **{:.0?}**.\n",
        table::median(durations),
        2 * options.rounds,
        first?.max(second?)
    );
    Ok(())
}
