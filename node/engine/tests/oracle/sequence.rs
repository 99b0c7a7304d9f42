//! Runs a request sequence on both sides, and shrinks failing sequences.

use std::fmt::Write as _;

use super::grammar::Request;
use super::pair::{Pair, Profile};
use super::{compare, state, tolerances};
use crate::support::reply::quote;

/// Number of requests between full state comparisons.
const STATE_EVERY: usize = 20;
/// Maximum number of runs spent on shrinking.
const ATTEMPTS_MAX: usize = 400;

#[derive(Debug)]
pub struct Failure {
    /// How many requests were sent.
    pub sent: usize,
    /// A description of the difference.
    pub text: String,
}

/// Runs `requests`, starting from an empty state.
pub fn run(pair: &mut Pair, profile: Profile, requests: &[Request]) -> Result<(), Failure> {
    pair.reset(profile);
    for (at, request) in requests.iter().enumerate() {
        let sent = at + 1;
        let failed = |text| Failure { sent, text };
        if !pair.has_pipelined_replies() {
            pair.pipeline(&requests[at..batch_end(pair, requests, at)]);
        }
        let (ours, theirs) = compare::run_both(pair, request);
        if ours != theirs {
            if !tolerances::tolerated(pair.product, request, &ours, &theirs) {
                let (ours, theirs) = (ours.render(), theirs.render());
                return Err(failed(format!("--- ours\n{ours}--- theirs\n{theirs}")));
            }
            pair.empty();
        }
        if sent % STATE_EVERY == 0 || sent == requests.len() {
            pair.read_with_pipelining(state::compare).map_err(failed)?;
        }
    }
    pair.with_pipelining(state::exchange).map_err(|text| Failure { sent: requests.len(), text })
}

/// Returns the end of the batch that can be pipelined: the next state comparison or request with
/// follow-ups.
fn batch_end(pair: &Pair, requests: &[Request], at: usize) -> usize {
    let state_at = (at / STATE_EVERY + 1) * STATE_EVERY;
    let end = state_at.min(requests.len());
    let needs_follow_up = |request: &Request| compare::needs_follow_up(pair.product, request);
    requests[at..end].iter().position(needs_follow_up).map_or(end, |offset| at + offset + 1)
}

/// Shrinks a failing sequence by removing requests. Returns the result and its failure.
pub fn shrink(
    pair: &mut Pair,
    profile: Profile,
    requests: Vec<Request>,
    failure: Failure,
) -> (Vec<Request>, Failure) {
    shrink_with(pair, requests, failure, &mut |pair, fewer| run(pair, profile, fewer))
}

/// Runs a candidate sequence.
pub type Attempt<'a> = dyn FnMut(&mut Pair, &[Request]) -> Result<(), Failure> + 'a;

/// Like [`shrink`], with a custom runner.
pub fn shrink_with(
    pair: &mut Pair,
    mut requests: Vec<Request>,
    mut failure: Failure,
    run: &mut Attempt<'_>,
) -> (Vec<Request>, Failure) {
    requests.truncate(failure.sent);
    let mut attempts = 0;
    let mut step = requests.len().div_ceil(2);
    while step > 0 {
        let mut at = 0;
        while at < requests.len() && attempts < ATTEMPTS_MAX {
            let end = (at + step).min(requests.len());
            let fewer = [&requests[..at], &requests[end..]].concat();
            attempts += 1;
            match run(pair, &fewer) {
                Err(shorter) if !fewer.is_empty() => {
                    requests = fewer;
                    requests.truncate(shorter.sent);
                    failure = shorter;
                }
                _ => at = end,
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
        let words: Vec<String> = request.iter().map(|word| format_arg(word)).collect();
        writeln!(out, "> {}", words.join(" ")).expect("writing to a String cannot fail");
    }
    out
}

fn format_arg(word: &[u8]) -> String {
    let plain = !word.is_empty() && word.iter().all(|&b| b.is_ascii_graphic() && b != b'"');
    if plain { String::from_utf8_lossy(word).into_owned() } else { quote(word) }
}
