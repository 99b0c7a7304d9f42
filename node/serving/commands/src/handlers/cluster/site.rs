//! `CLUSTER SITE`: the topology changes of `cluster-cli site`.

use quoris_engine::spec::{one_of, string, token};
use quoris_engine::{Args, CommandError, Result, error};
use quoris_gateway::Outcome;
use quoris_resp::Writer;
use quoris_topology::migration::Step;
use quoris_topology::{Change, Site};

use super::{extension_spec, failure, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Scope};

const RECOVERY_PENDING: CommandError =
    CommandError::fixed("ERR a disaster recovery has not been completed; see `cluster-cli doctor`");

/// `CLUSTER SITE <SWITCH site | RELEASE>`
pub(super) const SITE: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec("site", "Changes the primary site, or stops retaining keys for the others.")
        .redis_difference("Not in Redis: `cluster-cli site` sends it.")
        .sub_args(&[one_of(
            "action",
            &[string("site").after("SWITCH"), token("release", "RELEASE")],
        )]),
    site,
);

fn site(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let topology = cluster.view.topology();
    let changes = match (&*args.keyword(2), args.len()) {
        (b"switch", 4) => {
            let site: Site = quoris_resp::excerpt(&args[3]).parse().map_err(failure)?;
            // An older release, which a cluster without sites may have, cannot read the change.
            if !topology.sites().contains(&site) {
                return Err(failure(format!("no node is in site {site}")));
            }
            Vec::from_iter(topology.has_standbys().then_some(Change::SwitchSite(site)))
        }
        (b"release", 3) => {
            let jobs = topology.migrations().iter().filter(|job| job.awaits_standbys);
            jobs.map(|job| cluster.migrations.migration_step(job.id, Step::Release)).collect()
        }
        _ => return Err(error::SYNTAX),
    };
    if cluster.membership.is_recovery_pending() {
        return Err(RECOVERY_PENDING);
    }
    cx.defer(async move |cx| {
        for change in &changes {
            cluster.proposer.commit_change(change).await.map_err(failure)?;
        }
        cx.reply(|reply| reply.simple("OK"))
    })
}
