//! Memory per key and per element, measured as growth of the resident set when the data set
//! doubles.
//!
//! Taking the difference cancels fixed overhead such as code, buffers and the log cache. The hash
//! tables of both servers double once in between, as they would for any doubling.

use anyhow::Result;

use crate::BenchOptions;
use crate::load;
use crate::servers::{self, Durability, Server};

const KEYS: u64 = 1_000_000;

/// A data type whose memory per element is measured.
struct Case {
    name: &'static str,
    /// The number of requests before the first measurement. Each adds one counted element.
    requests: u64,
    /// Returns the arguments of the request with the given number.
    args: fn(u64) -> Vec<String>,
}

fn to_args<const N: usize>(argv: [&dyn ToString; N]) -> Vec<String> {
    argv.iter().map(|arg| arg.to_string()).collect()
}

const PLAIN: Case = Case {
    name: "a key of 16 bytes with a value of 32",
    requests: KEYS,
    args: |n| to_args([&"SET", &format!("key:{n:012}"), &"x".repeat(32)]),
};

const CASES: &[Case] = &[
    Case {
        name: "a key of 16 bytes with a value of 32 and a TTL",
        requests: KEYS,
        args: |n| to_args([&"SET", &format!("key:{n:012}"), &"x".repeat(32), &"EX", &100_000]),
    },
    Case {
        name: "a member of a sorted set of 1 M",
        requests: KEYS,
        args: |n| to_args([&"ZADD", &"zset", &n, &format!("member:{n:09}")]),
    },
    Case {
        name: "a field of a hash of 1 M",
        requests: KEYS,
        args: |n| to_args([&"HSET", &"hash", &format!("field:{n:010}"), &format!("value:{n:010}")]),
    },
    Case {
        name: "a member of a set of 1 M",
        requests: KEYS,
        args: |n| to_args([&"SADD", &"set", &format!("member:{n:09}")]),
    },
    Case {
        name: "an element of a list of 1 M",
        requests: KEYS,
        args: |n| to_args([&"RPUSH", &"list", &format!("element:{n:08}")]),
    },
    Case {
        name: "an entry of a stream of 1 M",
        requests: KEYS,
        args: |n| to_args([&"XADD", &"stream", &format!("{}-0", n + 1), &"field", &n]),
    },
    Case {
        name: "a hash of 10 fields, of 100 k",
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
    println!("### Memory: growth of the resident set from 1 M to 2 M\n");
    println!("| bytes for | Quoris | Redis | ratio |\n|---|---|---|---|");
    measure_case(&PLAIN)?;
    if !options.quick {
        CASES.iter().try_for_each(measure_case)?;
    }
    println!();
    Ok(())
}

fn measure_case(case: &Case) -> Result<()> {
    let name = case.name;
    let quoris = bytes_per_element(&servers::quoris(Durability::Memory), case);
    let redis = bytes_per_element(&servers::redis(Durability::Memory)?, case)?;
    match quoris {
        Ok(quoris) => {
            println!("| {name} | {quoris:.1} | {redis:.1} | **{:.2}×** |", quoris / redis)
        }
        // Skip commands that this build does not support.
        Err(error) => println!("| {name} | {error} | {redis:.1} | |"),
    }
    Ok(())
}

fn bytes_per_element(server: &Server, case: &Case) -> Result<f64> {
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
