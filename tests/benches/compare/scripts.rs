//! Expensive scripts on one node, and a job queue on a shard of three nodes.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quoris_tests::client::RespConnection;

use crate::BenchOptions;
use crate::page::report;
use crate::servers::{self, Durability, Server};

/// A command that runs a script, and its integer reply.
struct Case {
    name: &'static str,
    command: &'static [&'static str],
    repetitions: usize,
    reply: i64,
}

const CASES: &[Case] = &[
    Case {
        name: "Concatenate 1,500 strings of 1 kB",
        command: &[
            "EVAL",
            "local s, part = '', ('x'):rep(1000) for i = 1, 1500 do s = s .. part end return #s",
            "0",
        ],
        repetitions: 1,
        reply: 1_500_000,
    },
    Case {
        name: "LRANGE of 20,000 similar elements of 1 kB",
        command: &["EVAL", "return #redis.call('LRANGE', 'list', 0, -1)", "0"],
        repetitions: 1,
        reply: 20_000,
    },
    Case {
        name: "Empty a table of 5,000 fields with `next`",
        command: &[
            "EVAL",
            "local t = {} for i = 1, 5000 do t['k' .. i] = i end \
             while next(t) do t[next(t)] = nil end return 1",
            "0",
        ],
        repetitions: 1,
        reply: 1,
    },
    Case {
        name: "1,000 FCALLs into a library of 100 functions",
        command: &["FCALL", "f50", "0"],
        repetitions: 1000,
        reply: 50,
    },
];

/// Fills the list with elements that differ only in the middle.
const FILL_SCRIPT: &str = "for i = 1, 20000 do redis.call('RPUSH', 'list', \
    ('x'):rep(500) .. string.format('%06d', i) .. ('y'):rep(494)) end";

/// Runs the benchmarks and prints their tables.
pub fn run(options: BenchOptions) -> Result<()> {
    compare_cpu_time(options)?;
    compare_bullmq(options)
}

fn compare_cpu_time(options: BenchOptions) -> Result<()> {
    report!(
        "### Expensive scripts, CPU time\n\n| case | Quoris | Redis | ratio |\n|---|---|---|---|"
    );
    let servers = [servers::quoris(Durability::Memory), servers::redis(Durability::Memory)?];
    let functions: Vec<String> = (0..100)
        .map(|n| format!("redis.register_function('f{n}', function() return {n} end)"))
        .collect();
    let library = format!("#!lua name=library\n{}", functions.join("\n"));
    for server in &servers {
        let mut connection = RespConnection::connect(server.address)?;
        connection.call(&["EVAL", FILL_SCRIPT, "0"])?;
        connection.call(&["FUNCTION", "LOAD", &library])?;
    }
    for case in CASES {
        let mut lowest = [Duration::MAX; 2];
        for _ in 0..options.rounds {
            for (server, lowest) in servers.iter().zip(&mut lowest) {
                *lowest = cpu_time(server, case)?.min(*lowest);
            }
        }
        let [quoris, redis] = lowest.map(|time| time.as_secs_f64() * 1000.0);
        report!("| {} | {quoris:.1} ms | {redis:.1} ms | {:.2}× |", case.name, quoris / redis);
    }
    report!();
    Ok(())
}

/// Sends the repetitions of a case as one pipeline and returns the server's CPU time.
fn cpu_time(server: &Server, case: &Case) -> Result<Duration> {
    let mut connection = RespConnection::connect(server.address)?;
    let mut request = Vec::new();
    quoris_resp::encode_command(&mut request, case.command.iter().map(|arg| arg.as_bytes()));
    let before = server.cpu_time();
    connection.send(&request.repeat(case.repetitions))?;
    for _ in 0..case.repetitions {
        let reply = connection.reply()?;
        ensure!(reply.as_integer() == Some(case.reply), "{}: the reply is {reply:?}", case.name);
    }
    // The kernel adds a thread's running time to its total when the thread stops running.
    std::thread::sleep(Duration::from_millis(20));
    Ok(server.cpu_time().saturating_sub(before))
}

fn compare_bullmq(options: BenchOptions) -> Result<()> {
    report!("### BullMQ, three nodes, `appendfsync always`\n");
    report!(
        "| queued jobs | added/s, Quoris / Redis | completed/s, Quoris / Redis |\n|---|---|---|"
    );
    let sizes: &[u32] = if options.quick { &[30_000] } else { &[30_000, 1_000_000] };
    for &jobs in sizes {
        let quoris = bullmq_rates(&servers::quoris_replicated(Durability::Always), jobs)?;
        let redis = bullmq_rates(&servers::redis_replicated(Durability::Always)?, jobs)?;
        report!("| {jobs} | {} / {} | {} / {} |", quoris.0, redis.0, quoris.1, redis.1);
    }
    report!();
    Ok(())
}

/// Returns the jobs added and the jobs completed per second.
fn bullmq_rates(server: &Server, jobs: u32) -> Result<(u64, u64)> {
    let output = Command::new("node")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/bullmq_throughput.js"))
        .args([
            server.address.ip().to_string(),
            server.address.port().to_string(),
            jobs.to_string(),
        ])
        .output()
        .context("run node")?;
    ensure!(output.status.success(), "BullMQ failed: {}", String::from_utf8_lossy(&output.stderr));
    let stdout = String::from_utf8(output.stdout)?;
    let (added, completed) = stdout.trim().split_once(' ').context("BullMQ printed no rates")?;
    Ok((added.parse()?, completed.parse()?))
}
