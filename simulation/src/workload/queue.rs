//! Queue workload: producers push, and consumers pop with blocking commands. Some consumers
//! disconnect while blocked.

use std::time::Duration;

use quoris_resp::Reply;

use super::across_shards::wait_for_wakeup;
use super::{Context, completion_of, now_ms, parse_number};
use crate::client::{Client, Outcome};
use crate::history::{Completion, Invocation};

/// The hash tag of all queues, and their key in the history.
const QUEUES: &str = "{queue}";
/// The commands for each shared queue. All queues are FIFO.
const COMMANDS: [QueueCommands; 3] = [
    QueueCommands { push: "LPUSH", blocking_pop: "BRPOP", pop: "RPOP", side: "RIGHT" },
    QueueCommands { push: "RPUSH", blocking_pop: "BLPOP", pop: "LPOP", side: "LEFT" },
    QueueCommands { push: "RPUSH", blocking_pop: "BLPOP", pop: "LPOP", side: "LEFT" },
];
/// How long a client waits for a reply beyond the command's own timeout.
const REPLY_GRACE: Duration = Duration::from_secs(2);

/// The commands that push to and pop from one queue.
struct QueueCommands {
    push: &'static str,
    blocking_pop: &'static str,
    pop: &'static str,
    /// The end to pop from, as an argument of `BLMPOP`.
    side: &'static str,
}

/// Runs one producer and two consumers until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let [mut first, mut second] = [context.fork(1), context.fork(2)];
    tokio::join!(produce(context), consume(&mut first), consume(&mut second));
}

/// Drains the queues.
pub async fn finish(context: &mut Context) {
    if context.spans_shards {
        wait_for_wakeup(context).await;
    }
    let mut client = context.connect();
    for (queue, commands) in COMMANDS.iter().enumerate() {
        let key = context.key_in(QUEUES, queue);
        while !pop(context, &mut client, &[commands.pop, &key], REPLY_GRACE).await {}
    }
}

async fn produce(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        let queue = context.rng.below(COMMANDS.len() as u64) as usize;
        let value = context.next_value();
        let operation =
            context.record_invocation(QUEUES, Invocation::Push { queue, value, at_ms: now_ms() });
        let args = [COMMANDS[queue].push, &context.key_in(QUEUES, queue), &value.to_string()];
        let outcome = client.request(&context.maybe_in_script(&args)).await;
        context.record_outcome(&operation, outcome, |_| Completion::Ok);
        context.think().await;
    }
}

async fn consume(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        let timeout = context.rng.millis(1, 900);
        let waits_for_reply = context.rng.percent(85);
        let client_timeout = if waits_for_reply { timeout + REPLY_GRACE } else { timeout / 2 };
        let seconds = timeout.as_secs_f64().to_string();
        let queue = context.rng.below(COMMANDS.len() as u64) as usize;
        let (commands, name) = (&COMMANDS[queue], context.key_in(QUEUES, queue));
        match context.rng.below(10) {
            0 => pop(context, &mut client, &[commands.pop, &name], REPLY_GRACE).await,
            1 | 2 => {
                let args = ["BLMPOP", &seconds, "1", &name, commands.side];
                pop(context, &mut client, &args, client_timeout).await
            }
            3 | 4 => {
                let [first, second, empty] = [1, 2, 3].map(|it| context.key_in(QUEUES, it));
                let args = ["BLPOP", &empty, &first, &second, &seconds];
                pop(context, &mut client, &args, client_timeout).await
            }
            _ => {
                pop(context, &mut client, &[commands.blocking_pop, &name, &seconds], client_timeout)
                    .await
            }
        };
    }
}

/// Sends a pop command and returns whether the queue was empty.
async fn pop(
    context: &mut Context,
    client: &mut Client,
    args: &[&str],
    client_timeout: Duration,
) -> bool {
    let operation = context.record_invocation(QUEUES, Invocation::Pop);
    let outcome = client.request_with_timeout(args, client_timeout).await;
    let is_empty = outcome == Outcome::Reply(Reply::Null);
    let completion = match completion_of(outcome, |reply| parse_pop(args[1], reply)) {
        // A gateway may be unable to tell the leader that its client has disconnected.
        Completion::Unknown if !context.uses_gateway => {
            Completion::Disconnected { at_ms: now_ms() }
        }
        completion => completion,
    };
    context.history.record_completion(&operation, completion);
    is_empty
}

/// Parses the reply to a pop of queue `key`. Blocking pops also return the queue's name, and
/// `BLMPOP` returns a list of items.
fn parse_pop(key: &str, reply: &Reply) -> Completion {
    let (key, item) = match reply {
        Reply::Null => return Completion::Popped(None),
        Reply::Array(pair) => (pair[0].as_str().expect("a queue has a name"), &pair[1]),
        item => (key, item),
    };
    let item = item.as_slice().map_or(item, |items| &items[0]);
    let queue = (0..COMMANDS.len())
        .find(|queue| key.ends_with(&queue.to_string()))
        .expect("the key is one of the queues");
    Completion::Popped(Some((queue, parse_number(item).expect("only numbers are pushed"))))
}
