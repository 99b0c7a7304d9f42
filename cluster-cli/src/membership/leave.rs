//! Taking nodes out of a cluster for good. They may be dead.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{
    args::Pace,
    client::Client,
    failure::{Failure, Outcome},
    progress::Progress,
    survey::{fields, number},
    view::Member,
    wire::Connection,
};

const POLL_EVERY: Duration = Duration::from_millis(200);

/// Takes them out one after the other; the nodes refuse what would cost a shard its majority. When this
/// returns they may be switched off.
pub async fn forget(
    client: &mut Client,
    nodes: &[&Member],
    timeout: Duration,
    pace: &Pace,
) -> Outcome {
    let mut progress = Progress::new(pace.output.json);
    for node in nodes {
        progress.step(format!("taking {} out", node.address));
        client.part_with(&node.address);
        ask_to_forget(client, node, timeout).await?;
        wait_until_out(client, node, timeout).await?;
    }
    progress.finish();
    Ok(())
}

async fn ask_to_forget(client: &mut Client, node: &Member, timeout: Duration) -> Outcome {
    let deadline = Instant::now() + timeout;
    let mut backoff = crate::retry::backoff();
    loop {
        let Err(failure) = client.call(&["CLUSTER", "FORGET", &node.id]).await else {
            return Ok(());
        };
        let reason = failure.to_string();
        if reason.contains("forget myself") {
            // It was known by another name for its address.
            client.ask_another();
        } else if !reason.contains("takes part in a migration") {
            // A move that has just been decided is cleaned up first.
            return Err(failure);
        }
        if Instant::now() >= deadline {
            return Err(failure);
        }
        sleep(backoff.next_delay()).await;
    }
}

async fn wait_until_out(client: &mut Client, node: &Member, timeout: Duration) -> Outcome {
    let deadline = Instant::now() + timeout;
    while client.view().await?.home_of(&node.id).is_some()
        || is_needed(client, node).await.unwrap_or(false)
    {
        if Instant::now() >= deadline {
            return Err(Failure::unfinished(format!(
                "{} is still on its way out and has to keep running; the cluster goes on by itself, \
                 see `cluster-cli status`",
                node.address
            )));
        }
        sleep(POLL_EVERY).await;
    }
    Ok(())
}

/// Whether the node runs, and a group may still need its vote to go on without it.
async fn is_needed(client: &Client, node: &Member) -> Outcome<bool> {
    let mut connection = Connection::open(&node.endpoint(), client.password()).await?;
    let info = fields(&connection.call(&["CLUSTER", "INFO"]).await?);
    Ok(number(&info, "cluster_node_released") == Some(0))
}
