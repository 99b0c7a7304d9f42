//! Commands that add nodes to a running cluster and remove them from it.
//!
//! `CLUSTER INVITE` records a new node and returns the *plan* (its bootstrap configuration) to pass
//! to its `CLUSTER FORM`. `CLUSTER MEET`, which Redis's tools send to the new node, makes that node
//! request the invitation itself. `CLUSTER FORGET` removes a node permanently, and `CLUSTER RESET`
//! turns a removed node into an empty one with a new ID. The shard leaders carry out the resulting
//! Raft membership changes: see [`quoris_cluster`].

use std::time::Duration;

use quoris_cluster::{MembershipError, ShardChoice};
use quoris_engine::spec::{integer, one_of, string, token};
use quoris_engine::{Args, CommandError, Result, error, options};
use quoris_gateway::{Outcome, host_and_port};
use quoris_interop::Target;
use quoris_resp::{Reply, Writer};
use quoris_topology::{Address, Departure, NodeId, Plan, PlanKey, ShardId, Site};
use quoris_types::version::{SITES, check_oldest};
use tokio::time::{Instant, sleep};

use super::form::join;
use super::{admin_spec, extension_spec, failure, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope, reply_ok};
use crate::server::Server;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

const UNDELIVERED_RECORDS: CommandError = CommandError::fixed(quoris_types::with_code!(
    LastMember,
    "ERR the shard has feed records to deliver; consume the stream of each full feed, or drop it"
));
const UNKNOWN_RECORDS: CommandError = CommandError::fixed(
    "ERR the shard does not answer, and may have feed records to deliver; start its node, or give \
     it up with `cluster-cli recover`",
);
const CANNOT_FORGET_SELF: CommandError =
    CommandError::fixed("ERR I tried hard but I can't forget myself...");
const RESET_WITH_KEYS: CommandError =
    CommandError::fixed("ERR CLUSTER RESET can't be called with master nodes containing keys");
const STILL_A_MEMBER: CommandError = CommandError::fixed(
    "ERR this node is still a cluster member: first send CLUSTER FORGET to another node",
);
const REMOVAL_INCOMPLETE: CommandError = CommandError::fixed(
    "TRYAGAIN the cluster has not finished removing this node, or is not responding; if the \
     cluster secret was rotated, stop this node and empty its data directory",
);
const SITES_NEED_UPGRADE: CommandError =
    CommandError::fixed("ERR a standby site needs `cluster-cli upgrade finalize` first");
const SITES_NEED_PERSISTENCE: CommandError = CommandError::fixed(
    "ERR a standby site needs persistence aof; copy a cluster without it with `cluster-cli export`",
);
const INVALID_KEY: CommandError =
    CommandError::fixed("ERR Invalid key: expected the reply of CLUSTER PLANKEY");
const NOT_EMPTY: CommandError =
    CommandError::fixed("ERR this node holds keys, but only an empty node can join: use FLUSHALL");
const ALREADY_IN_CLUSTER: CommandError = CommandError::fixed(
    "ERR this node already belongs to a cluster: send CLUSTER MEET to the new node, with this \
     node's address",
);

/// `CLUSTER INVITE node-id host port bus-port [SHARD shard-id | NEWSHARD] [TLSPORT tls-port] [ZONE
/// zone] [SITE site] [VERSION supported-version] [KEY public-key]`
pub(super) const INVITE: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec("invite", "Records a new node and returns the plan with which it joins.")
        .redis_difference("Not in Redis: `cluster-cli add-node` sends it.")
        .sub_args(&[
            string("node-id"),
            string("host"),
            integer("port"),
            integer("bus-port"),
            one_of("place", &[string("shard-id").after("SHARD"), token("newshard", "NEWSHARD")])
                .optional(),
            integer("tls-port").after("TLSPORT").optional(),
            string("zone").after("ZONE").optional(),
            string("site").after("SITE").optional(),
            integer("supported-version").after("VERSION").optional(),
            string("public-key").after("KEY").optional(),
        ])
        .complexity("O(N) where N is the number of nodes"),
    invite,
);

/// `CLUSTER MEET ip port [cluster-bus-port]`
pub(super) const MEET: NodeCommand = NodeCommand::new(
    Scope::Refused,
    admin_spec(
        "meet",
        "3.0.0",
        "Joins this empty node, as a new shard, to the cluster of the given node.",
    )
    .redis_difference(
        "A new node is added by sending the command to that node. On a member, the command only \
             reconnects to another member that has moved to the address.",
    )
    .sub_args(&[string("ip"), integer("port"), integer("cluster-bus-port").optional()]),
    meet,
)
.requirement(Requirement::Repair);

/// CLUSTER FORGET node-id
pub(super) const FORGET: NodeCommand = NodeCommand::new(
    Scope::Refused,
    admin_spec("forget", "3.0.0", "Permanently removes a node from the cluster.")
        .redis_difference(
            "One call applies to all nodes. Rejected if a shard would lose its quorum.",
        )
        .sub_args(&[string("node-id")]),
    forget,
);

/// `CLUSTER RESET [HARD | SOFT]`
pub(super) const RESET: NodeCommand = NodeCommand::new(
    Scope::Refused,
    admin_spec("reset", "3.0.0", "Erases a node that was removed from its cluster.")
        .redis_difference("A removed node always gets a new ID.")
        .sub_args(&[
            one_of("reset-type", &[token("hard", "HARD"), token("soft", "SOFT")]).optional()
        ]),
    reset,
)
.requirement(Requirement::Repair);

/// CLUSTER SUCCESSOR node-id successor-id
pub(super) const SUCCESSOR: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec("successor", "Records which node is to replace a member.")
        .redis_difference(
            "Not in Redis: `cluster-cli replace-node` sends it, so that it can be rerun.",
        )
        .sub_args(&[string("node-id"), string("successor-id")]),
    successor,
);

fn successor(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let parse_node_id = |index: usize| {
        let id = quoris_resp::excerpt(&args[index]).parse::<NodeId>();
        id.map_err(|error| failure(format!("Invalid node: {error}")))
    };
    let (node, successor) = (parse_node_id(2)?, parse_node_id(3)?);
    cx.defer(async move |cx| {
        cluster.set_successor(node, successor).await.map_err(failure)?;
        cx.reply(|reply| reply.simple("OK"))
    })
}

/// CLUSTER DEPARTURES
pub(super) const DEPARTURES: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec(
        "departures",
        "Lists the nodes that were recently removed or are being replaced.",
    )
    .redis_difference("Not in Redis: `cluster-cli` resumes membership changes with it.")
    .complexity("O(N) where N is the number of departures, at most 256"),
    departures,
)
.requirement(Requirement::None);

fn departures(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let topology = cluster.view.topology();
    reply.array(topology.departures().len());
    for Departure { node, shard_position, successor } in topology.departures() {
        let fields = [
            ("id", node.id.to_string()),
            ("endpoint", node.endpoint(cluster.view.options().preferred_endpoint).to_owned()),
            ("ip", node.host.clone()),
            ("port", node.client_port(cx.session.endpoint.is_encrypted).to_string()),
            ("shard", node.shard.to_string()),
            ("site", node.site.to_string()),
            ("shard-position", shard_position.to_string()),
            ("successor", successor.map(|id| id.to_string()).unwrap_or_default()),
            (
                "raft-member",
                u8::from(cluster.groups.may_have_member(node.id.raft_id())).to_string(),
            ),
        ];
        reply.map(fields.len());
        for (name, value) in fields {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        }
    }
    Ok(Outcome::Done)
}

/// The arguments of `CLUSTER INVITE`.
struct InviteRequest {
    id: NodeId,
    address: Address,
    shard_choice: Option<ShardChoice>,
    site: Option<Site>,
    /// The newest cluster version that the node supports.
    supported_version: Option<u64>,
    /// The public key with which to encrypt the plan.
    key: Option<String>,
}

fn invite(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let InviteRequest { id, address, shard_choice, site, supported_version, key } =
        parse_invite(&args, cx.server)?;
    // The node would refuse its invitation, but remain in the topology.
    let version = u64::from(cluster.versions.active());
    if supported_version.is_some_and(|supported| supported < version) {
        return Err(failure(format!("the new node must be upgraded to cluster version {version}")));
    }
    if site.as_ref().is_some_and(|site| site != cluster.view.topology().primary_site()) {
        if cluster.versions.active() < SITES {
            return Err(SITES_NEED_UPGRADE);
        }
        if cx.server.shard.try_group().is_some_and(|group| group.is_in_memory()) {
            return Err(SITES_NEED_PERSISTENCE);
        }
    }
    if key.as_deref().is_some_and(|key| !PlanKey::is_public_key(key)) {
        return Err(INVALID_KEY);
    }
    cx.defer(async move |cx| {
        let local_ip = cx.session.endpoint.local.ip().to_canonical().to_string();
        let seed = cx.server.identity.hash_seed;
        let placement = (shard_choice.unwrap_or(ShardChoice::Smallest), site);
        let plan =
            cluster.invite((id, address), placement, local_ip, seed).await.map_err(failure)?;
        let text = match key {
            None => plan.to_json(),
            Some(key) => plan.seal_for(&key, cx.server.entropy.next_key()).ok_or(INVALID_KEY)?,
        };
        cx.reply(|reply| reply.bulk(text.as_bytes()))
    })
}

fn parse_invite(args: &Args<'_>, server: &Server) -> Result<InviteRequest> {
    let text = |index: usize| quoris_resp::excerpt(&args[index]).into_owned();
    // The plain client port may be 0 for a node that only accepts TLS.
    let has_tls = args.find_keyword(6, "tlsport").is_some();
    let port = |index: usize| {
        let port = text(index).parse().ok().filter(|port| *port != 0 || has_tls && index == 4);
        port.ok_or_else(|| failure(format!("Invalid TCP port specified: {}", text(index))))
    };
    let id = text(2).parse().map_err(|error| failure(format!("Invalid node: {error}")))?;
    let mut address =
        Address { host: text(3), port: port(4)?, bus_port: port(5)?, ..Address::default() };
    let (mut shard_choice, mut site, mut supported_version, mut key) = (None, None, None, None);
    let mut parser = args.options(6);
    while let Some(option) = parser.next_keyword() {
        match &*option {
            b"newshard" if shard_choice.is_none() => {
                shard_choice = Some(ShardChoice::New(ShardId::new(server.entropy.next_id())));
            }
            b"shard" if shard_choice.is_none() => {
                let shard = text(parser.values(1)?.start).parse();
                shard_choice = Some(ShardChoice::Shard(
                    shard.map_err(|error| failure(format!("Invalid shard: {error}")))?,
                ));
            }
            b"tlsport" if address.tls_port == 0 => {
                address.tls_port = port(parser.values(1)?.start)?
            }
            b"zone" if address.zone.is_none() => address.zone = Some(text(parser.values(1)?.start)),
            b"site" if site.is_none() => {
                site = Some(text(parser.values(1)?.start).parse().map_err(failure)?);
            }
            b"version" if supported_version.is_none() => {
                let value = &args[parser.values(1)?.start];
                supported_version = Some(options::bounded(value, 0_u64.., error::OUT_OF_RANGE)?);
            }
            b"key" if key.is_none() => key = Some(text(parser.values(1)?.start)),
            _ => return Err(error::SYNTAX),
        }
    }
    address.check().map_err(failure)?;
    Ok(InviteRequest { id, address, shard_choice, site, supported_version, key })
}

fn meet(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let text = |index: usize| quoris_resp::excerpt(&args[index]).into_owned();
    let number = |index: usize| quoris_resp::parse_i64(&args[index]);
    let Some(port) = number(3) else {
        return Err(failure(format!("Invalid TCP base port specified: {}", text(3))));
    };
    if args.len() > 4 && number(4).is_none() {
        return Err(failure(format!("Invalid TCP bus port specified: {}", text(4))));
    }
    let host = text(2);
    let ip = host.parse::<std::net::IpAddr>().ok();
    let Some((ip, port)) = ip.zip(u16::try_from(port).ok().filter(|port| *port != 0)) else {
        return Err(failure(format!("Invalid node address specified: {host}:{port}")));
    };
    if !cluster.view.bootstrap_config().is_standalone() || !cluster.view.is_single_node() {
        let bus_port = if args.len() > 4 { number(4) } else { Some(i64::from(port) + 10_000) };
        let bus_port =
            bus_port.and_then(|port| u16::try_from(port).ok()).ok_or(ALREADY_IN_CLUSTER)?;
        return cx.defer(async move |cx| {
            if !cx.gateway.cluster.gossip.reconnect_at((ip, bus_port).into()).await {
                return Err(ALREADY_IN_CLUSTER);
            }
            cx.reply(|reply| reply.simple("OK"))
        });
    }
    // Check now, before the cluster records this node as a member.
    cluster.membership.check_requires_join().map_err(failure)?;
    if cx.server.shard.key_count() > 0 {
        return Err(NOT_EMPTY);
    }
    cx.defer(async move |cx| {
        let local_ip = cx.session.endpoint.local.ip().to_canonical().to_string();
        let plan = request_invitation(cx.server, host_and_port(&host, port), local_ip).await?;
        join(cx, plan).await
    })
}

/// Asks the member at `address` to invite this node. `local_ip` is the fallback for this node's
/// announced host.
async fn request_invitation(server: &Server, address: String, local_ip: String) -> Result<Plan> {
    // The nodes of a cluster usually share one password.
    let password =
        server.gateway.config.borrow().requirepass().map(|secret| secret.as_bytes().to_vec());
    let auth_args: Vec<_> = password.into_iter().collect();
    let timeout = server.gateway.cluster.peers.timing().membership_timeout();
    let mut peer = Target::connect(&server.dial, address, timeout, &auth_args).await?;
    // This node would refuse its invitation, but remain in the topology.
    if let Some(version) = cluster_version_in(&peer.call(&[b"INFO", b"cluster"]).await?) {
        check_oldest(version).map_err(failure)?;
    }
    let cluster = &server.gateway.cluster;
    let own_address = cluster.view.options().address.to_address();
    let host = if own_address.host.is_empty() { local_ip } else { own_address.host };
    let (port, bus_port) = (own_address.port.to_string(), own_address.bus_port.to_string());
    let mut command = vec!["CLUSTER", "INVITE", &server.identity.node_id, &host, &port, &bus_port];
    command.push("NEWSHARD");
    let tls_port = own_address.tls_port.to_string();
    if own_address.tls_port != 0 {
        command.extend(["TLSPORT", &tls_port]);
    }
    if let Some(zone) = &own_address.zone {
        command.extend(["ZONE", zone]);
    }
    let key = cluster.membership.plan_key().public_key();
    let version = cluster.versions.supported().to_string();
    command.extend(["VERSION", &version, "KEY", &key]);
    let command: Vec<_> = command.into_iter().map(str::as_bytes).collect();
    let response = peer.call(&command).await?;
    let error = response.as_error().map(|text| text.trim_start_matches("ERR ").to_owned());
    match (error, response) {
        (Some(error), _) => Err(failure(error)),
        (None, Reply::Bulk(text)) => {
            cluster.membership.plan_key().decode_plan(&text).map_err(failure)
        }
        (None, _) => Err(failure("the other node did not reply with an invitation")),
    }
}

fn cluster_version_in(info: &Reply) -> Option<u32> {
    let mut lines = str::from_utf8(info.as_bytes()?).ok()?.lines();
    lines.find_map(|line| line.strip_prefix("quoris_cluster_version:"))?.parse().ok()
}

fn forget(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let text = quoris_resp::excerpt(&args[2]).into_owned();
    let id: NodeId = text.parse().map_err(|_| failure(MembershipError::Unknown(text)))?;
    if id == cluster.view.local_id() {
        return Err(CANNOT_FORGET_SELF);
    }
    cx.defer(async move |cx| {
        await_empty_outboxes(cx.server, id).await?;
        cluster.forget(id).await.map_err(failure)?;
        cx.reply(|reply| reply.simple("OK"))
    })
}

/// The last member of a shard would take its outboxes with it.
async fn await_empty_outboxes(server: &Server, node: NodeId) -> Result {
    let (cluster, topology) = (&server.gateway.cluster, server.gateway.cluster.view.topology());
    let shard = topology.shards().iter().find(|it| it.members == [node] && it.is_bootstrapped());
    let Some(shard) = shard.filter(|_| !topology.feeds().definitions.is_empty()) else {
        return Ok(());
    };
    let pending = server.shard.feeds().await_shard(shard.id, 0);
    match cluster.proposer.quorum_deadline().run(pending).await {
        Ok(0) => Ok(()),
        Ok(1..) => Err(UNDELIVERED_RECORDS),
        Err(_) => Err(UNKNOWN_RECORDS),
    }
}

fn reset(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    if args.len() > 3 {
        return Err(CommandError::subcommand_syntax("CLUSTER", &args[1]));
    }
    if args.len() == 3 && !matches!(&*args.keyword(2), b"hard" | b"soft") {
        return Err(error::SYNTAX);
    }
    if cluster.view.bootstrap_config().is_standalone()
        && cluster.view.is_single_node()
        && !cluster.membership.is_removed()
    {
        // A standalone node is already in the state that a reset produces.
        if cx.server.shard.key_count() > 0 {
            return Err(RESET_WITH_KEYS);
        }
        return reply_ok(reply);
    }
    cx.defer(async move |cx| {
        let (timing, membership) = (cluster.peers.timing(), &cluster.membership);
        if !wait_until(timing.ping_interval() * 3, || membership.is_removed()).await {
            return Err(STILL_A_MEMBER);
        }
        if !wait_until(timing.membership_timeout(), || membership.can_reset()).await {
            return Err(REMOVAL_INCOMPLETE);
        }
        cluster.membership.schedule_reset().map_err(failure)?;
        cx.reply(|reply| reply.simple("OK"))?;
        cx.server.restart_after_reply(cx.session);
        Ok(())
    })
}

async fn wait_until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !condition() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    condition()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arities_match_redis() {
        let table = [(&INVITE, -6), (&MEET, -4), (&FORGET, 3), (&RESET, -2)];
        for (command, arity) in table {
            let spec = &command.command.spec;
            assert_eq!(spec.arity, arity, "{}", spec.name);
        }
    }
}
