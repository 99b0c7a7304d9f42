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
    Arg, Categories, Group, KeyAccess, KeySpec, KeywordOption, Spec, block, integer, key, one_of,
    string, token,
};
use quoris_engine::{Args, CommandError, Result};
use quoris_resp::{Writer, encode_command};
use quoris_shard::tags::MIGRATE_COMMAND_DELETE;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use self::request::MigrateArgs;
pub(crate) use self::target::{Dial, Target, dial};
use crate::gateway::Gateway;
use crate::node_error;
use crate::registry::{NodeCommand, NodeCx, Outcome};

pub(crate) const COMMANDS: &[NodeCommand] = &[MIGRATE];

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long to wait for entries to be committed and applied.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The internal command that deletes keys whose digests are unchanged. Its name is part of the log
/// format.
const DELETE_IF_DIGEST_COMMAND: &[u8] = b"quoris.departed";

const KEY_ACCESS: KeyAccess = KeyAccess::READ_DELETE;

const KEYS_OPTION: KeywordOption = KeywordOption::new("KEYS", 6, &[("AUTH", 1), ("AUTH2", 2)]);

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

/// `MIGRATE host port key | "" destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2
/// username password] [KEYS key [key …]]`
const MIGRATE: NodeCommand = NodeCommand::new(
    Spec::new("migrate", Group::Generic, "2.6.0", "Moves keys to another server.")
        .args(ARGS)
        .keys([
            Some(KeySpec::single_unless_empty(3).access(KEY_ACCESS)),
            Some(KeySpec::all_after_option(KEYS_OPTION).access(KEY_ACCESS)),
            None,
        ])
        .arity(-6)
        .categories(Categories::WRITE.or(Categories::DANGEROUS))
        .redis_difference(
            "Reads continue during the transfer. Not allowed in transactions or scripts. The \
         target must be Redis 7.2 or newer.",
        )
        .complexity(
            "O(N) where N is the total size of the values, on both the source and the target.",
        ),
    migrate,
);

fn migrate(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    if cx.session.in_exec.get() {
        return Err(node_error::NOT_IN_EXEC);
    }
    let task = MigrateTask {
        request: MigrateArgs::parse(&args)?,
        db: cx.session.db.get(),
        gateway: Rc::clone(cx.gateway),
    };
    // Spawn a task, so that transferred keys are deleted even if the client disconnects.
    let (sender, receiver) = oneshot::channel();
    cx.gateway.spawn(async move {
        let _ = sender.send(task.run().await);
    });
    let (gateway, session) = (Rc::clone(cx.gateway), Rc::clone(cx.session));
    Ok(Outcome::Async(Box::pin(async move {
        let status = receiver.await.unwrap_or(Err(node_error::OUTCOME_UNKNOWN))?;
        gateway.reply(&session, |reply| reply.simple(status));
        Ok(())
    })))
}

/// One call of `MIGRATE`.
struct MigrateTask {
    request: MigrateArgs,
    db: u16,
    gateway: Rc<Gateway>,
}

/// A key that the target has accepted, and the digest of its value.
type Transferred<'a> = (&'a [u8], u128);

impl MigrateTask {
    async fn run(self) -> Result<&'static str> {
        let _pause = self.gateway.pause_writes();
        self.drain_writes().await?;
        let keys: Vec<&[u8]> = self.request.keys.iter().map(Vec::as_slice).collect();
        let shard = &self.gateway.shard;
        // Like any read, this sees an expiry only once it is committed.
        if shard.has_pending_expiry(self.db)
            && tokio::time::timeout(COMMIT_TIMEOUT, shard.commit_current_time()).await != Ok(true)
        {
            return Err(node_error::TRY_AGAIN);
        }
        let Some(bytes_max) = keys.iter().filter_map(|key| shard.dump_bytes(self.db, key)).max()
        else {
            return Ok("NOKEY");
        };
        // Peak memory is twice the largest `DUMP` payload, which is copied into the request.
        if 2 * bytes_max > shard.output_bytes_max() {
            return Err(quoris_engine::error::OUT_OF_MEMORY);
        }
        let mut target = Target::open(&self.gateway.dial, &self.request).await?;
        let (transferred, error) = self.transfer(&keys, &mut target).await;
        if !self.request.copy && !transferred.is_empty() {
            self.delete_transferred(&transferred).await?;
        }
        error.map_or(Ok("OK"), Err)
    }

    /// Waits until all accepted writes are applied, then confirms leadership.
    async fn drain_writes(&self) -> Result {
        let gateway = &self.gateway;
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        while !gateway.service.is_idle() || !gateway.shard.is_committed() {
            if Instant::now() > deadline {
                return Err(node_error::TRY_AGAIN);
            }
            sleep(POLL_INTERVAL).await;
        }
        gateway.shard.group().renew_lease().await.map_err(|_| node_error::TRY_AGAIN)
    }

    /// Sends the existing keys. Returns the ones that the target accepted, and any error.
    async fn transfer<'a>(
        &self,
        keys: &[&'a [u8]],
        target: &mut Target,
    ) -> (Vec<Transferred<'a>>, Option<CommandError>) {
        let mut sent = Vec::new();
        for key in keys {
            let Some(dump) = self.gateway.shard.dump_key(self.db, key) else { continue };
            let now_ms = self.gateway.service.now_ms();
            let ttl_ms = dump
                .expire_at_ms
                .map_or(0, |expire_at_ms| expire_at_ms.saturating_sub(now_ms).max(1));
            if let Err(error) = target.restore(&self.request, key, ttl_ms, &dump).await {
                // Earlier keys may have arrived, but none is acknowledged, so keep them all.
                return (Vec::new(), Some(error));
            }
            sent.push((*key, dump.digest));
        }
        let (mut transferred, mut first_error) = (Vec::new(), None);
        for sent_key in sent {
            match target.read_status().await {
                Ok(Ok(())) => transferred.push(sent_key),
                Ok(Err(rejection)) => first_error = first_error.or(Some(rejection)),
                Err(io_error) => return (transferred, Some(io_error)),
            }
        }
        (transferred, first_error)
    }

    /// Deletes the transferred keys and waits until that is applied.
    async fn delete_transferred(&self, transferred: &[Transferred<'_>]) -> Result {
        let gateway = &self.gateway;
        gateway.shard.propose(MIGRATE_COMMAND_DELETE, deletion_payload(self.db, transferred));
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        let is_still_present =
            |(key, digest): &Transferred<'_>| gateway.shard.is_key_unchanged(self.db, key, *digest);
        while transferred.iter().any(is_still_present) {
            if !gateway.shard.group().is_leader() || Instant::now() > deadline {
                return Err(node_error::OUTCOME_UNKNOWN);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// The log entry that deletes each key if its value still has the given digest.
fn deletion_payload(db: u16, transferred: &[Transferred<'_>]) -> Bytes {
    let mut out = Vec::new();
    encode_command(&mut out, [b"SELECT" as &[u8], db.to_string().as_bytes()].into_iter());
    let mut command = vec![DELETE_IF_DIGEST_COMMAND.to_vec()];
    for (key, digest) in transferred {
        command.extend([key.to_vec(), format!("{digest:032x}").into_bytes()]);
    }
    encode_command(&mut out, command.iter().map(Vec::as_slice));
    out.into()
}
