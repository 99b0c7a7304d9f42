//! Drops `TEMPORARY` indexes and their documents once they have been idle for their limit.
//!
//! Each shard's leader knows when it has last searched an index, and notices changes of its documents
//! when it is asked. The leader of the first shard asks all of them, so an index can outlive its limit
//! but never ends sooner. Neither searches nor writes cost a change of the topology.
//!
//! A shard stops deleting if a client writes to the index meanwhile. The index is dropped all the same,
//! because it has lost documents.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::Result;
use quoris_env::next_tick;
use quoris_types::Term;
use tokio::time::Instant;

use super::coordinator::{REPLACED, delete_all, run_step};
use super::definitions::drop_all;
use super::parts::Step;
use crate::server::Server;

const TICK: Duration = Duration::from_secs(1);
/// The shards are asked this often within the limit of an index.
const CHECKS_PER_LIMIT: u32 = 8;
const CHECK_INTERVAL_MAX: Duration = Duration::from_hours(1);

/// The last use of each temporary index on the shard that this node leads, by its ID.
#[derive(Default)]
pub(crate) struct Uses(RefCell<BTreeMap<u64, Use>>);

#[derive(Clone, Copy)]
pub(super) struct Use {
    /// A new leader does not know the earlier uses, so its term counts as a change.
    term: Term,
    changes: u64,
    /// When the above were first seen.
    pub(super) changed_at: Instant,
    searched_at: Instant,
}

impl Use {
    pub(super) fn idle_time(self) -> Duration {
        self.changed_at.max(self.searched_at).elapsed()
    }
}

impl Uses {
    /// `changes` is the number that the index has had.
    pub(super) fn observe(&self, id: u64, term: Term, changes: u64) -> Use {
        let (now, mut uses) = (Instant::now(), self.0.borrow_mut());
        let new = Use { term, changes, changed_at: now, searched_at: now };
        let last = uses.entry(id).or_insert(new);
        if (last.term, last.changes) != (term, changes) {
            *last = new;
        }
        *last
    }

    pub(super) fn note_search(&self, id: u64) {
        self.0.borrow_mut().entry(id).and_modify(|last| last.searched_at = Instant::now());
    }

    /// For the keys that the end of an index has deleted.
    pub(super) fn ignore_changes(&self, id: u64, count: u64) {
        self.0.borrow_mut().entry(id).and_modify(|last| last.changes += count);
    }

    pub(super) fn forget(&self, id: u64) {
        self.0.borrow_mut().remove(&id);
    }
}

struct Temporary {
    db: u16,
    name: Vec<u8>,
    limit: Duration,
    check_at: Instant,
    /// Whether the deletion of its documents has begun.
    has_expired: bool,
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
            server.search.uses.0.borrow_mut().retain(|id, _| indexes.contains_key(id));
        }
        if indexes.is_empty() && changes.changed().await.is_err() {
            return;
        }
        for (id, index) in &mut indexes {
            if !is_responsible(&server) {
                index.has_expired = false;
            } else if Instant::now() >= index.check_at
                && let Err(error) = check(&server, *id, index).await
                && error != REPLACED
            {
                let name = quoris_resp::excerpt(&index.name);
                tracing::debug!(index = %name, %error, "failed to expire a temporary index");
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
        let new = Temporary { db, name, limit, check_at, has_expired: false };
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
    let (target, asked_at) = ((index.db, &index.name[..], id), Instant::now());
    if !index.has_expired {
        index.check_at = asked_at + (index.limit / CHECKS_PER_LIMIT).min(CHECK_INTERVAL_MAX);
        let outputs = run_step(server, target, Step::IdleTime).await?.outputs;
        let idle_ms =
            outputs.iter().map(|it| it.first_chunk().map_or(0, |it| u64::from_be_bytes(*it)));
        // The shards answer at different times, and must have been idle together.
        if Duration::from_millis(idle_ms.min().unwrap_or(0)) < index.limit + asked_at.elapsed() {
            return Ok(());
        }
        (index.has_expired, index.check_at) = (true, asked_at);
    }
    delete_all(server, target, Step::Expire).await?;
    drop_all(server, &[id]).await?;
    tracing::info!(index = %quoris_resp::excerpt(&index.name), "dropped an idle temporary index");
    Ok(())
}
