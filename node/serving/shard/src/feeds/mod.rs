//! The leader's part in change feeds: it installs their definitions, relays its outboxes ([`relay`]),
//! and maintains the streams that its shard serves ([`streams`]). [`quoris_engine::feeds`] has the
//! replicated state.

mod relay;
mod streams;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quoris_cluster::Cluster;
use quoris_engine::feeds::Revision;
use quoris_engine::{Args, Command};
use quoris_proto::migration::feed_reply::Status;
use quoris_proto::migration::feed_request::Action;
use quoris_proto::migration::{FeedAppend, FeedInspect, FeedReply};
use quoris_shard_api::FeedBacklog;
use quoris_topology::ShardId;
use quoris_types::feed::Feed;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::admission::MemoryAdmission;
use crate::background_writes::BackgroundWrites;
use crate::engine_cell::EngineCell;
use crate::group::GroupCell;
use crate::proposals::InternalProposals;
use crate::sequencer::command_payload;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why a key cannot be the stream of a feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamError {
    WrongType,
    /// Its shard has no memory or disk space.
    Full,
}

/// One feed as a leader sees it.
#[derive(Debug)]
pub struct FeedStatus {
    pub feed: Feed,
    pub outbox_items: usize,
    pub outbox_bytes: usize,
    /// The stream refuses the items of the outbox.
    pub is_blocked: bool,
    /// It is 0 unless the shard serves the stream.
    pub stream_bytes: u64,
    pub dropped_records: u64,
}

/// Runs the feeds of one shard, and reaches those of the others.
pub struct ShardFeeds {
    engine: Rc<EngineCell>,
    group: Rc<GroupCell>,
    cluster: Rc<Cluster>,
    proposals: Rc<InternalProposals>,
    writes: Rc<BackgroundWrites>,
    admission: Rc<MemoryAdmission>,
    state: LocalState,
}

/// The leader's state that is not replicated.
#[derive(Default)]
struct LocalState {
    /// Signals new definitions and new items.
    changes: watch::Sender<()>,
    /// The feeds whose stream has refused the latest batch.
    blocked: RefCell<BTreeSet<u64>>,
    /// Has a clone for each entry in flight that changes a stream.
    stream_writes: Rc<()>,
}

impl ShardFeeds {
    pub(crate) fn new(
        engine: &Rc<EngineCell>,
        group: &Rc<GroupCell>,
        cluster: &Rc<Cluster>,
        proposals: &Rc<InternalProposals>,
        writes: &Rc<BackgroundWrites>,
        admission: &Rc<MemoryAdmission>,
    ) -> Self {
        ShardFeeds {
            engine: Rc::clone(engine),
            group: Rc::clone(group),
            cluster: Rc::clone(cluster),
            proposals: Rc::clone(proposals),
            writes: Rc::clone(writes),
            admission: Rc::clone(admission),
            state: LocalState::default(),
        }
    }

    /// Called when an entry or a snapshot has changed the definitions, or has added items.
    pub(crate) fn notify(&self) {
        self.state.changes.send_replace(());
    }

    /// Runs until dropped.
    pub(crate) async fn run(&self) {
        let mut raft_state = self.group.get().watch();
        let (mut topology, mut changes) =
            (self.cluster.view.changes(), self.state.changes.subscribe());
        let inputs = || (self.group.leader_term(), self.wanted_revision(), self.revision());
        loop {
            let current @ (term, wanted, installed) = inputs();
            let work = async {
                match term {
                    Some(_) if wanted > installed => self.install().await,
                    Some(_) => self.serve().await,
                    None => {}
                }
                std::future::pending::<()>().await;
            };
            let until_changed = async {
                while inputs() == current {
                    tokio::select! {
                        result = raft_state.changed() => result.ok()?,
                        result = topology.changed() => result.ok()?,
                        result = changes.changed() => result.ok()?,
                    }
                }
                Some(())
            };
            tokio::select! {
                biased;
                result = until_changed => if result.is_none() { return },
                () = work => {}
            }
            self.state.blocked.borrow_mut().clear();
        }
    }

    fn revision(&self) -> Revision {
        self.engine.metadata().feeds().revision()
    }

    /// A cluster that has never had a feed installs nothing, because its version may predate them.
    fn wanted_revision(&self) -> Revision {
        let topology = self.cluster.view.topology();
        if topology.feeds().is_initial() && self.revision() == Revision::default() {
            return Revision::default();
        }
        Revision { generation: topology.fence().generation, version: topology.feeds().version }
    }

    /// Repeats until it is dropped.
    async fn install(&self) {
        loop {
            self.commit_definitions().await;
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn commit_definitions(&self) -> bool {
        let topology = self.cluster.view.topology();
        let generation = topology.fence().generation.to_string();
        let feeds = serde_json::to_vec(topology.feeds()).expect("it has no maps");
        self.commit(&[b"quoris.feeds", generation.as_bytes(), &feeds]).await
    }

    /// Adds a `reset` record to every feed. Returns false if that must be repeated.
    pub(crate) async fn report_loss(&self) -> bool {
        self.cluster.view.topology().feeds().definitions.is_empty()
            || self.commit_definitions().await && self.commit(&[b"quoris.feed-reset"]).await
    }

    async fn serve(&self) {
        let feeds = Arc::clone(self.engine.metadata().feeds().definitions());
        let serve = async |feed| tokio::join!(self.relay(feed), self.maintain_stream(feed));
        join_all(feeds.definitions.iter().map(serve)).await;
    }

    async fn commit(&self, command: &[&[u8]]) -> bool {
        self.proposals.commit(command_payload(command)).await
    }

    /// Answers the request of another node, or of this one.
    pub(crate) async fn answer(&self, action: Action) -> FeedReply {
        if !self.writes.clients.get().knows_locks() {
            return reply(Status::NotReady);
        }
        match action {
            Action::Append(append) => self.append(append).await,
            Action::Inspect(inspect) => self.inspect(inspect).await,
            Action::Handover(handover) => {
                let is_done = self.commit(&[b"quoris.feed-handover", &handover]).await;
                reply(if is_done { Status::Done } else { Status::NotReady })
            }
        }
    }

    async fn inspect(&self, FeedInspect { version, stream, db }: FeedInspect) -> FeedReply {
        if self.group.get().renew_lease().await.is_err() {
            return reply(Status::NotReady);
        }
        let (engine, db) = (self.engine.borrow_committed().await, db as u16);
        let status = match stream {
            _ if engine.feeds().revision().version < version => Status::NotReady,
            Some(key) if !self.serves(db, &key) => Status::NotReady,
            Some(key) if engine.has_acknowledged_entries(db, &key).is_err() => Status::WrongType,
            _ => Status::Done,
        };
        let pending_items = engine.feeds().iter().map(|(_, it)| it.outbox.len() as u64).sum();
        FeedReply { pending_items, ..reply(status) }
    }

    /// Sends a request to the leader of `shard`. It is not ready if that leader is replaced.
    async fn call(&self, shard: Option<ShardId>, action: Action) -> FeedReply {
        let leader_of = || self.cluster.leaders.leader_of(shard?);
        if shard == Some(self.cluster.view.shard_id()) && self.group.is_leader() {
            return self.answer(action).await;
        }
        let Some(leader) = leader_of() else { return reply(Status::NotReady) };
        let is_replaced = async {
            while leader_of() == Some(leader) {
                sleep(RETRY_INTERVAL).await;
            }
        };
        let timeout = self.cluster.peers.timing().quorum_timeout();
        tokio::select! {
            biased;
            answer = self.cluster.migrations.call_feed(leader, action) => answer.unwrap_or_default(),
            _ = tokio::time::timeout(timeout, is_replaced) => reply(Status::NotReady),
        }
    }

    /// Repeats a request until the leader of the shard that `shard` returns is ready for it.
    async fn call_until_ready(
        &self,
        shard: impl Fn() -> Option<ShardId>,
        action: Action,
    ) -> FeedReply {
        loop {
            let answer = self.call(shard(), action.clone()).await;
            if answer.status() != Status::NotReady {
                return answer;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn owner_of(&self, db: u16, key: &[u8]) -> Option<ShardId> {
        let topology = self.cluster.view.topology();
        topology.shard_of(topology.colocation().slot_of(db, key)).map(|shard| shard.id)
    }

    /// Prepares `target` for keys that this shard no longer changes. Returns false if that must be
    /// repeated.
    pub(crate) async fn hand_over(&self, target: ShardId) -> bool {
        if self.engine.metadata().feeds().definitions().definitions.is_empty() {
            return true;
        }
        let handover = self.engine.metadata().feeds().handover(self.source());
        self.call(Some(target), Action::Handover(handover.into())).await.status() == Status::Done
    }

    fn source(&self) -> String {
        self.cluster.view.shard_id().to_string()
    }

    /// Returns why a write must not join the open batch now.
    pub(crate) fn backlog_for(
        &self,
        db: u16,
        command: &Command,
        args: &Args<'_>,
    ) -> Option<FeedBacklog> {
        let engine = self.engine.metadata();
        let feed = engine.feeds().full_feed_of(db, command, args).filter(|_| command.is_write())?;
        if engine.feeds().is_restore((engine.slots(), engine.colocation()), db, command, args) {
            return None;
        }
        let is_blocked = self.state.blocked.borrow().contains(&feed.id);
        Some(FeedBacklog::new(&feed.name, is_blocked))
    }

    /// Whether an entry in flight may change a stream.
    pub(crate) fn is_writing_stream(&self) -> bool {
        Rc::strong_count(&self.state.stream_writes) > 1
    }

    /// Returns the feeds that the shard has installed.
    pub fn statuses(&self) -> Vec<FeedStatus> {
        let engine = self.engine.metadata();
        let statuses = engine.feeds().iter().map(|(feed, state)| {
            let serves_stream = self.serves(feed.db, &feed.stream);
            FeedStatus {
                feed: feed.clone(),
                outbox_items: state.outbox.len(),
                outbox_bytes: state.outbox.bytes(),
                is_blocked: self.state.blocked.borrow().contains(&feed.id),
                stream_bytes: if serves_stream { self.stream_bytes(feed) } else { 0 },
                dropped_records: state.outbox.dropped()
                    + if serves_stream { state.inbox.dropped() } else { 0 },
            }
        });
        statuses.collect()
    }

    /// Checks that a key is a stream or missing. Like the following methods, it waits without a limit
    /// for the shards that it needs.
    ///
    /// # Errors
    /// Fails if the key has another type.
    pub async fn check_stream(&self, db: u16, key: &[u8]) -> Result<(), StreamError> {
        let inspect = FeedInspect { version: 0, stream: Some(key.to_vec().into()), db: db.into() };
        to_result(&self.call_until_ready(|| self.owner_of(db, key), Action::Inspect(inspect)).await)
    }

    /// Creates the stream of a feed, unless it exists.
    ///
    /// # Errors
    /// Fails if its shard refuses that.
    pub async fn open_stream(&self, feed: &Feed) -> Result<(), StreamError> {
        let append = FeedAppend { feed: feed.id, source: self.source(), ..FeedAppend::default() };
        let owner = || self.owner_of(feed.db, &feed.stream);
        to_result(&self.call_until_ready(owner, Action::Append(append)).await)
    }

    /// Waits until `shard` has installed this version of the definitions, and returns the number of
    /// items in its outboxes.
    pub async fn await_shard(&self, shard: ShardId, version: u64) -> u64 {
        let inspect = Action::Inspect(FeedInspect { version, ..FeedInspect::default() });
        self.call_until_ready(|| Some(shard), inspect).await.pending_items
    }
}

fn reply(status: Status) -> FeedReply {
    FeedReply { status: status.into(), ..FeedReply::default() }
}

fn to_result(answer: &FeedReply) -> Result<(), StreamError> {
    match answer.status() {
        Status::WrongType => Err(StreamError::WrongType),
        Status::Full => Err(StreamError::Full),
        Status::Done | Status::NotReady => Ok(()),
    }
}
