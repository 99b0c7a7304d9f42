//! Runs a request sequence on both the engine and the real server, and shrinks failing sequences.

use std::fmt::Write as _;

use super::grammar::Request;
use super::harness::{Harness, Profile};
use super::{compare, state, tolerances};
use crate::support::reply::quote;

/// Number of requests between full state comparisons.
const STATE_CHECK_INTERVAL: usize = 20;
/// Maximum number of runs spent on shrinking.
const SHRINK_ATTEMPTS_MAX: usize = 400;

#[derive(Debug)]
pub struct Failure {
    /// How many requests were sent.
    pub sent: usize,
    /// A description of the difference.
    pub text: String,
}

/// Runs `requests`, starting from an empty state.
pub fn run(harness: &mut Harness, profile: Profile, requests: &[Request]) -> Result<(), Failure> {
    harness.reset(profile);
    for (index, request) in requests.iter().enumerate() {
        let sent = index + 1;
        let to_failure = |text| Failure { sent, text };
        if !harness.has_pipelined_replies() {
            harness.pipeline(&requests[index..batch_end(harness, requests, index)]);
        }
        let (actual, expected) = compare::run_both(harness, request);
        if actual != expected {
            if !tolerances::is_tolerated(harness.product, request, &actual, &expected) {
                let (actual, expected) = (actual.render(), expected.render());
                return Err(to_failure(format!("--- engine\n{actual}--- server\n{expected}")));
            }
            harness.flush();
        }
        if sent % STATE_CHECK_INTERVAL == 0 || sent == requests.len() {
            harness.read_with_pipelining(state::compare).map_err(to_failure)?;
        }
    }
    harness
        .with_pipelining(state::check_dump_restore)
        .map_err(|text| Failure { sent: requests.len(), text })
}

/// Returns the end of the batch that can be pipelined: the next state comparison or request with
/// follow-ups.
fn batch_end(harness: &Harness, requests: &[Request], index: usize) -> usize {
    let next_check = (index / STATE_CHECK_INTERVAL + 1) * STATE_CHECK_INTERVAL;
    let end = next_check.min(requests.len());
    let needs_follow_up = |request: &Request| compare::needs_follow_up(harness.product, request);
    requests[index..end].iter().position(needs_follow_up).map_or(end, |offset| index + offset + 1)
}

/// Shrinks a failing sequence by removing requests. Returns the result and its failure.
pub fn shrink(
    harness: &mut Harness,
    profile: Profile,
    requests: Vec<Request>,
    failure: Failure,
) -> (Vec<Request>, Failure) {
    shrink_with(harness, requests, failure, &mut |harness, candidate| {
        run(harness, profile, candidate)
    })
}

/// Runs a candidate sequence.
pub type SequenceRunner<'a> = dyn FnMut(&mut Harness, &[Request]) -> Result<(), Failure> + 'a;

/// Like [`shrink`], with a custom runner. Tries to remove runs of requests, halving the run length
/// after each pass.
pub fn shrink_with(
    harness: &mut Harness,
    mut requests: Vec<Request>,
    mut failure: Failure,
    run: &mut SequenceRunner<'_>,
) -> (Vec<Request>, Failure) {
    requests.truncate(failure.sent);
    let mut attempts = 0;
    let mut step = requests.len().div_ceil(2);
    while step > 0 {
        let mut index = 0;
        while index < requests.len() && attempts < SHRINK_ATTEMPTS_MAX {
            let end = (index + step).min(requests.len());
            let candidate = [&requests[..index], &requests[end..]].concat();
            attempts += 1;
            match run(harness, &candidate) {
                Err(new_failure) if !candidate.is_empty() => {
                    requests = candidate;
                    requests.truncate(new_failure.sent);
                    failure = new_failure;
                }
                _ => index = end,
            }
        }
        step /= 2;
    }
    (requests, failure)
}

/// Formats requests as `redis-cli` input.
pub fn format_requests(requests: &[Request]) -> String {
    let mut out = String::new();
    for request in requests {
        let args: Vec<String> = request.iter().map(|arg| format_arg(arg)).collect();
        writeln!(out, "> {}", args.join(" ")).expect("writing to a String cannot fail");
    }
    out
}

fn format_arg(arg: &[u8]) -> String {
    let plain = !arg.is_empty() && arg.iter().all(|&b| b.is_ascii_graphic() && b != b'"');
    if plain { String::from_utf8_lossy(arg).into_owned() } else { quote(arg) }
}
