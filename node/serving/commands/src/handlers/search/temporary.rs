//! Drops `TEMPORARY` indexes and their documents once they have been idle for their limit.
//!
//! Each shard's leader knows when it has last searched an index, and notices writes to its documents
//! when it is asked. The leader of the first shard asks all of them, so an index can outlive its limit
//! but never ends sooner. Neither searches nor writes cost a change of the topology.
//!
//! An index has *ended* once any shard has begun to delete its documents. That shard refuses searches,
//! which would be incomplete. No shard deletes anything after a client has written to the index there.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::Result;
use quoris_env::next_tick;
use tokio::time::Instant;

use super::NOT_CURRENT;
use super::coordinator::{REPLACED, delete_all, run_step};
use super::definitions::drop_all;
use super::parts::Step;
use crate::index_uses::HAS_ENDED;
use crate::server::Server;

const TICK: Duration = Duration::from_secs(1);
/// The shards are asked this often within the limit of an index.
const CHECKS_PER_LIMIT: u32 = 8;
const CHECK_INTERVAL_MAX: Duration = Duration::from_hours(1);

struct Temporary {
    db: u16,
    name: Vec<u8>,
    limit: Duration,
    check_at: Instant,
}

/// Runs until dropped.
pub(crate) async fn run(server: Rc<Server>) {
    let view = &server.gateway.cluster.view;
    let (mut changes, mut version, mut indexes) = (view.changes(), None, BTreeMap::new());
    loop {
        // Waiting first bounds the work of many changes.
        next_tick(TICK).await;
        changes.mark_unchanged();
        let current = Some(view.topology().indexes().version());
        if std::mem::replace(&mut version, current) != current {
            indexes = temporary_indexes(&server, indexes);
            server.search.uses.retain(|id| indexes.contains_key(&id));
        }
        if indexes.is_empty() && changes.changed().await.is_err() {
            return;
        }
        for (id, index) in &mut indexes {
            if Instant::now() >= index.check_at
                && is_responsible(&server)
                && let Err(error) = check(&server, *id, index).await
                && error != REPLACED
            {
                let name = quoris_resp::excerpt(&index.name);
                tracing::warn!(index = %name, %error, "failed to check or expire a temporary index");
            }
        }
    }
}

/// Returns those of the topology by their IDs, and takes what is `known` about them.
fn temporary_indexes(
    server: &Server,
    mut known: BTreeMap<u64, Temporary>,
) -> BTreeMap<u64, Temporary> {
    let topology = server.gateway.cluster.view.topology();
    let indexes = topology.indexes().records().filter_map(|record| {
        let limit = server.shard.index_definition(record).ok()?.idle_limit()?;
        let (db, name, check_at) = (record.db, record.name.0.clone(), Instant::now());
        let new = Temporary { db, name, limit, check_at };
        Some((record.id, known.remove(&record.id).unwrap_or(new)))
    });
    indexes.collect()
}

/// The keys of a replica of another server are not its own to delete.
fn is_responsible(server: &Server) -> bool {
    let cluster = &server.gateway.cluster;
    let assignments = server.search.assignments(&cluster.view.topology());
    let leader = assignments.first().and_then(|first| cluster.leaders.leader_of(first.shard));
    leader == Some(cluster.view.local_id()) && !server.gateway.routing.has_master()
}

async fn check(server: &Server, id: u64, index: &mut Temporary) -> Result {
    let target = (index.db, &index.name[..], id);
    index.check_at = Instant::now() + (index.limit / CHECKS_PER_LIMIT).min(CHECK_INTERVAL_MAX);
    loop {
        let asked_at = Instant::now();
        let outputs = run_step(server, target, Step::IdleTime).await?.outputs;
        let reports =
            outputs.iter().map(|it| it.first_chunk().map_or(0, |it| u64::from_be_bytes(*it)));
        let has_ended = reports.clone().max() == Some(HAS_ENDED);
        // The shards answer at different times, and must have been idle together.
        if !has_ended
            && Duration::from_millis(reports.min().unwrap_or(0)) < index.limit + asked_at.elapsed()
        {
            return Ok(());
        }
        index.check_at = asked_at;
        // An index that cannot be dropped must keep its documents.
        let proposer = &server.gateway.cluster.proposer;
        if !proposer.catch_up_on_records(&proposer.quorum_deadline()).await {
            return Err(NOT_CURRENT);
        }
        // A search can still save the index, so only the next reports tell whether it has ended.
        delete_all(server, target, Step::Expire).await?;
        if has_ended {
            break;
        }
    }
    drop_all(server, &[id]).await?;
    tracing::info!(index = %quoris_resp::excerpt(&index.name), "dropped an idle temporary index");
    Ok(())
}
