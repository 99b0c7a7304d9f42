//! Queue workload: producers push, and consumers pop with blocking commands. Some consumers
//! disconnect while blocked.

use std::time::Duration;

use quoris_resp::Reply;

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
    side: &'static str,
}

/// Runs one producer and two consumers until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let [mut one, mut other] = [context.fork(1), context.fork(2)];
    tokio::join!(produce(context), consume(&mut one), consume(&mut other));
}

/// Drains the queues.
pub async fn finish(context: &mut Context) {
    let mut client = context.connect();
    for (queue, words) in COMMANDS.iter().enumerate() {
        while !pop(context, &mut client, &[words.pop, &name(queue)], REPLY_GRACE).await {}
    }
}

async fn produce(context: &mut Context) {
    let mut client = context.connect();
    let mut sequence = 0;
    while !context.stop.get() {
        let queue = context.random.below(COMMANDS.len() as u64) as usize;
        sequence += 1;
        let value = context.unique_value(sequence);
        let pending = context.call(QUEUES, Invocation::Push { queue, value, at_ms: now_ms() });
        let words = [COMMANDS[queue].push, &name(queue), &value.to_string()];
        let outcome = client.request(&words).await;
        context.history.complete(&pending, completion_of(outcome, |_| Completion::Ok));
        context.pause().await;
    }
}

async fn consume(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        let timeout = context.random.millis(1, 900);
        let waits_for_reply = context.random.percent(85);
        let client_timeout = if waits_for_reply { timeout + REPLY_GRACE } else { timeout / 2 };
        let seconds = timeout.as_secs_f64().to_string();
        let queue = context.random.below(COMMANDS.len() as u64) as usize;
        let (words, name) = (&COMMANDS[queue], name(queue));
        match context.random.below(10) {
            0 => pop(context, &mut client, &[words.pop, &name], REPLY_GRACE).await,
            1 | 2 => {
                let words = ["BLMPOP", &seconds, "1", &name, words.side];
                pop(context, &mut client, &words, client_timeout).await
            }
            3 | 4 => {
                let words = ["BLPOP", "{queue}:1", "{queue}:2", &seconds];
                pop(context, &mut client, &words, client_timeout).await
            }
            _ => {
                pop(context, &mut client, &[words.blocking_pop, &name, &seconds], client_timeout)
                    .await
            }
        };
    }
}

/// Sends a pop command and returns whether the queue was empty.
async fn pop(
    context: &mut Context,
    client: &mut Client,
    words: &[&str],
    client_timeout: Duration,
) -> bool {
    let pending = context.call(QUEUES, Invocation::Pop);
    let outcome = client.request_with_timeout(words, client_timeout).await;
    let is_empty = outcome == Outcome::Reply(Reply::Null);
    let completion = match completion_of(outcome, |reply| popped(words[1], reply)) {
        Completion::Unknown => Completion::Disconnected { at_ms: now_ms() },
        completion => completion,
    };
    context.history.complete(&pending, completion);
    is_empty
}

/// Parses the reply to a pop of queue `key`. Blocking pops also return the queue's name, and
/// `BLMPOP` returns a list of items.
fn popped(key: &str, reply: &Reply) -> Completion {
    let (key, item) = match reply {
        Reply::Null => return Completion::Popped(None),
        Reply::Array(both) => (both[0].as_str().expect("a queue has a name"), &both[1]),
        item => (key, item),
    };
    let item = item.as_slice().map_or(item, |items| &items[0]);
    let queue = (0..COMMANDS.len()).find(|queue| name(*queue) == key).expect("it was asked for");
    Completion::Popped(Some((queue, parse_number(item).expect("only numbers are pushed"))))
}

fn name(queue: usize) -> String {
    format!("{QUEUES}:{queue}")
}
