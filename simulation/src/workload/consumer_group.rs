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
    while !context.stop.get() {
        match context.rng.below(10) {
            0..=4 => add(context, &mut client).await,
            5..=8 => {
                let entries = read(context, &mut client).await;
                // Leave some entries unacknowledged, so that they get claimed.
                for entry in entries.iter().flatten() {
                    if context.rng.percent(80) {
                        acknowledge(context, &mut client, entry).await;
                    }
                }
            }
            9 if context.rng.percent(20) => {
                read_pending(context, &mut client).await;
            }
            _ => {
                for entry in claim(context, &mut client, IDLE_MS).await.iter().flatten() {
                    acknowledge(context, &mut client, entry).await;
                }
            }
        }
        context.think().await;
    }
}

/// Delivers and acknowledges all remaining entries, then reads the whole stream.
pub async fn finish(context: &mut Context) {
    let mut client = context.connect();
    create_group(&mut client).await;
    loop {
        let new_entries = read(context, &mut client).await;
        let claimed = claim(context, &mut client, 0).await;
        for entry in new_entries.iter().chain(&claimed).flatten() {
            while !acknowledge(context, &mut client, entry).await {}
        }
        if let (Some([]), Some([])) = (new_entries.as_deref(), claimed.as_deref()) {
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

async fn add(context: &mut Context, client: &mut Client) {
    let value = context.next_value();
    let operation = context.record_invocation(STREAM, Invocation::Append(value));
    let outcome = client.request(&["XADD", STREAM, "*", "value", &value.to_string()]).await;
    context.record_outcome(&operation, outcome, |_| Completion::Ok);
}

/// Reads new entries with `XREADGROUP`. Returns `None` if the request got no reply.
async fn read(context: &mut Context, client: &mut Client) -> Option<Vec<Entry>> {
    let consumer = context.client.to_string();
    let operation = context.record_invocation(STREAM, Invocation::Deliver { at_ms: now_ms() });
    let read_args = ["XREADGROUP", "GROUP", GROUP, &consumer, "COUNT", "3"];
    let block_args: &[&str] = if context.rng.percent(50) { &["BLOCK", "200"] } else { &[] };
    let outcome =
        client.request(&[&read_args[..], block_args, &["STREAMS", STREAM, ">"]].concat()).await;
    let entries = match &outcome {
        Outcome::Reply(Reply::Null) => Some(Vec::new()),
        Outcome::Reply(streams) => Some(parse_entries(element(element(streams, 0), 1))),
        _ => None,
    };
    context.history.record_completion(&operation, delivery_completion(outcome, entries.as_deref()));
    entries
}

/// Claims entries that have been idle for at least `idle_ms`. Returns `None` if the request got no
/// reply.
async fn claim(context: &mut Context, client: &mut Client, idle_ms: u64) -> Option<Vec<Entry>> {
    let consumer = context.client.to_string();
    let operation =
        context.record_invocation(STREAM, Invocation::Claim { idle_ms, at_ms: now_ms() });
    let idle = idle_ms.to_string();
    let args = ["XAUTOCLAIM", STREAM, GROUP, &consumer, &idle, "0", "COUNT", "10"];
    let outcome = client.request(&args).await;
    let entries = match &outcome {
        Outcome::Reply(reply) => Some(parse_entries(element(reply, 1))),
        _ => None,
    };
    context.history.record_completion(&operation, delivery_completion(outcome, entries.as_deref()));
    entries
}

/// Sends `XACK` and returns whether a reply arrived.
async fn acknowledge(context: &mut Context, client: &mut Client, entry: &Entry) -> bool {
    let operation = context.record_invocation(STREAM, Invocation::Acknowledge(entry.value));
    let outcome = client.request(&["XACK", STREAM, GROUP, &entry.id]).await;
    let to_completion = |reply: &Reply| Completion::Acknowledged(*reply == Reply::Integer(1));
    context.record_outcome(&operation, outcome, to_completion)
}

/// Reads the pending entries lists and returns whether a reply arrived.
async fn read_pending(context: &mut Context, client: &mut Client) -> bool {
    let operation = context.record_invocation(STREAM, Invocation::ReadPending);
    let outcome = client.request(&["XINFO", "STREAM", STREAM, "FULL", "COUNT", "0"]).await;
    context.record_outcome(&operation, outcome, |reply| {
        let group = element(field(reply, "groups"), 0);
        let consumers = field(group, "consumers").as_slice().expect("consumers are a list");
        Completion::Pending {
            group: pending_ids(group),
            consumers: consumers.iter().map(pending_ids).collect(),
        }
    })
}

/// Returns the IDs of the pending entries of a group or consumer.
fn pending_ids(owner: &Reply) -> Vec<String> {
    let entries =
        field(owner, "pending").as_slice().expect("the pending entries are an array").iter();
    entries.map(|entry| element(entry, 0).as_str().expect("an ID is a string").to_owned()).collect()
}

/// Looks up `name` in a flat array of names and values.
fn field<'a>(reply: &'a Reply, name: &str) -> &'a Reply {
    let items = reply.as_slice().expect("the reply is an array of names and values");
    let position = items.iter().position(|item| item.as_str() == Some(name));
    &items[position.expect("the field is present") + 1]
}

/// Reads the whole stream and returns whether a reply arrived.
async fn read_all(context: &mut Context, client: &mut Client) -> bool {
    let operation = context.record_invocation(STREAM, Invocation::ReadLists);
    let outcome = client.request(&["XRANGE", STREAM, "-", "+"]).await;
    context.record_outcome(&operation, outcome, |reply| {
        Completion::Lists(vec![parse_entries(reply).iter().map(|entry| entry.value).collect()])
    })
}

fn delivery_completion(outcome: Outcome, entries: Option<&[Entry]>) -> Completion {
    let entries = entries.unwrap_or_default();
    let values = entries.iter().map(|entry| entry.value).collect();
    completion_of(outcome, |_| Completion::Delivered { values, at_ms: now_ms() })
}

/// Parses stream entries of the form `[id, [field, value]]`.
fn parse_entries(reply: &Reply) -> Vec<Entry> {
    let entries = reply.as_slice().expect("entries come in an array").iter();
    entries
        .map(|entry| Entry {
            id: element(entry, 0).as_str().expect("an ID is a string").to_owned(),
            value: parse_number(element(element(entry, 1), 1)).expect("only numbers are added"),
        })
        .collect()
}

fn element(reply: &Reply, index: usize) -> &Reply {
    &reply.as_slice().expect("the reply is an array")[index]
}
