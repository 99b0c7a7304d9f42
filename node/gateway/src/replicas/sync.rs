//! Full and partial resynchronization of Redis replicas.

use std::rc::{Rc, Weak};
use std::time::Duration;

use quoris_engine::{CommandError, Feed, Result, Standing};
use quoris_resp::encode_command;
use quoris_shard::Copied;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use super::link::State;
use crate::gateway::Gateway;
use crate::session::Session;

/// Size of one chunk of the RDB file.
const PIECE_BYTES: usize = 1 << 18;

const LOOK: Duration = Duration::from_millis(5);

/// Interval of the keepalive newlines while a replica waits for its snapshot. Also how long a
/// resync waits for this node to catch up with a replica that is ahead.
const PATIENCE: Duration = Duration::from_secs(1);

const FAILED: CommandError =
    CommandError::fixed("ERR Failed to create the snapshot for a full resync, see the node's log");

/// Makes the replica retry.
const NO_LEADER: CommandError = CommandError::fixed(
    "NOMASTERLINK This node is behind the replica, and its shard has no leader",
);

/// Makes the replica retry during a rolling upgrade from a release without `PSYNC` support.
const TOO_EARLY: CommandError = CommandError::fixed(
    "NOMASTERLINK This shard accepts replicas once all its nodes run the new release",
);

/// A replica waiting for the snapshot of its full resync.
pub(super) struct Waiting {
    session: Weak<Session>,
    copy: oneshot::Sender<Begun>,
}

impl Waiting {
    fn is_for_file(&self) -> bool {
        let session = self.session.upgrade();
        session.is_some_and(|it| it.link.borrow().as_ref().is_some_and(|link| link.only_file))
    }
}

/// A finished snapshot and the stream position at which it started.
#[derive(Clone)]
struct Begun {
    copied: Rc<Copied>,
    /// `None` if there is no stream, which an `rdb-only` client does not need.
    feed: Option<Feed>,
}

impl Gateway {
    fn follow_as_replica(&self, session: &Rc<Session>, state: State) {
        session.link.borrow_mut().get_or_insert_default().state = state;
        let mut followers = self.replicas.followers.borrow_mut();
        if followers.iter().all(|follower| follower.id != session.id) {
            followers.push(Rc::clone(session));
        }
    }

    fn feed(&self) -> Option<Feed> {
        self.shard.engine.borrow().feed().cloned()
    }
}

/// Handles `PSYNC` for a replica that has `received` bytes of the stream `id`. Falls back to a full
/// resync if a partial one is impossible.
pub(super) async fn go_on(
    gateway: Rc<Gateway>,
    session: Rc<Session>,
    (id, has): (Vec<u8>, u64),
) -> Result {
    session.link.borrow_mut().get_or_insert_default().knows_offsets = true;
    let asked = Instant::now();
    loop {
        match gateway.feed().map(|feed| feed.standing(&id, has)) {
            Some(Standing::Behind(id)) => {
                let Some(rest) = gateway.replicas.backlog.borrow().behind(has) else { break };
                tracing::info!(client = session.id, backlog_bytes = rest.len(), "accepted a partial resync");
                gateway.reply(&session, |reply| {
                    reply.simple(&format!("CONTINUE {id}"));
                    reply.raw(&rest);
                });
                gateway.follow_as_replica(&session, State::Online);
                return Ok(());
            }
            // This node has not yet applied entries that the replica got from another node.
            Some(Standing::Ahead) if asked.elapsed() < PATIENCE => sleep(LOOK).await,
            Some(Standing::Ahead)
                if gateway.shard.joined().is_none_or(|it| it.leader().is_none()) =>
            {
                return Err(NO_LEADER);
            }
            _ => break,
        }
    }
    begin(gateway, session).await
}

/// Sends a snapshot, followed by the stream from that point on.
pub(super) async fn begin(gateway: Rc<Gateway>, session: Rc<Session>) -> Result {
    let (only_file, asked) =
        (session.link.borrow().as_ref().is_some_and(|link| link.only_file), Instant::now());
    // Nodes that have just connected may not have reported their engine versions yet.
    while !only_file && !gateway.can_have_feed() {
        if asked.elapsed() >= PATIENCE {
            return Err(TOO_EARLY);
        }
        sleep(LOOK).await;
    }
    let (copy, mut made) = oneshot::channel();
    gateway.replicas.waiting.borrow_mut().push(Waiting { session: Rc::downgrade(&session), copy });
    if !gateway.replicas.is_copying.replace(true) {
        tokio::task::spawn_local(make_copies(Rc::clone(&gateway)));
    }
    let begun = loop {
        match timeout(PATIENCE, &mut made).await {
            Ok(begun) => break begun.map_err(|_| FAILED)?,
            Err(_) => gateway.reply(&session, |reply| reply.raw(b"\n")),
        }
    };
    let Begun { copied, feed } = begun;
    let knows_offsets = session.link.borrow().as_ref().ok_or(FAILED)?.knows_offsets;
    if knows_offsets {
        // The commands that follow the snapshot count toward the offset, so start that much
        // earlier.
        let since = feed.as_ref().map_or(0, |feed| feed.end);
        let id = feed.map_or_else(|| "0".repeat(40), |feed| feed.id(since));
        let offset = since.saturating_sub(copied.behind.len() as u64);
        gateway.reply(&session, |reply| reply.simple(&format!("FULLRESYNC {id} {offset}")));
    }
    send(&gateway, &session, &copied).await?;
    if only_file {
        session.close_after_reply();
        return Ok(());
    }
    let held = {
        let mut link = session.link.borrow_mut();
        let link = link.as_mut().ok_or(FAILED)?;
        let State::Copying { held } = std::mem::replace(&mut link.state, State::Online) else {
            return Err(FAILED);
        };
        held
    };
    tracing::info!(client = session.id, buffered_bytes = held.len(), "sent the snapshot for a full resync");
    gateway.reply(&session, |reply| {
        reply.raw(&copied.behind);
        reply.raw(&held);
    });
    Ok(())
}

/// Sends the RDB file, at the pace at which the replica reads it.
async fn send(gateway: &Gateway, session: &Rc<Session>, copied: &Copied) -> Result {
    let (group, len) = (gateway.shard.group(), copied.file.file_bytes());
    gateway.reply(session, |reply| reply.raw(format!("${len}\r\n").as_bytes()));
    let mut position = 0;
    while position < len {
        let piece = group.read_snapshot(copied.file.clone(), position, PIECE_BYTES).await;
        let piece = piece.map_err(|problem| {
            tracing::error!(error = %problem, "failed to read the snapshot for a full resync");
            session.kill();
            FAILED
        })?;
        position += piece.len() as u64;
        gateway.reply(session, |reply| reply.raw(&piece));
        // The connection task polls this future again once the chunk is sent.
        yield_now().await;
        while session.output_bytes() > 0 && !session.is_blocked() {
            sleep(Duration::from_millis(1)).await;
        }
    }
    Ok(())
}

/// Takes snapshots while replicas are waiting. All replicas that are waiting at the start of one
/// share it.
async fn make_copies(gateway: Rc<Gateway>) {
    loop {
        gateway.replicas.waiting.borrow_mut().retain(|one| !one.copy.is_closed());
        if gateway.replicas.waiting.borrow().is_empty() {
            break;
        }
        // A replica needs the stream to be active; an `rdb-only` client does not.
        if gateway.feed().is_none()
            && !gateway.replicas.waiting.borrow().iter().any(Waiting::is_for_file)
        {
            gateway.cluster().set_followed(true);
            gateway.tend_feed();
            sleep(LOOK).await;
            continue;
        }
        if !gateway.shard.begin_copy() {
            sleep(LOOK).await;
            continue;
        }
        let feed = gateway.feed();
        let mut waiting = gateway.replicas.waiting.take();
        if feed.is_none() {
            let (files, others) = waiting.into_iter().partition(Waiting::is_for_file);
            waiting = files;
            gateway.replicas.waiting.borrow_mut().extend::<Vec<_>>(others);
        }
        for one in waiting.iter().filter(|one| !one.is_for_file()) {
            if let Some(session) = one.session.upgrade() {
                gateway.follow_as_replica(&session, State::default());
            }
        }
        match gateway.shard.write_copy().await {
            Ok(mut copied) => {
                // The stream continues in the database that it had selected.
                if let Some(db) = feed.as_ref().and_then(|feed| feed.db) {
                    let number = db.to_string();
                    let words = [&b"SELECT"[..], number.as_bytes()];
                    encode_command(&mut copied.behind, words.into_iter());
                }
                let begun = Begun { copied: Rc::new(copied), feed };
                waiting.into_iter().for_each(|one| drop(one.copy.send(begun.clone())));
            }
            Err(problem) => tracing::error!(error = %problem, "failed to create the snapshot for a full resync"),
        }
    }
    gateway.replicas.is_copying.set(false);
}
