//! Tests the replication stream sent to Redis replicas. Random requests run only on the engine, the
//! real server replays the stream, and both must end up with the same data.
//!
//! The engine's clock is set years ahead so that the real server never expires a key by itself. It
//! advances with each request.

use std::collections::BTreeSet;

use quoris_engine::spec::{Flags, Group};
use quoris_engine::{Rng, Run};
use quoris_resp::{Limits, Parsed, RequestParser, Span};

use super::grammar::Request;
use super::harness::{Harness, Profile};
use super::sequence::{Failure, format_requests};
use super::state;
use crate::support::generate;
use crate::support::payload::with_footer;
use crate::support::reply::Reply;
use crate::support::server::Product;

const CLOCK_OFFSET_MS: u64 = 10 * 365 * 24 * 3600 * 1000;

/// Number of requests between full state comparisons.
const STATE_CHECK_INTERVAL: usize = 20;

/// Propagated commands that only some servers support.
const NEWER_COMMANDS: [&str; 4] = ["hpexpireat", "hpersist", "xcfgset", "xidmprecord"];

/// Propagated commands that may fail on any server: `BLESS` is newer than all of them, and
/// `XIDMPRECORD` depends on earlier commands.
const MAY_FAIL: [&str; 3] = ["bless clear", "bless set", "xidmprecord"];

/// Skipped because its effect is lost when an entire stream key is propagated.
const SKIPPED: &str = "xnack";

/// Runs `requests` on an empty engine and replays the replication stream on the real server. Adds
/// the names of commands that propagated anything to `propagated_commands`.
pub fn run(
    harness: &mut Harness,
    profile: Profile,
    requests: &[Request],
    propagated_commands: &mut BTreeSet<String>,
) -> Result<(), Failure> {
    harness.reset(profile);
    harness.session.now_ms += CLOCK_OFFSET_MS;
    // Enable the replication stream.
    harness.call_engine(&vec![b"quoris.replication-stream".to_vec(), b"oracle".to_vec()]);
    for (index, request) in requests.iter().enumerate() {
        let sent = index + 1;
        let to_failure = |text| Failure { sent, text };
        // Derive the time step from the request so that it is unchanged when the sequence is
        // shrunk.
        let request_hash =
            request.iter().flatten().fold(0_u64, |sum, byte| sum * 31 % 65_521 + u64::from(*byte));
        harness.session.now_ms +=
            if request_hash.is_multiple_of(4) { request_hash % 3000 } else { 1 };
        if name_of(request) == SKIPPED {
            continue;
        }
        harness.call_engine(request);
        if !harness.session.propagated.is_empty() {
            propagated_commands.insert(name_of(request));
        }
        replay(harness).map_err(to_failure)?;
        if sent % STATE_CHECK_INTERVAL == 0 || sent == requests.len() {
            expire_and_compare(harness).map_err(to_failure)?;
        }
    }
    Ok(())
}

/// Purges expired data and then compares both sides.
fn expire_and_compare(harness: &mut Harness) -> Result<(), String> {
    let selected_db = harness.session.db;
    for db in state::DATABASES {
        harness.select(db);
        let keys_reply = harness.call_server(&vec![b"KEYS".to_vec(), b"*".to_vec()]);
        let Reply::Array(keys) = keys_reply else { panic!("KEYS returns an array") };
        let select_request = select_stream_db(harness);
        harness.call_server(&select_request);
        for key in keys {
            let Reply::Bulk(key) = key else { panic!("a key is a string") };
            harness.call_engine(&vec![b"quoris.expire".to_vec(), key]);
            replay(harness)?;
        }
    }
    let select_request = select_stream_db(harness);
    let outcome = state::compare_values(harness);
    harness.session.db = selected_db;
    harness.call_server(&select_request);
    outcome
}

/// Returns a `SELECT` for the replication stream's current database.
fn select_stream_db(harness: &Harness) -> Request {
    let db = harness.session.engine.replication_stream().and_then(|stream| stream.db).unwrap_or(0);
    vec![b"SELECT".to_vec(), db.to_string().into_bytes()]
}

/// Sends the commands that the engine has propagated since the last call to the real server.
fn replay(harness: &mut Harness) -> Result<(), String> {
    let stream = std::mem::take(&mut harness.session.propagated);
    let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
    let (mut offset, mut spans, mut inline_args) = (0, Vec::new(), Vec::new());
    while offset < stream.len() {
        spans.clear();
        let parsed =
            RequestParser::default().next(&stream[offset..], &limits, &mut spans, &mut inline_args);
        let Ok(Parsed::Command { consumed }) = parsed else {
            panic!("invalid replication stream: {parsed:?}")
        };
        let arg =
            |span: &Span| stream[offset + span.start as usize..][..span.len as usize].to_vec();
        let request: Request = spans.iter().map(arg).collect();
        offset += consumed;
        let reply = harness.call_server(&request);
        let name = name_of(&request);
        // An entry may have been trimmed before its `XIDMPRECORD` is propagated.
        let may_fail = MAY_FAIL.contains(&name.as_str())
            || harness.product != Product::Redis8 && NEWER_COMMANDS.contains(&name.as_str());
        if !may_fail && has_error(&reply) {
            let request = format_requests(&[request]);
            return Err(format!("the replica failed to replay {request}{}", reply.render()));
        }
    }
    Ok(())
}

fn has_error(reply: &Reply) -> bool {
    match reply {
        Reply::Error(_) => true,
        Reply::Array(replies) => replies.iter().any(has_error),
        _ => false,
    }
}

fn name_of(request: &Request) -> String {
    let arg = |index: usize| {
        let arg = request.get(index).map(Vec::as_slice).unwrap_or_default();
        String::from_utf8_lossy(arg).to_ascii_lowercase()
    };
    let name = arg(0);
    if ["bless", "xgroup"].contains(&&*name) { format!("{name} {}", arg(1)) } else { name }
}

/// Generates requests for all data write commands from their specs. Also returns the command names.
pub fn requests_for_all_writes(
    harness: &Harness,
    count: usize,
    rng: &mut Rng,
) -> (Vec<Request>, BTreeSet<String>) {
    let mut commands = generate::commands(&harness.session.engine);
    commands.retain(|(_, command)| {
        // The reference servers are built without modules.
        let is_data_command = !matches!(
            command.spec.group,
            Group::Scripting | Group::Server | Group::Bloom | Group::Json | Group::Suggestion
        );
        let is_internal = command.spec.flags.has(Flags::INTERNAL);
        let is_propagated = !is_internal && command.spec.name != SKIPPED;
        matches!(command.run, Run::Write(..)) && is_data_command && is_propagated
    });
    let mut requests = Vec::new();
    for _ in 0..count {
        let (container, command) = commands[rng.below(commands.len())];
        let args = generate::request(command, container, rng);
        let mut request: Request = args.into_iter().map(String::into_bytes).collect();
        // Random bytes are never a valid payload, so use one for the string "x".
        let payload = || with_footer(vec![0, 1, b'x'], 9);
        if request[0] == b"restore" && request.len() > 3 {
            request[3] = payload();
        } else if request[0] == b"restore-chunks" && request.len() > 3 {
            request[3] = b"chunks".to_vec();
            requests.push(vec![b"hset".to_vec(), request[3].clone(), b"0".to_vec(), payload()]);
        }
        requests.push(request);
    }
    let name = |(container, command): &(Option<&str>, &quoris_engine::Command)| {
        let container = container.map(|name| format!("{name} ")).unwrap_or_default();
        format!("{container}{}", command.spec.name)
    };
    (requests, commands.iter().map(name).collect())
}
