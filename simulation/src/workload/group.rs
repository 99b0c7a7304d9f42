//! Consumer group workload: clients add stream entries, read and acknowledge them as a group, and
//! claim entries that other consumers left pending.

use quoris_resp::Reply;

use super::{Context, completion_of, now_ms, parse_number};
use crate::client::{Client, Outcome};
use crate::history::{Completion, Invocation};

const STREAM: &str = "stream:0";
const GROUP: &str = "group";
/// The minimum idle time for claiming an entry, in milliseconds.
pub const IDLE_MS: u64 = 300;

struct Entry {
    id: String,
    value: u64,
}

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut client = context.connect();
    create_group(&mut client).await;
    let mut sequence = 0;
    while !context.stop.get() {
        match context.random.below(10) {
            0..=4 => {
                sequence += 1;
                add(context, &mut client, sequence).await;
            }
            5..=8 => {
                let entries = read(context, &mut client).await;
                // Leave some entries unacknowledged, so that they get claimed.
                for entry in entries.iter().flatten() {
                    if context.random.percent(80) {
                        acknowledge(context, &mut client, entry).await;
                    }
                }
            }
            9 if context.random.percent(20) => {
                read_pending(context, &mut client).await;
            }
            _ => {
                for entry in claim(context, &mut client, IDLE_MS).await.iter().flatten() {
                    acknowledge(context, &mut client, entry).await;
                }
            }
        }
        context.pause().await;
    }
}

/// Delivers and acknowledges all remaining entries, then reads the whole stream.
pub async fn finish(context: &mut Context) {
    let mut client = context.connect();
    create_group(&mut client).await;
    loop {
        let fresh = read(context, &mut client).await;
        let left = claim(context, &mut client, 0).await;
        for entry in fresh.iter().chain(&left).flatten() {
            while !acknowledge(context, &mut client, entry).await {}
        }
        if let (Some([]), Some([])) = (fresh.as_deref(), left.as_deref()) {
            break;
        }
    }
    while !read_pending(context, &mut client).await {}
    while !read_all(context, &mut client).await {}
}

async fn create_group(client: &mut Client) {
    let args = ["XGROUP", "CREATE", STREAM, GROUP, "0", "MKSTREAM"];
    while !matches!(client.request(&args).await, Outcome::Reply(_)) {}
}

async fn add(context: &mut Context, client: &mut Client, sequence: u64) {
    let value = context.unique_value(sequence);
    let pending = context.call(STREAM, Invocation::Append(value));
    let outcome = client.request(&["XADD", STREAM, "*", "value", &value.to_string()]).await;
    context.history.complete(&pending, completion_of(outcome, |_| Completion::Ok));
}

/// Reads new entries with `XREADGROUP`. Returns `None` if the request got no reply.
async fn read(context: &mut Context, client: &mut Client) -> Option<Vec<Entry>> {
    let consumer = context.client.to_string();
    let pending = context.call(STREAM, Invocation::Deliver { at_ms: now_ms() });
    let read = ["XREADGROUP", "GROUP", GROUP, &consumer, "COUNT", "3"];
    let wait: &[&str] = if context.random.percent(50) { &["BLOCK", "200"] } else { &[] };
    let outcome = client.request(&[&read[..], wait, &["STREAMS", STREAM, ">"]].concat()).await;
    let entries = match &outcome {
        Outcome::Reply(Reply::Null) => Some(Vec::new()),
        Outcome::Reply(streams) => Some(entries(element(element(streams, 0), 1))),
        _ => None,
    };
    context.history.complete(&pending, delivered(outcome, entries.as_deref()));
    entries
}

/// Claims entries that have been idle for at least `idle_ms`. Returns `None` if the request got no
/// reply.
async fn claim(context: &mut Context, client: &mut Client, idle_ms: u64) -> Option<Vec<Entry>> {
    let consumer = context.client.to_string();
    let pending = context.call(STREAM, Invocation::Claim { idle_ms, at_ms: now_ms() });
    let idle = idle_ms.to_string();
    let args = ["XAUTOCLAIM", STREAM, GROUP, &consumer, &idle, "0", "COUNT", "10"];
    let outcome = client.request(&args).await;
    let entries = match &outcome {
        Outcome::Reply(reply) => Some(entries(element(reply, 1))),
        _ => None,
    };
    context.history.complete(&pending, delivered(outcome, entries.as_deref()));
    entries
}

/// Sends `XACK` and returns whether a reply arrived.
async fn acknowledge(context: &mut Context, client: &mut Client, entry: &Entry) -> bool {
    let pending = context.call(STREAM, Invocation::Acknowledge(entry.value));
    let outcome = client.request(&["XACK", STREAM, GROUP, &entry.id]).await;
    let is_known = matches!(outcome, Outcome::Reply(_));
    let first = |reply: &Reply| Completion::Acknowledged(*reply == Reply::Integer(1));
    context.history.complete(&pending, completion_of(outcome, first));
    is_known
}

/// Reads the pending entries lists and returns whether a reply arrived.
async fn read_pending(context: &mut Context, client: &mut Client) -> bool {
    let pending = context.call(STREAM, Invocation::ReadPending);
    let outcome = client.request(&["XINFO", "STREAM", STREAM, "FULL", "COUNT", "0"]).await;
    let is_read = matches!(outcome, Outcome::Reply(_));
    let owners = |reply: &Reply| {
        let group = element(field(reply, "groups"), 0);
        let consumers = field(group, "consumers").as_slice().expect("consumers are a list");
        Completion::Pending { group: ids(group), consumers: consumers.iter().map(ids).collect() }
    };
    context.history.complete(&pending, completion_of(outcome, owners));
    is_read
}

/// Returns the IDs of the pending entries of a group or consumer.
fn ids(owner: &Reply) -> Vec<String> {
    let entries = field(owner, "pending").as_slice().expect("what is pending is a list").iter();
    entries.map(|entry| element(entry, 0).as_str().expect("an id is a text").to_owned()).collect()
}

/// Looks up `name` in a flat array of names and values.
fn field<'a>(reply: &'a Reply, name: &str) -> &'a Reply {
    let args = reply.as_slice().expect("names and values");
    let place = args.iter().position(|word| word.as_str() == Some(name));
    &args[place.expect("the field is present") + 1]
}

async fn read_all(context: &mut Context, client: &mut Client) -> bool {
    let pending = context.call(STREAM, Invocation::ReadLists);
    let outcome = client.request(&["XRANGE", STREAM, "-", "+"]).await;
    let is_read = matches!(outcome, Outcome::Reply(_));
    let values = |reply: &Reply| {
        Completion::Lists(vec![entries(reply).iter().map(|entry| entry.value).collect()])
    };
    context.history.complete(&pending, completion_of(outcome, values));
    is_read
}

fn delivered(outcome: Outcome, entries: Option<&[Entry]>) -> Completion {
    let entries = entries.unwrap_or_default();
    let values = entries.iter().map(|entry| entry.value).collect();
    completion_of(outcome, |_| Completion::Delivered { values, at_ms: now_ms() })
}

/// Parses stream entries of the form `[id, [field, value]]`.
fn entries(reply: &Reply) -> Vec<Entry> {
    let entries = reply.as_slice().expect("entries come in an array").iter();
    entries
        .map(|entry| Entry {
            id: element(entry, 0).as_str().expect("an id is a text").to_owned(),
            value: parse_number(element(element(entry, 1), 1)).expect("only numbers are added"),
        })
        .collect()
}

fn element(reply: &Reply, at: usize) -> &Reply {
    &reply.as_slice().expect("the reply is an array")[at]
}
