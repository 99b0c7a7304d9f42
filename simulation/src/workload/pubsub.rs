//! Pub/sub workload: each client publishes numbered messages on any node and subscribes on any
//! other.
//!
//! Messages can be lost under faults. A subscriber must not get one twice, or out of order with the
//! others of the same connection. After recovery, a message must reach a subscriber on every node.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quoris_client::Connection;
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use super::Context;
use crate::client::connect;

pub const CHANNEL: &str = "channel";
/// The message of a script that is rolled back, which no subscriber may receive.
pub const ROLLED_BACK: &str = "rolled-back 0";
/// A subscriber moves to another node after this long without a message.
const IDLE_TIMEOUT: Duration = Duration::from_millis(300);

/// Runs a publisher and a subscriber until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut subscriber = context.fork(1);
    tokio::join!(publish(context), receive(&mut subscriber));
}

/// Publishes until a subscriber on each node has received a message.
pub async fn finish(context: &mut Context) {
    let mut publisher = context.connect();
    for address in context.nodes.all() {
        loop {
            let delivery = async {
                let mut subscriber = subscribe(&address).await?;
                publisher.pipeline(&[vec!["PUBLISH", CHANNEL, "0/0 0"]]).await;
                subscriber.receive().await
            };
            if let Ok(Ok(_)) = timeout(10 * IDLE_TIMEOUT, delivery).await {
                break;
            }
            publisher.switch_to_next_node();
            sleep(IDLE_TIMEOUT).await;
        }
    }
}

async fn publish(context: &mut Context) {
    let mut client = context.connect();
    let (mut session, mut sequence) = (0, 0);
    while !context.stop.get() {
        sequence += 1;
        let connection = client.connection_number();
        let message = format!("{}/{session} {sequence}", context.client);
        let is_sent = client.pipeline(&[vec!["PUBLISH", CHANNEL, &message]]).await.is_some();
        if !is_sent || client.connection_number() != connection {
            session += 1;
        }
        context.think().await;
    }
}

async fn receive(context: &mut Context) {
    while !context.stop.get() {
        let address = context.rng.choose(&context.nodes.all()).clone();
        let Ok(Ok(mut subscriber)) = timeout(IDLE_TIMEOUT, subscribe(&address)).await else {
            sleep(IDLE_TIMEOUT).await;
            continue;
        };
        let mut last_by_session = BTreeMap::new();
        while let Ok(Ok(push)) = timeout(IDLE_TIMEOUT, subscriber.receive()).await {
            let message = push.as_slice().and_then(|parts| parts.get(2)?.as_str());
            assert_ne!(message, Some(ROLLED_BACK), "a script's message was never committed");
            let message = message.and_then(|text| text.split_once(' '));
            let (session, sequence) = message.expect("a message has a session and a number");
            let sequence: u64 = sequence.parse().expect("a message has a number");
            let last = last_by_session.insert(session.to_owned(), sequence);
            assert!(last < Some(sequence), "message {sequence} of {session} followed {last:?}");
        }
    }
}

async fn subscribe(address: &str) -> io::Result<Connection<TcpStream>> {
    let mut connection = connect(address).await?;
    connection.query(&["SUBSCRIBE", CHANNEL]).await?;
    Ok(connection)
}
