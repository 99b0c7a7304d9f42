//! The session table, which lets a gateway find out what became of its forwarded writes.
//!
//! A *gateway* is a node that forwards the commands of its clients to the shard's leader. It has one
//! *session*, and each of its clients has at most one *request* outstanding: a sequence of commands.
//! In a log entry, a [`RequestMarker`] precedes the commands of a request. Every replica counts them
//! and keeps their replies. After a failure the gateway reopens its session through the log, reads
//! these records, and sends only the commands that have not been executed.
//!
//! Sessions, request numbers and command counts are replicated state. The replies are not: a read
//! may have a random reply, and a replica discards replies that exceed [`REPLY_BYTES_MAX`] or
//! [`STORED_BYTES_MAX`].
//!
//! Sources: Ongaro, "Consensus: Bridging Theory and Practice", section 6.3; Lee et al.,
//! "Implementing Linearizability at Large Scale and Low Latency", SOSP 2015.

mod encoding;
mod recorder;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quoris_resp::Protocol;

pub(crate) use self::encoding::{REQUEST, SESSION, SNAPSHOT_FIELD};
pub(crate) use self::recorder::Recorder;
use crate::apply::engine::Engine;

/// The limit on the total size of stored replies, not counting those of [`SMALL_REPLY_BYTES`].
pub const STORED_BYTES_MAX: usize = 64 << 20;

/// The limit on the stored replies to one request, and on those that one log entry carries.
pub const REPLY_BYTES_MAX: usize = 8 << 20;

/// Replies to one request of at most this size are always stored. A gateway need not release them
/// before its client disconnects.
pub const SMALL_REPLY_BYTES: usize = 256;

/// Identifies a request within a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestId {
    /// The client's ID on its gateway.
    pub client: u64,
    /// Increases with each request of that client.
    pub number: u64,
}

/// Assigns the commands that follow it in a log entry to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestMarker {
    pub session: u64,
    pub id: RequestId,
    /// The protocol of its replies.
    pub protocol: Protocol,
    /// The request consists of blocking commands, which count as executed only if they find data.
    pub may_block: bool,
}

/// The executed prefix of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Executed {
    pub id: RequestId,
    /// Counts the commands of a transaction, but not its `MULTI` and `EXEC`.
    pub command_count: u64,
    /// The concatenated replies to those commands, or `None` if they were too large.
    pub replies: Option<Vec<u8>>,
}

impl Executed {
    /// Its share of [`STORED_BYTES_MAX`].
    fn charged_bytes(&self) -> usize {
        self.replies.as_ref().map(Vec::len).filter(|len| *len > SMALL_REPLY_BYTES).unwrap_or(0)
    }
}

/// A command of the log that changes the session table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionChange {
    /// Starts a new epoch, and forgets all requests except `outstanding`.
    ///
    /// `previous_epoch` is the last one in which the gateway sent requests, or 0 to create the
    /// session. Has no effect if the session has not reached that epoch, because its records would
    /// be incomplete, or if it has already reached `epoch`.
    Open { session: u64, epoch: u64, previous_epoch: u64, outstanding: Vec<RequestId> },
    /// Forgets these requests and earlier ones of their clients.
    Release { session: u64, requests: Vec<RequestId> },
    /// Removes a session unless it has been reopened since `epoch`.
    Expire { session: u64, epoch: u64 },
    /// Adds to the executed prefix of a request. Used where the leader has executed the commands
    /// before it proposed them.
    Record { session: u64, executed: Executed },
}

#[derive(Clone, Debug, Default)]
struct Session {
    epoch: u64,
    /// The latest request of each client.
    requests: BTreeMap<u64, Executed>,
}

/// The sessions of all gateways.
#[derive(Clone, Debug, Default)]
pub struct SessionTable {
    sessions: BTreeMap<u64, Session>,
    /// The sum of [`Executed::charged_bytes`].
    charged_bytes: usize,
    /// See [`Engine::limit_stored_replies`].
    local_bytes_max: Option<usize>,
}

impl SessionTable {
    /// Returns the ID and the epoch of each session.
    pub fn epochs(&self) -> impl Iterator<Item = (u64, u64)> {
        self.sessions.iter().map(|(id, session)| (*id, session.epoch))
    }

    /// Returns the requests of a session that have executed a command and have not been released.
    pub fn executed(&self, session: u64) -> impl Iterator<Item = &Executed> {
        self.sessions.get(&session).into_iter().flat_map(|session| session.requests.values())
    }

    /// Returns the latest request of a client, unless it has been released.
    pub fn find(&self, session: u64, client: u64) -> Option<&Executed> {
        self.sessions.get(&session)?.requests.get(&client)
    }

    /// The size of the stored replies that count toward [`STORED_BYTES_MAX`].
    pub fn stored_bytes(&self) -> usize {
        self.charged_bytes
    }

    pub(crate) fn apply(&mut self, change: &SessionChange) {
        match change {
            SessionChange::Open { session, epoch, previous_epoch, outstanding } => {
                let current = self.sessions.get(session).map_or(0, |session| session.epoch);
                if (*previous_epoch..*epoch).contains(&current) {
                    self.open(*session, *epoch, outstanding);
                }
            }
            SessionChange::Release { session, requests } => {
                let Some(session) = self.sessions.get_mut(session) else { return };
                for id in requests {
                    if let Some(executed) = session.requests.get(&id.client)
                        && executed.id.number <= id.number
                    {
                        self.charged_bytes -= executed.charged_bytes();
                        session.requests.remove(&id.client);
                    }
                }
            }
            SessionChange::Expire { session, epoch } => {
                if self.sessions.get(session).is_some_and(|session| session.epoch == *epoch) {
                    self.remove(*session);
                }
            }
            SessionChange::Record { session, executed } => {
                let Executed { id, command_count, replies } = executed;
                self.record(*session, *id, *command_count, replies.as_deref());
            }
        }
    }

    fn open(&mut self, id: u64, epoch: u64, outstanding: &[RequestId]) {
        let mut previous = self.remove(id).requests;
        let mut session = Session { epoch, requests: BTreeMap::new() };
        for id in outstanding {
            if let Some(executed) = previous.remove(&id.client).filter(|it| it.id == *id) {
                self.charged_bytes += executed.charged_bytes();
                session.requests.insert(id.client, executed);
            }
        }
        self.sessions.insert(id, session);
        self.check_invariants();
    }

    fn check_invariants(&self) {
        let requests = || self.sessions.values().flat_map(|session| &session.requests);
        debug_assert!(requests().all(|(client, executed)| *client == executed.id.client));
        debug_assert_eq!(
            self.charged_bytes,
            requests().map(|(_, it)| it.charged_bytes()).sum::<usize>()
        );
        debug_assert!(self.epochs().all(|(_, epoch)| epoch > 0), "epoch 0 means no session");
    }

    fn remove(&mut self, id: u64) -> Session {
        let session = self.sessions.remove(&id).unwrap_or_default();
        self.charged_bytes -= session.requests.values().map(Executed::charged_bytes).sum::<usize>();
        session
    }

    /// Extends the executed prefix of a request, which replaces an earlier one of its client.
    pub(super) fn record(
        &mut self,
        session: u64,
        id: RequestId,
        command_count: u64,
        replies: Option<&[u8]>,
    ) {
        let Some(session) = self.sessions.get_mut(&session) else { return };
        let empty = || Executed { id, command_count: 0, replies: Some(Vec::new()) };
        let executed = session.requests.entry(id.client).or_insert_with(empty);
        self.charged_bytes -= executed.charged_bytes();
        if executed.id != id {
            let mut buffer = executed.replies.take().unwrap_or_default();
            buffer.clear();
            buffer.shrink_to(SMALL_REPLY_BYTES);
            *executed = Executed { id, command_count: 0, replies: Some(buffer) };
        }
        executed.command_count += command_count;
        let room =
            self.local_bytes_max.unwrap_or(STORED_BYTES_MAX).saturating_sub(self.charged_bytes);
        append_within(
            &mut executed.replies,
            replies,
            room.clamp(SMALL_REPLY_BYTES, REPLY_BYTES_MAX),
        );
        self.charged_bytes += executed.charged_bytes();
        debug_assert!(self.charged_bytes <= STORED_BYTES_MAX, "stored replies are bounded");
    }
}

/// Appends `more` to `replies`. Discards them instead if it is missing, or if the total would exceed
/// `bytes_max` or the available memory.
fn append_within(replies: &mut Option<Vec<u8>>, more: Option<&[u8]>, bytes_max: usize) {
    *replies = replies.take().zip(more).and_then(|(mut replies, more)| {
        (replies.len() + more.len() <= bytes_max).then_some(())?;
        replies.try_reserve(more.len()).ok()?;
        replies.extend_from_slice(more);
        Some(replies)
    });
}

impl Engine {
    /// Returns the session table. It never holds uncommitted changes.
    pub fn sessions(&self) -> &SessionTable {
        &self.sessions
    }

    /// Lowers [`STORED_BYTES_MAX`] for further replies on this replica.
    pub fn limit_stored_replies(&mut self, bytes: usize) {
        self.sessions.local_bytes_max = Some(bytes.min(STORED_BYTES_MAX));
    }

    /// Removes all sessions. Required on every replica after an entry of which commands were
    /// skipped, because its command counts are wrong.
    pub fn clear_sessions(&mut self) {
        self.sessions = SessionTable::default();
    }
}
