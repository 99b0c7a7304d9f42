//! Runs a command of a standalone client on all nodes, and merges their replies.
//!
//! The gateway runs the command first, so an invalid one changes no node. The other nodes then run it
//! in parallel. It is not atomic: if some fail, the error names them. The standbys of other sites are
//! left out.

pub(crate) mod merge;

use std::fmt::Write as _;

use futures::stream::{FuturesUnordered, StreamExt as _};
use quoris_cluster::Cluster;
use quoris_engine::{Args, CommandError, Result, error};
use quoris_gateway::registry::{CommandEntry, Merge, NodeReply, Required};
use quoris_gateway::remote::{CallError, RemoteCommand, address_of};
use quoris_gateway::{Gateway, Outcome, node_error};
use quoris_resp::{Protocol, Reply, Writer, encode_command};
use quoris_shard_api::parse_spans;
use quoris_topology::NodeId;
use quoris_topology::format::Liveness;

use crate::declare::{AnyHandler, NodeCx};

/// Runs a command whose `handler` replies at once.
pub(crate) fn run(
    cx: &mut NodeCx<'_>,
    command_index: u16,
    handler: AnyHandler,
    merge: Merge,
    args: Args<'_>,
) -> Result<Outcome> {
    if cx.session.multi.is_executing() {
        return Err(node_error::NOT_IN_EXEC);
    }
    let local = run_locally(cx, command_index, handler, merge.required, args)?;
    cx.defer(async move |cx| {
        let closes = local.closes;
        let result = local.complete(cx.gateway, merge).await;
        if closes {
            cx.session.transport.close_after_reply();
        }
        let reply = result?;
        cx.reply(|writer| write_reply(&reply, writer))
    })
}

/// Like [`run`], for a command of a transaction. Appends its reply to `output`.
pub(crate) async fn run_queued(
    cx: &mut NodeCx<'_>,
    command_index: u16,
    (handler, merge): (AnyHandler, Merge),
    args: Args<'_>,
    output: &mut Vec<u8>,
) -> Result<Outcome> {
    let local = run_locally(cx, command_index, handler, merge.required, args)?;
    let closes = local.closes;
    let reply = local.complete(cx.gateway, merge).await?;
    write_reply(&reply, &mut Writer::new(output, cx.session.options.protocol.get()));
    Ok(if closes { Outcome::Close } else { Outcome::Done })
}

/// Runs a command only on another `node` of the process. Without a reply, as after `SHUTDOWN`, the
/// connection closes.
pub(crate) fn run_on_sibling(
    cx: &NodeCx<'_>,
    entry: &CommandEntry,
    node: NodeId,
    args: Args<'_>,
) -> Result<Outcome> {
    let command = RemoteCommand::new(unrenamed(entry, args), reply_bytes_max(cx.gateway));
    cx.defer(async move |cx| match command.run(&cx.gateway.cluster, node).await {
        Ok(Reply::Error(text)) => Err(CommandError::text(text)),
        Ok(reply) => cx.reply(|writer| write_reply(&reply, writer)),
        Err(_) => {
            cx.session.transport.kill();
            Ok(())
        }
    })
}

/// Like [`run_on_sibling`], for a command of a transaction whose connection that node has accepted.
pub(crate) async fn run_queued_on_sibling(
    cx: &NodeCx<'_>,
    entry: &CommandEntry,
    args: Args<'_>,
    output: &mut Vec<u8>,
) -> Result<Outcome> {
    let node = cx.session.endpoint.accepted_by.expect("a sibling has passed the connection");
    let command = RemoteCommand::new(unrenamed(entry, args), reply_bytes_max(cx.gateway));
    match command.run(&cx.gateway.cluster, node).await {
        Ok(Reply::Error(text)) => return Err(CommandError::text(text)),
        Ok(reply) => {
            write_reply(&reply, &mut Writer::new(output, cx.session.options.protocol.get()))
        }
        Err(_) => cx.session.transport.kill(),
    }
    Ok(Outcome::Done)
}

/// Returns a request with the declared name, because `rename-command` can differ between nodes.
fn unrenamed<'a>(entry: &CommandEntry, args: Args<'a>) -> std::vec::IntoIter<&'a [u8]> {
    let mut arguments: Vec<_> = args.from(0).collect();
    arguments[0] = entry.container.unwrap_or(entry.command.spec.name).as_bytes();
    arguments.into_iter()
}

/// A command that has run on the gateway only.
struct LocalRun {
    request: Vec<u8>,
    reply: Reply,
    /// It closes its own client.
    closes: bool,
}

fn run_locally(
    cx: &mut NodeCx<'_>,
    command_index: u16,
    handler: AnyHandler,
    required: Required,
    args: Args<'_>,
) -> Result<LocalRun> {
    cx.gateway.admit_broadcast(args.from(0).map(<[u8]>::len).sum())?;
    let mut output = Vec::new();
    let mut writer =
        Writer::new(&mut output, Protocol::Resp3).with_limit(reply_bytes_max(cx.gateway));
    let closes = match handler.run(cx, args, &mut writer) {
        Ok(Outcome::Done) => false,
        Ok(Outcome::Close) => true,
        Err(error) if matches!(required, Required::Each) => {
            writer.error(error.as_str());
            false
        }
        Err(error) => return Err(error),
        Ok(_) => unreachable!("a command for all nodes replies at once"),
    };
    let (false, Ok(Some((reply, _)))) = (writer.is_truncated(), Reply::parse(&output)) else {
        return Err(error::REPLY_TOO_LARGE);
    };
    let mut request = Vec::new();
    encode_command(&mut request, unrenamed(cx.gateway.registry.entry(command_index), args));
    Ok(LocalRun { request, reply, closes })
}

impl LocalRun {
    /// Runs it on the other nodes, and returns the merged reply.
    async fn complete(self, gateway: &Gateway, merge: Merge) -> Result<Reply> {
        let LocalRun { request, reply, .. } = self;
        let (cluster, spans) = (&gateway.cluster, parse_spans(&request));
        let args = Args::new(&request, &spans);
        let mut results = match merge.required {
            Required::AllUntil(is_conclusive) if is_conclusive(&args, &reply) => Results::default(),
            required => run_on_peers(gateway, &args, required).await,
        };
        match reply {
            Reply::Error(text) if matches!(merge.required, Required::Each) => {
                let is_same = results.failures.iter().all(|it| it.1.as_ref() == Some(&text));
                if is_same && results.replies.is_empty() {
                    return Err(CommandError::text(text));
                }
                results.failures.push((cluster.view.local_id(), Some(text)));
            }
            reply => results.replies.push((cluster.view.local_id(), reply)),
        }
        results.merge(cluster, merge, &args)
    }
}

/// One node's share of the memory for a reply.
pub(crate) fn reply_bytes_max(gateway: &Gateway) -> usize {
    gateway.service.output_bytes_max() / gateway.cluster.view.topology().nodes().len().max(1)
}

#[derive(Default)]
pub(crate) struct Results {
    pub(crate) replies: Vec<(NodeId, Reply)>,
    /// The error reply of each node that has failed, or `None` if it is unreachable.
    pub(crate) failures: Vec<(NodeId, Option<String>)>,
}

/// Runs a command on all other nodes. After a conclusive reply, returns only that.
pub(crate) async fn run_on_peers(
    gateway: &Gateway,
    args: &Args<'_>,
    required: Required,
) -> Results {
    let (cluster, is_optional) = (&gateway.cluster, matches!(required, Required::None));
    let mut command = RemoteCommand::new(args.from(0), reply_bytes_max(gateway));
    let mut nodes = cluster.view.awaited_peers();
    if is_optional {
        nodes.retain(|node| cluster.monitor.health_of(*node).liveness != Liveness::Failed);
    } else {
        command.require_user_version(cluster.view.topology().user_version());
    }
    let timing = cluster.peers.timing();
    let limit = if is_optional { timing.rpc_timeout() } else { timing.quorum_timeout() };
    let command = &command;
    let call = |node: NodeId| async move {
        // A busy node does not delay a reply that is useful without it.
        let deadline = cluster.peers.deadline(limit, (!is_optional).then(|| node.raft_id()));
        (node, deadline.run(command.run(cluster, node)).await)
    };
    let mut calls: FuturesUnordered<_> = nodes.into_iter().map(call).collect();
    let mut results = Results::default();
    while let Some((node, result)) = calls.next().await {
        match (result.unwrap_or(Err(CallError::Unreachable)), required) {
            (Ok(Reply::Error(text)), _) => results.failures.push((node, Some(text))),
            (Ok(reply), Required::AllUntil(is_conclusive)) if is_conclusive(args, &reply) => {
                return Results { replies: vec![(node, reply)], failures: Vec::new() };
            }
            (Ok(reply), _) => results.replies.push((node, reply)),
            (Err(CallError::NotRunning), _) | (Err(_), Required::None) => {}
            (Err(CallError::Unreachable), _) => results.failures.push((node, None)),
        }
    }
    results
}

impl Results {
    fn merge(mut self, cluster: &Cluster, merge: Merge, args: &Args<'_>) -> Result<Reply> {
        let topology = cluster.view.topology();
        let shard_of = |node| topology.node(node).map_or(cluster.view.shard_id(), |it| it.shard);
        let is_leader = |node| cluster.leaders.leader_of(shard_of(node)) == Some(node);
        self.replies.sort_by_key(|(node, _)| (!is_leader(*node), *node));
        let mut effect = format!(
            "it was executed on {} of {} nodes",
            self.replies.len(),
            1 + cluster.view.awaited_peers().len()
        );
        let replies = self.replies.into_iter().map(|(node, reply)| NodeReply {
            address: address_of(cluster, node),
            shard: shard_of(node),
            reply,
        });
        match ((merge.combine)(args, replies.collect()), &self.failures[..]) {
            (Reply::Error(text), []) => Err(CommandError::text(text)),
            (reply, []) => Ok(reply),
            (_, [(_, Some(text)), ..]) if matches!(merge.required, Required::None) => {
                Err(CommandError::text(text.clone()))
            }
            (reply, _) => {
                if let Reply::Integer(result) = reply {
                    let _ = write!(effect, ", with the result {result}");
                }
                Err(incomplete(cluster, self.failures, &effect))
            }
        }
    }
}

/// The error of a command that has failed on some nodes. `effect` says what has happened anyway.
pub(crate) fn incomplete(
    cluster: &Cluster,
    failures: impl IntoIterator<Item = (NodeId, Option<String>)>,
    effect: &str,
) -> CommandError {
    let describe = |(node, error): (NodeId, Option<String>)| {
        format!("{} ({})", address_of(cluster, node), error.as_deref().unwrap_or("no reply"))
    };
    let mut nodes: Vec<_> = failures.into_iter().map(describe).collect();
    nodes.sort();
    CommandError::text(format!(
        "ERR the command was not confirmed by {}; {effect}",
        nodes.join(", ")
    ))
}

/// Encodes a reply in the client's protocol.
fn write_reply(reply: &Reply, writer: &mut Writer<'_>) {
    match reply {
        Reply::Simple(text) => writer.simple(text),
        Reply::Error(text) => writer.error(text),
        Reply::Integer(value) => writer.integer(*value),
        Reply::Double(value) => writer.double(*value),
        Reply::Bulk(bytes) => writer.bulk(bytes),
        Reply::Verbatim(_, text) => writer.verbatim("txt", text),
        Reply::Array(elements) => {
            writer.array(elements.len());
            elements.iter().for_each(|element| write_reply(element, writer));
        }
        Reply::Map(pairs) => {
            writer.map(pairs.len());
            pairs
                .iter()
                .flat_map(|(key, value)| [key, value])
                .for_each(|it| write_reply(it, writer));
        }
        // These commands use no other types.
        _ => writer.null(),
    }
}
