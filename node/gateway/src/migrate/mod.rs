//! `MIGRATE`: transfers keys to another server and deletes them once it has them.
//!
//! Writes on this node are paused during the transfer (Redis blocks entirely), so the deleted
//! values are the ones that were sent. The deletion is a log entry that includes each key's digest,
//! in case leadership changes in between. A key may then end up on both servers, but never on
//! neither.

mod request;
mod target;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_engine::spec::{
    Arg, Categories, Group, KeyAccess, KeySpec, OptionWords, Spec, block, integer, key, one_of,
    string, token,
};
use quoris_engine::{Args, CommandError, Result};
use quoris_resp::{Writer, encode_command};
use quoris_shard::tags::DEPARTED;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use self::request::Request;
pub(crate) use self::target::{Dial, Target, dial};
use crate::gateway::Gateway;
use crate::registry::{NodeCommand, NodeCx, Outcome};
use crate::replies;

pub(crate) const COMMANDS: &[NodeCommand] = &[MIGRATE];

const LOOK: Duration = Duration::from_millis(1);
/// How long to wait for entries to be committed and applied.
const PATIENCE: Duration = Duration::from_secs(3);

const TAKEN: KeyAccess = KeyAccess::TAKE;

const KEYS_OPTION: OptionWords = OptionWords::new("KEYS", 6, &[("AUTH", 1), ("AUTH2", 2)]);

const ARGS: &[Arg] = &[
    string("host"),
    integer("port"),
    one_of("key-selector", &[key("key"), token("empty-string", "")]),
    integer("destination-db"),
    integer("timeout"),
    token("copy", "COPY").optional(),
    token("replace", "REPLACE").optional(),
    one_of(
        "authentication",
        &[
            string("password").after("AUTH"),
            block("auth2", &[string("username"), string("password")]).after("AUTH2"),
        ],
    )
    .optional(),
    key("keys").after("KEYS").multiple().optional(),
];

/// MIGRATE host port key | "" destination-db timeout [COPY] [REPLACE]
/// [AUTH password | AUTH2 username password] [KEYS key [key …]]
const MIGRATE: NodeCommand = NodeCommand::new(
    Spec::new("migrate", Group::Generic, "2.6.0", "Moves keys to another server.")
        .args(ARGS)
        .keys([
            Some(KeySpec::selected(3).access(TAKEN)),
            Some(KeySpec::all_behind(KEYS_OPTION).access(TAKEN)),
            None,
        ])
        .arity(-6)
        .categories(Categories::WRITE.or(Categories::DANGEROUS))
        .differs("Reads continue during the transfer. Not allowed in transactions or scripts. The \
         target must be Redis 7.2 or newer.")
        .complexity("O(N) where N is the total size of the values, on both the source and the target."),
    migrate,
);

fn migrate(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    if cx.session.in_exec.get() {
        return Err(replies::NOT_IN_EXEC);
    }
    let job = Job {
        request: Request::parse(&args)?,
        db: cx.session.db.get(),
        gateway: Rc::clone(cx.gateway),
    };
    // Spawn a task, so that transferred keys are deleted even if the client disconnects.
    let (sender, answer) = oneshot::channel();
    tokio::task::spawn_local(async move {
        let _ = sender.send(job.run().await);
    });
    let (gateway, session) = (Rc::clone(cx.gateway), Rc::clone(cx.session));
    Ok(Outcome::Later(Box::pin(async move {
        let status = answer.await.unwrap_or(Err(replies::OUTCOME_UNKNOWN))?;
        gateway.reply(&session, |reply| reply.simple(status));
        Ok(())
    })))
}

/// One call of `MIGRATE`.
struct Job {
    request: Request,
    db: u16,
    gateway: Rc<Gateway>,
}

/// A key that the target has accepted, and the digest of its value.
type Given<'a> = (&'a [u8], u128);

impl Job {
    async fn run(self) -> Result<&'static str> {
        let _held = self.gateway.hold_writes();
        self.come_to_rest().await?;
        let keys: Vec<&[u8]> = self.request.keys.iter().map(Vec::as_slice).collect();
        let shard = &self.gateway.shard;
        // Like any read, this sees an expiry only once it is committed.
        let is_due = shard.engine.borrow().has_pending_expiry(self.db, shard.now_ms());
        if is_due && tokio::time::timeout(PATIENCE, shard.commit_time()).await != Ok(true) {
            return Err(replies::TRY_AGAIN);
        }
        let is_there = |key| shard.engine.borrow().can_depart(self.db, key, 0);
        if !keys.iter().copied().any(is_there) {
            return Ok("NOKEY");
        }
        let mut target = Target::open(&self.gateway.dial, &self.request).await?;
        let (given, problem) = self.give(&keys, &mut target).await;
        if !self.request.copies && !given.is_empty() {
            self.remove(&given).await?;
        }
        problem.map_or(Ok("OK"), Err)
    }

    /// Waits until all accepted writes are applied, then confirms leadership.
    async fn come_to_rest(&self) -> Result {
        let gateway = &self.gateway;
        let end = Instant::now() + PATIENCE;
        while !gateway.turn.borrow().is_empty() || gateway.pending.borrow().len() > 0 {
            if Instant::now() > end {
                return Err(replies::TRY_AGAIN);
            }
            sleep(LOOK).await;
        }
        gateway.shard.group().renew_lease().await.map_err(|_| replies::TRY_AGAIN)
    }

    fn departing(&self, key: &[u8]) -> Option<quoris_engine::Departing> {
        self.gateway.shard.engine.borrow().departing(self.db, key, 0)
    }

    /// Sends those of `keys` that exist. Returns the ones that the target accepted, and any error.
    async fn give<'a>(
        &self,
        keys: &[&'a [u8]],
        target: &mut Target,
    ) -> (Vec<Given<'a>>, Option<CommandError>) {
        let mut sent = Vec::new();
        for key in keys {
            let Some(departing) = self.departing(key) else { continue };
            let now_ms = self.gateway.shard.now_ms();
            let ttl_ms = departing.expire_at_ms.map_or(0, |at| at.saturating_sub(now_ms).max(1));
            if let Err(error) = target.restore(&self.request, key, ttl_ms, &departing).await {
                // Earlier keys may have arrived, but none is acknowledged, so keep them all.
                return (Vec::new(), Some(error));
            }
            sent.push((*key, departing.digest));
        }
        let (mut given, mut problem) = (Vec::new(), None);
        for one in sent {
            match target.taken().await {
                Ok(Ok(())) => given.push(one),
                Ok(Err(refused)) => problem = problem.or(Some(refused)),
                Err(broken) => return (given, Some(broken)),
            }
        }
        (given, problem)
    }

    /// Deletes the transferred keys and waits until that is applied.
    async fn remove(&self, given: &[Given<'_>]) -> Result {
        let gateway = &self.gateway;
        gateway.shard.propose(DEPARTED, payload(self.db, given));
        let end = Instant::now() + PATIENCE;
        let is_there = |(key, digest): &Given<'_>| {
            gateway.shard.engine.borrow().is_unchanged(self.db, key, *digest, 0)
        };
        while given.iter().any(is_there) {
            if !gateway.shard.group().is_leader() || Instant::now() > end {
                return Err(replies::OUTCOME_UNKNOWN);
            }
            sleep(LOOK).await;
        }
        Ok(())
    }
}

fn payload(db: u16, given: &[Given<'_>]) -> Bytes {
    let mut out = Vec::new();
    encode_command(&mut out, [b"SELECT" as &[u8], db.to_string().as_bytes()].into_iter());
    let mut words = vec![b"quoris.departed".to_vec()];
    for (key, digest) in given {
        words.extend([key.to_vec(), format!("{digest:032x}").into_bytes()]);
    }
    encode_command(&mut out, words.iter().map(Vec::as_slice));
    out.into()
}
