//! `CLUSTER FINALIZE`: raises the cluster version after a rolling upgrade.

use quoris_engine::spec::token;
use quoris_engine::{Args, Result, error};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

use super::{extension_spec, failure};
use crate::declare::{NodeCommand, NodeCx, Scope};

/// `CLUSTER FINALIZE [DRYRUN]`
pub(super) const FINALIZE: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec("finalize", "Raises the cluster version after all nodes have been upgraded.")
        .redis_difference("Not in Redis: `cluster-cli upgrade finalize` sends it.")
        .sub_args(&[token("dryrun", "DRYRUN").optional()])
        .complexity("O(N) where N is the number of nodes"),
    finalize,
);

/// Also works with `cluster-enabled no`, because such a node has a cluster version too.
fn finalize(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let is_dry_run = match args.len() {
        2 => false,
        3 if matches!(&*args.keyword(2), b"dryrun") => true,
        _ => return Err(error::SYNTAX),
    };
    cx.defer(async move |cx| {
        let cluster = &cx.gateway.cluster;
        let upgrade = cluster.check_upgrade().await.map_err(failure)?;
        if !is_dry_run {
            cluster.finalize(&upgrade).await.map_err(failure)?;
        }
        cx.reply(|reply| {
            reply.map(2);
            reply.bulk(b"from");
            reply.integer(i64::from(upgrade.from));
            reply.bulk(b"to");
            reply.integer(i64::from(upgrade.to));
        })
    })
}
