//! Memory per key and per element, measured as growth of the resident set when the data set
//! doubles.
//!
//! Taking the difference cancels fixed overhead such as code, buffers and the log cache. The hash
//! tables of both servers double once in between, as they would for any doubling.

use anyhow::Result;

use crate::BenchOptions;
use crate::load;
use crate::page::report;
use crate::servers::{self, Durability, Server};

const ITEMS: u64 = 1_000_000;

/// One row of the table.
struct Case {
    name: &'static str,
    /// The number of requests before the first measurement. Each adds one item: a key, an element
    /// or a small hash.
    requests: u64,
    /// Returns the arguments of the request with the given number.
    args: fn(u64) -> Vec<String>,
}

fn to_args<const N: usize>(argv: [&dyn ToString; N]) -> Vec<String> {
    argv.iter().map(|arg| arg.to_string()).collect()
}

const STRING_WITHOUT_TTL: Case = Case {
    name: "16-byte key, 32-byte value",
    requests: ITEMS,
    args: |n| to_args([&"SET", &format!("key:{n:012}"), &"x".repeat(32)]),
};

const CASES: &[Case] = &[
    Case {
        name: "16-byte key, 32-byte value, with a TTL",
        requests: ITEMS,
        args: |n| to_args([&"SET", &format!("key:{n:012}"), &"x".repeat(32), &"EX", &100_000]),
    },
    Case {
        name: "sorted set member (1 M members)",
        requests: ITEMS,
        args: |n| to_args([&"ZADD", &"zset", &n, &format!("member:{n:09}")]),
    },
    Case {
        name: "hash field (1 M fields)",
        requests: ITEMS,
        args: |n| to_args([&"HSET", &"hash", &format!("field:{n:010}"), &format!("value:{n:010}")]),
    },
    Case {
        name: "set member (1 M members)",
        requests: ITEMS,
        args: |n| to_args([&"SADD", &"set", &format!("member:{n:09}")]),
    },
    Case {
        name: "list element (1 M elements)",
        requests: ITEMS,
        args: |n| to_args([&"RPUSH", &"list", &format!("element:{n:08}")]),
    },
    Case {
        name: "stream entry (1 M entries)",
        requests: ITEMS,
        args: |n| to_args([&"XADD", &"stream", &format!("{}-0", n + 1), &"field", &n]),
    },
    Case {
        name: "hash with 10 fields (100 k hashes)",
        requests: 100_000,
        args: |n| {
            let mut argv = to_args([&"HSET", &format!("hash:{n:011}")]);
            for field in 0..10 {
                argv.extend([format!("field{field}"), format!("value:{n:06}")]);
            }
            argv
        },
    },
];

/// Runs the benchmark and prints its table.
pub fn run(options: BenchOptions) -> Result<()> {
    report!("### Memory: growth of the resident set when the data set doubles\n");
    report!("| bytes per item | Quoris | Redis | ratio |\n|---|---|---|---|");
    measure_case(&STRING_WITHOUT_TTL)?;
    if !options.quick {
        CASES.iter().try_for_each(measure_case)?;
    }
    report!();
    Ok(())
}

fn measure_case(case: &Case) -> Result<()> {
    let name = case.name;
    let quoris = bytes_per_item(&servers::quoris(Durability::Memory), case);
    let redis = bytes_per_item(&servers::redis(Durability::Memory)?, case)?;
    match quoris {
        Ok(quoris) => {
            report!("| {name} | {quoris:.1} | {redis:.1} | **{:.2}×** |", quoris / redis)
        }
        // Print a Quoris error, such as an unsupported command, in its cell and continue.
        Err(error) => report!("| {name} | {error} | {redis:.1} | |"),
    }
    Ok(())
}

fn bytes_per_item(server: &Server, case: &Case) -> Result<f64> {
    fill(server, case, 0)?;
    let before = server.resident_bytes()?;
    fill(server, case, case.requests)?;
    let growth = server.resident_bytes()? as f64 - before as f64;
    Ok(growth / case.requests as f64)
}

/// Sends `case.requests` requests, numbered from `first`.
fn fill(server: &Server, case: &Case, first: u64) -> Result<()> {
    load::fill(server.address, case.requests, |out, n| {
        let argv = (case.args)(first + n);
        quoris_resp::encode_command(out, argv.iter().map(String::as_bytes));
    })
}
