//! Linearizable reads of a search index on the leader.
//!
//! A search passes the checks of any read: the lease, the slots, the committed state and pending
//! expiries. It then gets the [index](crate::indexes) of exactly the state that it has checked, which
//! has every write that was acknowledged before it began. Nothing that happens to the shard afterward
//! changes that index.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quoris_engine::{Engine, SlotSet};
use quoris_search::{Definition, Index};
use quoris_shard_api::{Frontend, Leadership as _};
use tokio::time::{Instant, sleep};

use crate::background_writes::removal_payload;
use crate::clients::{Clients as _, ShardLock};
use crate::indexes::{IndexState, SearchIndexes, View};
use crate::service::Service;

/// A search waits for a build at most this long, and its coordinator then asks again.
const BUILD_WAIT_MAX: Duration = Duration::from_millis(250);
const BUILD_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// If more keys have expired, a search waits for all locks instead of looking for theirs.
const EXPIRED_KEYS_MAX: usize = 1024;

/// The part of an index that a request reads.
pub struct IndexRead {
    pub db: u16,
    /// The ID of the index's record in the topology.
    pub id: u64,
    pub slots: SlotSet,
    /// Whether the shard has all keys of the slots at this moment.
    pub has_all_keys: Box<dyn Fn(&SlotSet) -> bool>,
    /// Whether the request only reports on the index, and so accepts any [`IndexState`].
    pub accepts_incomplete: bool,
}

/// An index at one committed state.
pub struct IndexView {
    pub index: Arc<Index>,
    pub state: IndexState,
    /// The slots of the request, as the index has recorded them.
    pub slots: SlotSet,
}

/// Why an index was not read.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum IndexError {
    /// This node does not lead, lacks some of the slots or does not know the index.
    Unavailable,
    /// Never [`IndexState::Ready`].
    Incomplete(IndexState),
}

/// The condition for which a search must wait before its next attempt.
enum Obstacle {
    Failed(IndexError),
    /// The index that it has waited for is not that of the state which it has checked.
    Outdated,
    /// The clock has passed an expiry that no entry has.
    PendingExpiry,
    /// A transaction across shards may still extend the lifetime of a key that has expired.
    Locks,
}

const UNAVAILABLE: Obstacle = Obstacle::Failed(IndexError::Unavailable);

/// The results of a search's earlier waits.
struct Progress<'a> {
    /// The shard time at which it began, until an entry with a later time has been applied.
    uncommitted_ms: Option<u64>,
    lock: Option<ShardLock<'a>>,
    place: Option<Place<'a>>,
}

/// Reserves the next update of an index for a search.
struct Place<'a> {
    indexes: &'a SearchIndexes,
    _share: Rc<()>,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.indexes.on_search_left();
    }
}

impl<F: Frontend> Service<F> {
    /// Returns an index that has all writes which were acknowledged before this call. The caller must
    /// limit the time for which it waits.
    ///
    /// # Errors
    /// See [`IndexError`].
    pub async fn read_index(&self, read: &IndexRead) -> Result<IndexView, IndexError> {
        let (started_at, now_ms) = (Instant::now(), self.clock.now_ms());
        let leader = self.accepts_writes().then(|| self.leader_state(started_at, now_ms, read.db));
        let leader = leader.filter(|it| it.is_leader).ok_or(IndexError::Unavailable)?;
        if !(leader.has_lease || self.confirm_leadership().await) {
            return Err(IndexError::Unavailable);
        }
        let mut progress = Progress { uncommitted_ms: Some(now_ms), lock: None, place: None };
        loop {
            self.engine.committed().await;
            let obstacle = match self.try_read_index(read, &mut progress).await {
                Ok(view) => return Ok(view),
                Err(Obstacle::Outdated) => continue,
                Err(obstacle) => obstacle,
            };
            progress.place = None;
            match obstacle {
                Obstacle::Failed(IndexError::Incomplete(IndexState::Building { .. }))
                    if started_at.elapsed() < BUILD_WAIT_MAX =>
                {
                    sleep(BUILD_POLL_INTERVAL).await;
                }
                Obstacle::Failed(error) => return Err(error),
                Obstacle::PendingExpiry if self.shard.commit_current_time().await => {
                    progress.uncommitted_ms = None;
                }
                Obstacle::PendingExpiry | Obstacle::Outdated => {
                    return Err(IndexError::Unavailable);
                }
                Obstacle::Locks => {
                    let task = self.shard.cluster().peers.next_seed();
                    let acquired = ShardLock::acquire(&self.shard.clients, task).await;
                    progress.lock = Some(acquired.ok_or(IndexError::Unavailable)?);
                }
            }
        }
    }

    /// The state must be committed.
    async fn try_read_index<'a>(
        &'a self,
        read: &IndexRead,
        progress: &mut Progress<'a>,
    ) -> Result<IndexView, Obstacle> {
        let indexes = &*self.shard.indexes;
        let IndexRead { db, id, ref slots, .. } = *read;
        if !(self.accepts_writes() && self.shard.can_serve() && (read.has_all_keys)(slots)) {
            return Err(UNAVAILABLE);
        }
        indexes.drain(db);
        let state = indexes.state(db, id, slots).ok_or(UNAVAILABLE)?;
        let (slots, now_ms) = {
            let engine = self.engine.borrow();
            (
                engine.keyspace().database(db).tables_of(slots).into_owned(),
                engine.last_stamp().now_ms,
            )
        };
        if state != IndexState::Ready && !read.accepts_incomplete {
            return Err(Obstacle::Failed(IndexError::Incomplete(state)));
        }
        if progress.lock.is_none() && self.may_revive_key(read, now_ms) {
            return Err(Obstacle::Locks);
        }
        let index = match indexes.view(db, id, now_ms) {
            None if state == IndexState::Ready => return Err(Obstacle::Outdated),
            None => {
                return Ok(IndexView {
                    index: indexes.index(db, id).ok_or(UNAVAILABLE)?,
                    state,
                    slots,
                });
            }
            Some(View::Current(index)) => index,
            Some(View::Updating { mut result, has_all_changes, place }) => {
                progress.place = Some(Place { indexes, _share: place });
                let updated = result.changed().await.ok().and_then(|()| result.borrow().clone());
                updated.filter(|_| has_all_changes).ok_or(Obstacle::Outdated)?
            }
        };
        let expires_by = |time_ms| index.next_expiry_ms().is_some_and(|at_ms| at_ms <= time_ms);
        if expires_by(now_ms) {
            return Err(Obstacle::Outdated);
        } else if progress.uncommitted_ms.is_some_and(expires_by) {
            return Err(Obstacle::PendingExpiry);
        }
        Ok(IndexView { index, state, slots })
    }

    /// Whether a transaction across shards may have locked a key of the index that has expired.
    fn may_revive_key(&self, read: &IndexRead, now_ms: u64) -> bool {
        let (participant, mut keys) = (self.transactions.participant.borrow(), 0);
        participant.has_locks()
            && self.shard.indexes.any_expired((read.db, read.id), now_ms, &mut |key| {
                keys += 1;
                keys > EXPIRED_KEYS_MAX || participant.is_locked(self.lock_id(read.db, key))
            })
    }

    /// Unlinks keys that a read of an index has just returned, unless the writes in flight take
    /// them out of that index. With the [writes](Index::writes) of that read, it also keeps the keys
    /// that have been written since. Returns false if it has failed for some.
    pub async fn unlink_indexed_keys(
        &self,
        read: &IndexRead,
        definition: Arc<Definition>,
        keys: Vec<Vec<u8>>,
        writes: Option<u64>,
    ) -> bool {
        if !(self.shard.writes.are_allowed() && (read.has_all_keys)(&read.slots)) {
            return false;
        }
        let mut keys: Vec<_> = keys.into_iter().map(|key| (read.db, key)).collect();
        let count = keys.len();
        self.retain_unlocked(&mut keys);
        let unlocked_count = keys.len();
        let (indexes, id) = (Rc::clone(&self.shard.indexes), read.id);
        let payload = move |engine: &Engine| {
            keys.retain(|(db, key)| {
                if writes.is_some_and(|it| indexes.may_have_written(engine, (*db, id), key, it)) {
                    return false;
                }
                let document = engine.document(*db, key);
                let document = document.as_ref().and_then(|it| it.at(engine.last_stamp().now_ms));
                document.is_some_and(|it| definition.accepts(key, it) != Ok(false))
            });
            removal_payload("unlink", &keys)
        };
        unlocked_count > 0
            && self.shard.proposals.commit_deferred(Box::new(payload)).await
            && unlocked_count == count
    }
}
