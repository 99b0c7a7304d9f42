//! `CLUSTER COLOCATE` and `CLUSTER COLOCATION`.

use quoris_cluster::Cluster;
use quoris_engine::spec::{Traits, integer, one_of, string, token};
use quoris_engine::{Args, CommandError, Result, error};
use quoris_gateway::Outcome;
use quoris_resp::Writer;
use quoris_types::colocation::{InvalidColocation, Scope};

use super::backup::NOT_LEADER;
use super::{extension_spec, failure, info_spec, require_cluster};
use crate::declare::{self, NodeCommand, NodeCx};

const NOT_CURRENT: CommandError = CommandError::fixed(
    "ERR the rules may be outdated: this node cannot reach a quorum of the topology group",
);

/// `CLUSTER COLOCATE <ADD | REMOVE | SURVEY> <DB number | PREFIX prefix>`
pub(super) const COLOCATE: NodeCommand = NodeCommand::new(
    declare::Scope::Refused,
    extension_spec("colocate", "Starts to add or remove a colocation rule.")
        .sub_args(&[
            one_of(
                "action",
                &[token("add", "ADD"), token("remove", "REMOVE"), token("survey", "SURVEY")],
            ),
            one_of("scope", &[integer("number").after("DB"), string("prefix").after("PREFIX")]),
        ])
        .redis_difference(
            "Not in Redis. `CLUSTER COLOCATION` shows the result. `SURVEY` changes nothing, and \
             returns the size of the matching keys of a leader's shard as JSON.",
        ),
    colocate,
);

/// `CLUSTER COLOCATION [SYNC]`
pub(super) const COLOCATION: NodeCommand = NodeCommand::new(
    declare::Scope::Refused,
    info_spec("colocation", "7.2.0", "Returns the colocation rules.")
        .sub_args(&[token("sync", "SYNC").optional()])
        .redis_difference(
            "Not in Redis. With `SYNC`, the node first catches up with the topology group.",
        )
        .traits(Traits::OBSERVER_POLL),
    colocation,
);

fn colocate(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let is_enabled = match &*args.keyword(2) {
        b"add" => Some(true),
        b"remove" => Some(false),
        b"survey" => None,
        _ => return Err(error::SYNTAX),
    };
    let value = str::from_utf8(&args[4]).unwrap_or_default();
    let scope = match &*args.keyword(3) {
        b"db" => Scope::Database(value.parse().map_err(|_| failure(InvalidColocation::Database))?),
        b"prefix" => Scope::Prefix(value.parse().map_err(failure)?),
        _ => return Err(error::SYNTAX),
    };
    let Some(is_enabled) = is_enabled else {
        return cx.defer(async move |cx| {
            let survey = cx.server.shard.survey(&scope).await.ok_or(NOT_LEADER)?;
            let json = serde_json::to_vec(&survey).expect("the keys of its map are strings");
            cx.reply(|reply| reply.bulk(&json))
        });
    };
    let database_count = cx.gateway.config.borrow().databases() as u16;
    if is_enabled && matches!(scope, Scope::Database(db) if db >= database_count) {
        return Err(error::DB_OUT_OF_RANGE);
    }
    cx.gateway.check_membership()?;
    cx.defer(async move |cx| {
        let result = cluster.proposer.colocate(scope, is_enabled).await;
        result.map_err(failure)?;
        cx.reply(|reply| reply.simple("OK"))
    })
}

fn colocation(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    if args.len() == 2 {
        write_rules(&cluster, reply);
        return Ok(Outcome::Done);
    }
    if args.len() > 3 || !args.is_keyword(2, "sync") {
        return Err(error::SYNTAX);
    }
    cx.defer(async move |cx| {
        let deadline = &cluster.proposer.quorum_deadline();
        if !cluster.proposer.catch_up_on_records(deadline).await {
            return Err(NOT_CURRENT);
        }
        cx.reply(|reply| write_rules(&cluster, reply))
    })
}

/// Writes the record, and whether all shards that own slots have applied it.
fn write_rules(cluster: &Cluster, reply: &mut Writer<'_>) {
    let topology = cluster.view.topology();
    reply.map(2);
    reply.bulk(b"rules");
    reply.bulk(topology.colocation().to_string().as_bytes());
    reply.bulk(b"applied");
    reply.integer(topology.is_colocation_applied().into());
}
