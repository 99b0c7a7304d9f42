//! `REPLICAOF` and `FAILOVER`, the commands of Redis's asynchronous replication. See
//! [`quoris_interop::upstream`].

use std::time::Duration;

use quoris_engine::spec::{Arg, Flags, Group, Spec, block, integer, one_of, string, token};
use quoris_engine::{Args, CommandError, Result, error};
use quoris_gateway::{Outcome, node_error};
use quoris_resp::{Writer, parse_i64};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use crate::declare::{NodeCommand, NodeCx, Scope, reply_ok};
use crate::server::Server;
use crate::stored_master;

pub(super) const COMMANDS: &[NodeCommand] = &[REPLICAOF, SLAVEOF, FAILOVER];

const POLL_INTERVAL: Duration = Duration::from_millis(2);

const ADMIN_FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT);
const MASTER_ARGS: &[Arg] = &[one_of(
    "args",
    &[
        block("host-port", &[string("host"), integer("port")]),
        block("no-one", &[token("no", "NO"), token("one", "ONE")]),
    ],
)];

const fn replicaof_command(name: &'static str, since: &'static str) -> NodeCommand {
    NodeCommand::new(
        Scope::Process,
        Spec::new(
            name,
            Group::Server,
            since,
            "Makes the node a replica of a Redis or Valkey server.",
        )
        .args(MASTER_ARGS)
        .arity(3)
        .redis_difference(
            "Only for an empty standalone node. It survives a restart without `CONFIG REWRITE`. \
             Within a shard, use `CLUSTER FAILOVER`.",
        )
        .flags(ADMIN_FLAGS.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING)),
        replicaof,
    )
}

/// REPLICAOF host port | NO ONE
const REPLICAOF: NodeCommand = replicaof_command("replicaof", "5.0.0");
/// SLAVEOF host port | NO ONE
const SLAVEOF: NodeCommand = replicaof_command("slaveof", "1.0.0");

/// `FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`
const FAILOVER: NodeCommand = NodeCommand::new(
    Scope::Process,
    Spec::new("failover", Group::Server, "6.2.0", "Makes a replica the leader.")
        .args(&[
            block("target", &[string("host"), integer("port"), token("force", "FORCE").optional()])
                .after("TO")
                .optional(),
            token("abort", "ABORT").optional(),
            integer("milliseconds").after("TIMEOUT").optional(),
        ])
        .redis_difference("Always rejected: use `CLUSTER FAILOVER`.")
        .flags(ADMIN_FLAGS.or(Flags::STALE)),
    failover,
);

fn replicaof(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let server = cx.server;
    let is_no_one = args.is_keyword(1, "no") && args.is_keyword(2, "one");
    let is_replica = server.gateway.routing.has_master();
    if is_no_one && is_replica {
        return cx.defer(async move |cx| {
            stored_master::set(cx.server, None)?;
            // The client's next command may be a write.
            while cx.gateway.routing.has_master() && cx.server.upstream.master().is_none() {
                yield_now().await;
            }
            cx.reply(|reply| reply.simple("OK"))
        });
    }
    if !server.gateway.cluster.view.is_single_node() {
        return Err(node_error::REPLICAOF_IN_CLUSTER);
    }
    if !is_no_one {
        server.gateway.check_membership()?;
        if !server.gateway.cluster.view.topology().feeds().definitions.is_empty() {
            return Err(CommandError::fixed("ERR a replica cannot have feeds; drop them first"));
        }
        let port = parse_i64(&args[2]).and_then(|port| u16::try_from(port).ok());
        let port = port.ok_or(CommandError::fixed("ERR Invalid master port"))?;
        let master = Some((args[1].escape_ascii().to_string(), port));
        if master == server.upstream.master() {
            reply.simple("OK Already connected to specified master");
            return Ok(Outcome::Done);
        }
        if is_starting(server) && !cx.session.multi.is_executing() {
            return cx.defer(async move |cx| {
                let deadline = Instant::now() + cx.gateway.cluster.peers.timing().quorum_timeout();
                while is_starting(cx.server) && Instant::now() < deadline {
                    sleep(POLL_INTERVAL).await;
                }
                follow(cx.server, master)?;
                cx.reply(|reply| reply.simple("OK"))
            });
        }
        follow(server, master)?;
    }
    reply_ok(reply)
}

fn follow(server: &Server, master: Option<(String, u16)>) -> Result {
    // A node that has not applied its log yet only appears to be empty.
    if is_starting(server) {
        return Err(node_error::LOADING);
    }
    if !server.gateway.routing.has_master() && !is_node_empty(server) {
        return Err(node_error::REPLICAOF_NOT_EMPTY);
    }
    stored_master::set(server, master)
}

fn is_starting(server: &Server) -> bool {
    server.shard.loading().status(&server.shard).is_some()
        || !server.gateway.service.accepts_writes()
}

/// Whether the node has no keys, no function libraries and no writes in flight.
fn is_node_empty(server: &Server) -> bool {
    let libraries = server.shard.scripting_stats().libraries;
    server.shard.key_count() == 0 && libraries == 0 && server.gateway.service.is_idle()
}

fn failover(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    if cx.gateway.config.borrow().cluster_enabled() {
        return Err(node_error::FAILOVER_IN_CLUSTER);
    }
    Err(match args.try_get(1) {
        None => CommandError::fixed("ERR FAILOVER requires connected replicas."),
        Some(_) if args.is_keyword(1, "abort") && args.len() == 2 => {
            CommandError::fixed("ERR No failover in progress.")
        }
        Some(_) => error::SYNTAX,
    })
}
