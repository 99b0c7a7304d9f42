//! Exactly-once workload: every node has a client that stays connected to its standalone port, and
//! never retries or times out.
//!
//! Each client has its own keys, and therefore knows every reply in advance. It checks that:
//!
//! - No command is lost, repeated or reordered, and every read sees exactly the preceding writes.
//! - A command fails for lack of a leader only after `standalone-timeout`.
//! - Its connection closes only if its gateway stops or the session may have expired.
//! - A subscriber gets every message of the scripts that were sent after it subscribed once, or is
//!   disconnected.
//!
//! A client's *group* of keys shares a hash tag, and has a prefix or a database that a colocation
//! rule may cover at any time. Unless it has a database, the client has one more key in another
//! slot.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use quoris_client::Connection;
use quoris_gateway::node_error::LEADERS_FAILED;
use quoris_resp::Reply;
use quoris_shard_api::error::SCRIPT_TIME_LIMIT;
use quoris_types::ReplyCode;
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use super::{Context, now_ms};
use crate::client::{connect_to_gateway, send_pipeline};
use crate::machine::Machine;
use crate::nodes::PORT;

const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// A node that has closed its blocked clients is gone after this time.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a subscriber waits for messages that others have overtaken. The feed of one shard resumes
/// only when the keepalive has closed its broken connection.
const LATE_MESSAGE_TIMEOUT: Duration = Duration::from_secs(12);
/// The leader expires a session that has had no stream for this multiple of `standalone-timeout`.
const SESSION_TIMEOUT_FACTOR: u64 = 6;

/// Increments `KEYS[1]`, and publishes the next number of `KEYS[2]` on the channel `ARGV[1]`.
const SCRIPT: &str = "redis.call('PUBLISH', ARGV[1], KEYS[2] .. ' ' .. redis.call('INCR', KEYS[2]))
    return redis.call('INCR', KEYS[1])";

/// For each key with messages, how many scripts have been sent that publish one.
type SentMessages = RefCell<BTreeMap<String, u64>>;

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let Some(timeout_ms) = context.standalone_timeout_ms else { return };
    let (nodes, sent) = (0..context.machines.len(), &SentMessages::default());
    let writers: Vec<_> = nodes
        .clone()
        .map(|node| write(context.fork(node as u64 + 1), node, timeout_ms, sent))
        .collect();
    tokio::join!(join_all(writers), join_all(nodes.map(|node| subscribe(context, node, sent))));
}

/// The prefix of the groups of keys of a node's clients.
pub(crate) fn group_prefix(node: usize) -> String {
    format!("once:{node}:")
}

/// The database of a node's clients, unless they use database 0.
pub(crate) fn group_database(node: usize) -> Option<u16> {
    (node % 2 == 1).then_some(9 + node as u16 / 2)
}

fn channel(context: &Context) -> String {
    format!("once:{}", context.client)
}

/// Connects to the node if it is a member.
async fn connect(context: &Context, node: usize) -> Option<Connection<TcpStream>> {
    sleep(RECONNECT_DELAY).await;
    let address = format!("{}:{PORT}", context.machines[node].ip);
    context.nodes.contains(&address).then_some(())?;
    timeout(REPLY_TIMEOUT, connect_to_gateway(&address)).await.ok()?.ok()
}

async fn write(mut context: Context, node: usize, timeout_ms: u64, sent: &SentMessages) {
    let (machine, mut generation) = (Rc::clone(&context.machines[node]), 0);
    let server = || machine.running_server().map(|server| Rc::downgrade(&server));
    let stream_count = || {
        machine
            .running_server()
            .map_or(0, |it| it.gateway.forwarder.borrow().stats().streams_opened)
    };
    while !context.stop.get() {
        let started_as = server();
        let earlier_releases = client_releases(&machine);
        let Some(mut connection) = connect(&context, node).await else { continue };
        // After an error the values are unknown, so each connection has new keys.
        generation += 1;
        let mut model =
            Model::new(node, &format!("{}:{generation}", context.client), channel(&context));
        while !context.stop.get() {
            let (commands, expected) = model.random_pipeline(&mut context);
            let requests: Vec<_> =
                commands.iter().map(|it| it.iter().map(String::as_str).collect()).collect();
            let script_count = commands.iter().filter(|command| command[0] == "EVAL").count();
            *sent.borrow_mut().entry(model.messages.clone()).or_default() += script_count as u64;
            let (sent_ms, was_serving) = (now_ms(), is_serving(&machine));
            let streams_before = stream_count();
            let result = tokio::select! {
                biased;
                result = send_pipeline(&mut connection, &requests) => result,
                // A crashed host sends no reset.
                () = until(|| !is_same(server().as_ref(), started_as.as_ref())) => break,
            };
            let waited_ms = now_ms() - sent_ms;
            let Ok(replies) = result else {
                let is_released =
                    || client_releases(&machine) > earlier_releases || is_unfit(&machine);
                let has_stopped = until(|| !is_same(server().as_ref(), started_as.as_ref()));
                let may_have_expired = waited_ms >= SESSION_TIMEOUT_FACTOR * timeout_ms;
                assert!(
                    may_have_expired
                        || is_released()
                        || timeout(STOP_TIMEOUT, has_stopped).await.is_ok(),
                    "node{node} closed a connection and kept running: {commands:?}"
                );
                break;
            };
            if let Some(error) = replies.iter().find_map(first_error) {
                check_error(
                    error,
                    waited_ms >= timeout_ms,
                    was_serving && is_serving(&machine),
                    stream_count().saturating_sub(streams_before),
                );
                break;
            }
            assert_eq!(replies, expected, "node{node} answered {commands:?} wrongly");
            context.think().await;
        }
    }
}

/// How often the node has closed its clients because it was unfit as a gateway.
fn client_releases(machine: &Machine) -> u64 {
    machine.running_server().map_or(0, |it| it.gateway.forwarder.borrow().stats().client_releases)
}

/// Whether the node refuses new clients, or is closing the current ones.
fn is_unfit(machine: &Machine) -> bool {
    machine.running_server().is_some_and(|it| {
        it.gateway.cluster.fitness.as_member().is_err()
            || it.gateway.forwarder.borrow().is_draining()
    })
}

fn is_same<T>(a: Option<&std::rc::Weak<T>>, b: Option<&std::rc::Weak<T>>) -> bool {
    a.zip(b).is_some_and(|(a, b)| a.ptr_eq(b))
}

async fn until(is_done: impl Fn() -> bool) {
    while !is_done() {
        sleep(RECONNECT_DELAY).await;
    }
}

fn first_error(reply: &Reply) -> Option<&str> {
    reply.as_error().or_else(|| reply.as_slice()?.iter().find_map(first_error))
}

/// Whether the node has loaded its data and is a member of the cluster.
fn is_serving(machine: &Machine) -> bool {
    machine.running_server().is_some_and(|server| {
        !server.shard.loading().rejects_commands() && server.gateway.check_membership().is_ok()
    })
}

fn check_error(error: &str, has_timed_out: bool, is_serving: bool, streams_opened: u64) {
    let is_explained = match error.split(' ').next() {
        _ if ReplyCode::of(error) == Some(ReplyCode::OutcomeUnknown) => has_timed_out,
        Some("TRYAGAIN") => {
            has_timed_out || error == LEADERS_FAILED.as_str() && streams_opened >= 2
        }
        Some("LOADING" | "CLUSTERDOWN") => !is_serving,
        // Memory is full, or a stall has hit a script.
        _ => error.contains("OOM") || error == SCRIPT_TIME_LIMIT.as_str(),
    };
    assert!(is_explained, "a gateway answered with an unexpected error: {error}");
}

/// A client's keys, and the value of its counter.
struct Model {
    counter: String,
    messages: String,
    list: String,
    /// A second counter.
    other: String,
    channel: String,
    db: u16,
    value: i64,
    other_value: i64,
}

impl Model {
    fn new(node: usize, name: &str, channel: String) -> Self {
        let [counter, messages, list, other] = ["counter", "messages", "list", "other"]
            .map(|it| format!("{}{{{node}}}:{name}:{it}", group_prefix(node)));
        let db = group_database(node).unwrap_or(0);
        let other = if db == 0 { format!("spread:{node}:{name}") } else { other };
        Model { counter, messages, list, other, channel, db, value: 0, other_value: 0 }
    }

    /// Returns commands and their replies.
    fn random_pipeline(&mut self, context: &mut Context) -> (Vec<Vec<String>>, Vec<Reply>) {
        let Model { counter, messages, list, other, channel, db, value, other_value } = self;
        let (mut commands, mut replies) = (Vec::new(), Vec::new());
        let mut add = |args: &[&str], reply| {
            commands.push(args.iter().map(ToString::to_string).collect());
            replies.push(reply);
        };
        let bulk = |text: &str| Reply::Bulk(text.into());
        let simple = |text: &str| Reply::Simple(text.into());
        let current = |value: i64| if value == 0 { Reply::Null } else { bulk(&value.to_string()) };
        add(&["SELECT", &db.to_string()], simple("OK"));
        for _ in 0..=context.rng.below(6) {
            let choice = context.rng.below(13);
            *value += i64::from((4..10).contains(&choice));
            match choice {
                10 | 11 => {
                    *other_value += 1;
                    add(&["INCR", other], Reply::Integer(*other_value));
                }
                12 => add(
                    &["MGET", other, counter],
                    Reply::Array(vec![current(*other_value), current(*value)]),
                ),
                0..=2 => add(&["GET", counter], current(*value)),
                3 => {
                    let jobs = &["first", "second", "third"][..=value.rem_euclid(3) as usize];
                    add(&[&["LPUSH", list], jobs].concat(), Reply::Integer(jobs.len() as i64));
                    for job in jobs {
                        add(&["BRPOP", list, "1"], Reply::Array(vec![bulk(list), bulk(job)]));
                    }
                }
                4 => {
                    add(&["EVAL", SCRIPT, "2", counter, messages, channel], Reply::Integer(*value))
                }
                5 => {
                    add(&["MULTI"], simple("OK"));
                    for command in ["GET", "INCR", "GET"] {
                        add(&[command, counter], simple("QUEUED"));
                    }
                    let results =
                        vec![current(*value - 1), Reply::Integer(*value), current(*value)];
                    add(&["EXEC"], Reply::Array(results));
                }
                _ => add(&["INCR", counter], Reply::Integer(*value)),
            }
        }
        (commands, replies)
    }
}

/// Checks that each connection gets the numbers from each writer once and without gaps. They are in
/// order unless their key has migrated.
async fn subscribe(context: &Context, node: usize, sent: &SentMessages) {
    let start_count = || context.machines[node].start_count.get();
    while !context.stop.get() {
        let Some(mut connection) = connect(context, node).await else { continue };
        let started_as = start_count();
        let subscribed =
            timeout(REPLY_TIMEOUT, connection.query(&["SUBSCRIBE", &channel(context)])).await;
        if !matches!(subscribed, Ok(Ok(_))) {
            continue;
        }
        // A gateway that lags delivers some of the earlier messages too.
        let sent_earlier = sent.borrow().clone();
        let last_optional = |key: &str| sent_earlier.get(key).copied().unwrap_or(0);
        // For each key, the first and the highest number, and those between that have yet to arrive.
        let mut numbers = BTreeMap::<String, (u64, u64, BTreeSet<u64>)>::new();
        let has_gap = |(key, (.., missing)): (&String, &(u64, u64, BTreeSet<u64>))| {
            missing.last() > Some(&last_optional(key))
        };
        let mut has_waited = false;
        let is_open = loop {
            let limit = if has_waited { LATE_MESSAGE_TIMEOUT } else { REPLY_TIMEOUT };
            let push = match timeout(limit, connection.receive()).await {
                Ok(Ok(push)) => push,
                Err(_) if !has_waited && context.stop.get() && numbers.iter().any(has_gap) => {
                    has_waited = true;
                    continue;
                }
                // A crashed host sends no reset.
                result => break result.is_err() && start_count() == started_as,
            };
            let message = push.as_slice().and_then(|parts| parts.get(2)?.as_str()?.split_once(' '));
            let (key, number) = message.expect("a message has a key and a number");
            let number: u64 = number.parse().expect("a message has a number");
            let previous = last_optional(key).min(number - 1);
            let (first, last, missing) =
                numbers.entry(key.to_owned()).or_insert((previous + 1, previous, BTreeSet::new()));
            let is_late = missing.remove(&number) || number < *first;
            assert!(
                number == *last + 1 || context.has_several_shards && (is_late || number > *last),
                "node{node}: message {number} of {key} followed {last}"
            );
            missing.extend(*last + 1..number);
            *last = number.max(*last);
        };
        // The writers stop after a period without faults.
        numbers.retain(|key, it| has_gap((key, it)));
        assert!(
            !(is_open && context.stop.get()) || numbers.is_empty(),
            "node{node}: a subscriber has missed messages: {numbers:?}"
        );
    }
}
