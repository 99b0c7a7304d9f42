//! The parts of a recovery that are particular to standby sites.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use quoris_diagnostics::naming::shard_letter;
use quoris_storage::{TERMS_PER_GENERATION, utc};
use quoris_topology::recovery::protocol::GroupKind;
use quoris_topology::{Node, Site, Topology};

use crate::plan::{Plan, best_survivor};
use crate::{Error, Survivor, Transport, inspect, inspect_all};

/// Returns the addresses of the nodes that continue if `site` is promoted: its own and those of the
/// other standby sites, as far as they answer. `seeds` are any nodes of the cluster.
///
/// # Errors
/// [`Error::Unreachable`] if a seed does not answer, and [`Error::Refused`] if no node of `site` does.
pub async fn find_standbys(
    transport: &impl Transport,
    seeds: &[String],
    site: &Site,
    timeout: Duration,
) -> Result<Vec<String>, Error> {
    let seeds = inspect_all(transport, seeds, timeout).await?;
    let topologies = seeds.iter().map(|seed| &seed.status.topology);
    let newest = topologies.max_by_key(|it| (it.fence().generation, it.epoch()));
    let topology = newest.ok_or_else(|| Error::Refused("no nodes were named".to_owned()))?;
    let continues = |node: &&Node| node.site == *site || topology.is_standby(node.id);
    let others = topology
        .nodes()
        .filter(continues)
        .map(async |node| inspect(transport, &transport.address_of(node)).await.ok());
    let others: Vec<_> = join_all(others).await.into_iter().flatten().collect();
    // A seed comes last, because its recorded address may be out of date.
    let members = others.iter().chain(&seeds).filter_map(|Survivor { address, status }| {
        let node = topology.node(status.id).filter(continues)?;
        status.membership_error.is_none().then_some((node.id, (&node.site, address)))
    });
    let members: BTreeMap<_, _> = members.collect();
    if members.values().any(|(own, _)| *own == site) {
        return Ok(members.into_values().map(|(_, address)| address.clone()).collect());
    }
    let sites: Vec<_> = topology.sites().into_iter().map(Site::as_str).collect();
    Err(Error::Refused(if sites.contains(&site.as_str()) {
        format!("no node of site {site} answers; name its nodes at their current addresses")
    } else {
        format!("the cluster has no site {site}, only {}", sites.join(", "))
    }))
}

impl Plan {
    /// Reports what the shards lack that continue from a standby.
    pub(crate) fn add_missing_writes(&mut self, survivors: &[Survivor], topology: &Topology) {
        let (mut risks, mut is_moving_keys) = (Vec::new(), false);
        for (index, shard) in topology.shards().iter().enumerate() {
            let replicas: Vec<_> =
                survivors.iter().filter(|it| it.status.shard == shard.id).collect();
            let Some(best) = best_survivor(&replicas, GroupKind::Shard) else { continue };
            let (letter, applied) = (shard_letter(index), &best.status.applied);
            let (term, _) = best.status.shard_log.last.unwrap_or_default();
            risks.push(if term.0 / TERMS_PER_GENERATION > topology.fence().generation {
                format!("the writes to shard {letter} that the interrupted promotion has reported")
            } else if applied.time_ms == 0 {
                self.last_writes_ms.insert(shard.id, 0);
                format!("any writes to shard {letter}, whose standby has not loaded its data")
            } else {
                self.last_writes_ms.insert(shard.id, applied.time_ms);
                let time = utc::format(applied.time_ms);
                format!("writes to shard {letter} after its last known one, at {time}")
            });
            is_moving_keys |= applied.colocation != *topology.colocation()
                || applied.colocation.pending.is_some();
        }
        if topology.shards().len() > 1 {
            risks.push(
                "a shard's part of each transaction across shards after such a time; the other parts \
                 remain"
                    .to_owned(),
            );
        }
        if is_moving_keys {
            risks.push("keys that a change of the colocation rules was moving".to_owned());
        }
        self.risks.splice(..0, risks);
    }
}
