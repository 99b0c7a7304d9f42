//! Records the keys that existed before their feed.
//!
//! The leaders are scanned one by one, so a key that moves to a scanned shard would be missed. The
//! scan is therefore repeated until no key has moved. A second record of a key does no harm, because
//! a record describes the key's state.

use std::time::Duration;

use quoris_types::feed::Feed;
use tokio::time::sleep;

use crate::{
    connect::{ReplyExt as _, naming::shard_letter},
    error::{CliError, CliResult},
    import::scan::Scan,
    slots::colocate,
    terminal::Progress,
    view::View,
    writer::{Request, Writer},
};

/// About the size of a record with the largest value.
const RECORD_BYTES: u64 = 5 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the number of records in the last pass.
pub async fn record(feed: &Feed, cluster: &mut Writer, progress: &mut Progress) -> CliResult<u64> {
    let (mut view, mut placement) = fetch_placement(cluster).await?;
    loop {
        let count = record_once(feed, &view, cluster, progress).await?;
        let before = placement;
        (view, placement) = fetch_placement(cluster).await?;
        if placement == before {
            return Ok(count);
        }
    }
}

/// Returns the shards, and two numbers of which one rises whenever keys move.
async fn fetch_placement(cluster: &Writer) -> CliResult<(View, [u64; 2])> {
    let mut node = cluster.connect().await?;
    let colocation = colocate::fetch_rules(&mut node).await?;
    if let Some(scope) = colocation.pending {
        return Err(CliError::aborted(format!("the colocation rule for {scope} is being changed")));
    }
    let info = node.call(&["CLUSTER", "INFO"]).await?.text().unwrap_or_default();
    let epoch = info.lines().find_map(|line| line.strip_prefix("cluster_current_epoch:"));
    let epoch = epoch.and_then(|text| text.parse().ok());
    let epoch = epoch.ok_or_else(|| CliError::aborted("CLUSTER INFO has no epoch"))?;
    Ok((node.view().await?, [epoch, colocation.version]))
}

async fn record_once(
    feed: &Feed,
    view: &View,
    cluster: &mut Writer,
    progress: &mut Progress,
) -> CliResult<u64> {
    let mut count = 0;
    for (index, shard) in view.shards.iter().enumerate().filter(|(_, it)| !it.slots.is_empty()) {
        progress.step(format!("recording the keys of shard {}", shard_letter(index)));
        let leader =
            shard.leader().ok_or_else(|| CliError::unreachable("a shard has no leader"))?;
        let mut node = cluster.connect_to(&leader.endpoint()).await?;
        colocate::allow_colocated_keys(&mut node).await?;
        let mut scan = Scan::new(node).await?.only_database(feed.db);
        while let Some(keys) = scan.next().await? {
            let covered: Vec<_> = keys.iter().filter(|(db, key)| feed.covers(*db, key)).collect();
            for batch in covered.chunks((feed.stream_bytes_max / 8 / RECORD_BYTES).max(1) as usize)
            {
                await_room(feed, cluster, progress).await?;
                let requests = batch.iter().map(|(db, key)| {
                    Request::for_key(key, *db, &[b"FEED.RECORD", key, feed.name.as_bytes()])
                });
                let replies = cluster.send_with_retry(requests.collect()).await?;
                count += replies.iter().filter(|it| it.as_integer() == Some(1)).count() as u64;
            }
        }
    }
    Ok(count)
}

/// Leaves half of the stream to the writes of applications.
async fn await_room(feed: &Feed, cluster: &mut Writer, progress: &mut Progress) -> CliResult {
    let command: [&[u8]; 3] = [b"MEMORY", b"USAGE", &feed.stream];
    loop {
        let request = Request::for_key(&feed.stream, feed.db, &command);
        let usage = cluster.send_with_retry(vec![request]).await?[0].as_integer();
        if (usage.unwrap_or(0) as u64) < feed.stream_bytes_max / 2 {
            return Ok(());
        }
        progress.step("the stream is half full; waiting for its consumers");
        sleep(POLL_INTERVAL).await;
    }
}
