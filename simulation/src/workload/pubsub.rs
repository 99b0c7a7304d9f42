//! Pub/sub workload: each client publishes numbered messages through all nodes, and has a subscriber
//! on each.
//!
//! The subscribers check the [delivery](crate::invariants::message_delivery). After recovery, every
//! member must receive messages from the others.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures::future::join_all;
use quoris_client::Connection;
use tokio::time::{Instant, sleep, timeout};
use turmoil::net::TcpStream;

use super::Context;
use crate::client::{connect, connect_to_gateway};
use crate::invariants::message_delivery::{Sent, Subscription};
use crate::nodes::PORT;

pub const CHANNEL: &str = "channel";
/// The message of a script that is rolled back, which no subscriber may receive.
pub const ROLLED_BACK: &str = "rolled-back 0";
/// Longer than the reply to `PUBLISH` waits for other nodes.
const IDLE_TIMEOUT: Duration = Duration::from_millis(300);

/// Runs a publisher and its subscribers until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let (nodes, sent) = (0..context.machines.len(), &RefCell::default());
    let subscribers = join_all(nodes.map(|node| subscribe(context.fork(node as u64), node, sent)));
    tokio::join!(publish(context, sent), subscribers);
}

fn own_channel(context: &Context) -> String {
    format!("{CHANNEL}:{}", context.client)
}

/// Publishes until a subscriber on each member has received a message from another member.
pub async fn finish(context: &mut Context) {
    let (addresses, channel) = (context.nodes.all(), own_channel(context));
    for address in &addresses {
        let choice = context.rng.next_u64() as usize;
        let delivery = async || {
            let mut subscriber = connect(address).await?;
            let info = subscriber.query(&["CLUSTER", "INFO"]).await?;
            let members = subscriber.query(&["CLUSTER", "NODES"]).await?;
            let is_peer = |other: &&String| {
                *other != address
                    && members.as_str().is_some_and(|it| it.contains(&format!(" {other}@")))
            };
            let peers: Vec<_> = addresses.iter().filter(is_peer).collect();
            // A node that was removed or declared lost is never `ok`.
            if peers.is_empty() || !info.as_str().is_some_and(|it| it.contains("cluster_state:ok"))
            {
                return io::Result::Ok(());
            }
            subscriber.query(&["SUBSCRIBE", &channel]).await?;
            let mut publisher = connect(peers[choice % peers.len()]).await?;
            publisher.query(&["PUBLISH", &channel, "final"]).await?;
            subscriber.receive().await.map(drop)
        };
        while !matches!(timeout(3 * IDLE_TIMEOUT, delivery()).await, Ok(Ok(()))) {
            sleep(IDLE_TIMEOUT).await;
        }
    }
}

/// Connects to the node if it is a member.
async fn connect_to(context: &Context, node: usize) -> Option<Connection<TcpStream>> {
    let address = format!("{}:{PORT}", context.machines[node].ip);
    context.nodes.contains(&address).then_some(())?;
    if context.uses_gateway { connect_to_gateway(&address).await } else { connect(&address).await }
        .ok()
}

async fn publish(context: &mut Context, sent: &RefCell<Vec<Sent>>) {
    let (channel, mut connections) = (own_channel(context), BTreeMap::new());
    while !context.stop.get() {
        let node = context.rng.below(context.machines.len() as u64) as usize;
        let machine = &context.machines[node];
        let unawaited = || {
            let messages = machine.running_server()?.gateway.pubsub.unawaited_messages();
            Some((machine.start_count.get(), messages))
        };
        let attempt = async {
            let before = unawaited()?;
            let mut connection = match connections.remove(&node) {
                Some(connection) => connection,
                None => connect_to(context, node).await?,
            };
            let message =
                Sent { node, start_count: before.0, is_answered: false, is_ordered: false };
            let number = sent.borrow().len();
            sent.borrow_mut().push(message);
            connection
                .query(&["PUBLISH", &channel, &number.to_string()])
                .await
                .ok()?
                .as_integer()?;
            let is_ordered = context.uses_gateway && unawaited() == Some(before);
            sent.borrow_mut()[number] = Sent { is_answered: true, is_ordered, ..message };
            connections.insert(node, connection);
            Some(())
        };
        let _ = timeout(IDLE_TIMEOUT, attempt).await;
        // Only a message that follows at once is likely to overtake another.
        if context.rng.percent(80) {
            context.think().await;
        }
    }
}

/// Some subscriptions begin during a fault, and some outlast one.
async fn subscribe(mut context: Context, node: usize, sent: &RefCell<Vec<Sent>>) {
    while !context.stop.get() {
        let deadline = Instant::now() + context.rng.millis(300, 12_000);
        let end = async {
            while !context.stop.get() && Instant::now() < deadline {
                sleep(IDLE_TIMEOUT).await;
            }
        };
        tokio::select! {
            biased;
            _ = receive(&context, node, sent) => {}
            () = end => {}
        }
        sleep(context.rng.millis(50, 1000)).await;
    }
}

/// Checks the messages of one connection until it fails.
async fn receive(context: &Context, node: usize, sent: &RefCell<Vec<Sent>>) -> Option<()> {
    let mut connection = timeout(IDLE_TIMEOUT, connect_to(context, node)).await.ok()??;
    connection.query(&["SUBSCRIBE", &own_channel(context), CHANNEL]).await.ok()?.as_slice()?;
    let mut subscription = Subscription::new(sent.borrow().len());
    connection.receive().await.ok()?;
    loop {
        let push = connection.receive().await.ok()?;
        let message = push.as_slice().and_then(|parts| parts.get(2)?.as_str());
        assert_ne!(message, Some(ROLLED_BACK), "a script's message was never committed");
        let number: usize = message.and_then(|it| it.parse().ok()).expect("a message is a number");
        let sent = sent.borrow();
        let start_count = context.machines[sent[number].node].start_count.get();
        assert_eq!(subscription.receive(number, &sent, start_count), Ok(()), "on node{node}");
    }
}
