//! A standby site: its addition, switches between the sites, outages of their link, and promotions.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{join_all, select};
use quoris_recovery::{Error, Recovery, find_standbys};
use quoris_resp::Reply;
use quoris_topology::Site;
use tokio::time::{sleep, timeout};

use super::disasters::{Operator, RETRY_DELAY, STEP_TIMEOUT};
use super::network::{set_dropping, set_isolated};
use super::{Fault, describe, event, lasting, migrations, pick_index};
use crate::harness::Harness;
use crate::invariants::promotion::Journal;
use crate::machine::Machine;
use crate::nodes::{BUS_PORT, Nodes, PORT};
use crate::profile::ClusterSpec;
use crate::random::Random;

/// The names of the site in which the cluster is created, and of the one that its spares form.
const SITES: [&str; 2] = ["main", "dr"];

/// Makes all spares standbys, as `cluster-cli site add` does.
pub fn add_site(harness: &Harness) {
    let spares = harness.nodes.spares();
    harness.spawn_admin_task(async move |admin| {
        for node in spares {
            let id = admin.send_to(node, &["CLUSTER", "MYID"]).await.expect("the spare is running");
            let (ip, port, bus_port) = (admin.ip(node), PORT.to_string(), BUS_PORT.to_string());
            let id = id.as_str().expect("the node ID is valid UTF-8");
            let invite = ["CLUSTER", "INVITE", id, &ip, &port, &bus_port, "SITE", SITES[1]];
            // A shard admits nodes once its first leader is in the topology.
            let plan = loop {
                match admin.send_to(0, &invite).await {
                    Some(Reply::Bulk(plan)) => break String::from_utf8(plan),
                    _ => sleep(RETRY_DELAY).await,
                }
            };
            let plan = plan.expect("the plan is valid UTF-8");
            admin.send_to(node, &["CLUSTER", "FORM", &plan]).await.expect("the spare is empty");
            admin.add_seed(node);
        }
    });
}

/// Whether every machine runs a node that has caught up in its role.
pub fn is_established(nodes: &Nodes) -> bool {
    let established = nodes.members().filter(|(_, it)| it.shard.cluster().groups.is_established());
    established.count() == nodes.machines().len()
}

/// The machines of the second site.
fn standby_machines(spec: ClusterSpec) -> Vec<usize> {
    (spec.node_count() - spec.spares..spec.node_count()).collect()
}

/// Switches to a site, whether or not it is current. Only `cluster-cli` checks that.
pub fn switch(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    let site = *rng.choose(&SITES);
    event(describe!(SwitchSite, site), move |harness| {
        harness.spawn_admin_task(async move |admin| {
            admin.send_to_any(&["CLUSTER", "SITE", "SWITCH", site]).await;
        });
    })
}

/// Drops all packets between the sites.
pub fn cut_link(_: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    lasting(
        "CutSiteLink".to_owned(),
        move |harness| set_isolated(harness, &standby_machines(spec), true),
        move |harness| set_isolated(harness, &standby_machines(spec), false),
    )
}

/// Cuts the standbys of one shard off from the primary site while slots migrate, and then promotes
/// their site.
#[derive(Debug)]
struct Promotion {
    spec: ClusterSpec,
    /// The position of the shard whose standbys fall behind.
    lagging_shard: usize,
    migration: Rc<dyn Fault>,
    /// Otherwise the primary site keeps running.
    loses_primary: bool,
    /// Chooses the times at which the operator interrupts the procedure.
    seed: u64,
}

pub fn promote(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Promotion {
        spec,
        lagging_shard: pick_index(rng, spec.shards),
        migration: migrations::start(rng, spec),
        loses_primary: rng.percent(60),
        seed: rng.next_u64(),
    })
}

impl Promotion {
    fn primary_machines(&self) -> std::ops::Range<usize> {
        0..self.spec.node_count() - self.spec.spares
    }

    fn set_lagging(&self, harness: &Harness, is_lagging: bool) {
        // Each standby has joined the shard with the fewest.
        let standbys = standby_machines(self.spec).into_iter();
        for standby in standbys.skip(self.lagging_shard).step_by(self.spec.shards) {
            for primary in self.primary_machines() {
                set_dropping(harness, (primary, standby), is_lagging);
                set_dropping(harness, (standby, primary), is_lagging);
            }
        }
    }
}

impl Fault for Promotion {
    fn begin(&self, harness: &mut Harness) {
        if !harness.has_promoted {
            self.set_lagging(harness, true);
            self.migration.begin(harness);
        }
    }

    fn end(&self, harness: &mut Harness) {
        self.set_lagging(harness, false);
        if std::mem::replace(&mut harness.has_promoted, true) {
            return;
        }
        harness.journal.close();
        if self.loses_primary {
            self.primary_machines().for_each(|node| harness.nodes.lose(&mut harness.sim, node));
        }
        let (standbys, mut rng) = (standby_machines(self.spec), Random::new(self.seed));
        let old = harness.nodes.machines()[self.primary_machines()].to_vec();
        let (journal, trace) = (Rc::clone(&harness.journal), harness.trace.clone());
        let is_recovering = Rc::clone(&harness.is_recovering);
        is_recovering.set(true);
        harness.spawn_admin_task(async move |admin| {
            let addresses = standbys.iter().map(|node| admin.address(*node)).collect();
            let operator = Operator { addresses, backup: None, trace };
            let promote = async {
                loop {
                    let limit = if rng.percent(50) { rng.millis(1, 1500) } else { Duration::MAX };
                    match timeout(limit, operator.promote(&journal, rng.next_u64())).await {
                        Ok(Ok(()) | Err(Error::NothingToRecover)) => break,
                        outcome => operator.log(&format!("{outcome:?}")),
                    }
                    sleep(RETRY_DELAY).await;
                }
            };
            let targets = operator.addresses.iter().zip(1_u64..);
            let writers = targets.map(|(address, id)| journal.write_to_standby(address, id << 32));
            select(pin!(promote), join_all(writers)).await;
            while !old.iter().all(|machine| has_stopped_serving(machine)) {
                sleep(RETRY_DELAY).await;
            }
            (0..old.len()).for_each(|node| admin.remove_seed(node));
            is_recovering.set(false);
        });
    }
}

fn has_stopped_serving(machine: &Machine) -> bool {
    machine.is_lost.get()
        || machine.running_server().is_some_and(|it| it.shard.cluster().membership.is_fenced())
}

impl Operator {
    async fn promote(&self, journal: &Journal, run: u64) -> Result<(), Error> {
        let site: Site = SITES[1].parse().expect("the name is valid");
        let survivors = find_standbys(&self, &self.addresses, &site, STEP_TIMEOUT).await?;
        let mut recovery =
            Recovery::diagnose(self, &survivors, Some(&site), run, STEP_TIMEOUT).await?;
        let plan = recovery.plan();
        plan.steps.iter().chain(&plan.risks).for_each(|line| self.log(line));
        plan.last_writes_ms.values().for_each(|time_ms| journal.record_report(*time_ms));
        recovery.restore_quorums().await?;
        let ownership = recovery.reconcile_slots().await?;
        let missing = ownership.as_ref().map(|it| &it.missing).filter(|slots| !slots.is_empty());
        assert_eq!(missing, None, "every slot is on some standby");
        recovery.complete(ownership).await
    }
}
