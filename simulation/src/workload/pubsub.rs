//! Pub/sub workload: each client publishes numbered messages on any node and subscribes on any
//! other.
//!
//! Messages can be lost under faults. A subscriber must not get one twice, or out of order with the
//! others of the same connection. After recovery, every member must receive messages from the others.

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

/// Publishes until a subscriber on each member has received a message from another member.
pub async fn finish(context: &mut Context) {
    let (addresses, channel) = (context.nodes.all(), format!("{CHANNEL}:{}", context.client));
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

async fn publish(context: &mut Context) {
    let mut client = context.connect();
    let (mut session, mut sequence) = (0, 0);
    while !context.stop.get() {
        sequence += 1;
        if !client.is_connected() {
            session += 1;
        }
        let message = format!("{}/{session} {sequence}", context.client);
        client.pipeline(&[vec!["PUBLISH", CHANNEL, &message]]).await;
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
