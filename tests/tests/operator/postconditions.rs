//! The conditions that must hold after a command has exited with code 0.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use anyhow::{Context as _, Result, ensure};
use quoris_tests::client::{info, query, text};
use serde_json::Value;

use super::deployment::Deployment;
use super::doctor::diagnose;
use super::faults::raft_state;
use super::operations::Operation;
use super::poll;
use super::topology::{Topology, items, string};

/// The directives that `config set` changes: one that is replicated and one that is not.
pub const DIRECTIVES: [&str; 2] = ["hash-max-listpack-entries", "slowlog-max-len"];

/// The ID of a shard, or of one of its nodes if the command creates the shard.
type ShardName = String;

/// Nodes and shards are named by their IDs.
#[derive(Clone, Debug)]
pub enum Postcondition {
    /// The node votes in a shard, and in this one if it is given.
    Votes {
        node: String,
        shard: Option<String>,
    },
    NodeRemoved(String),
    ShardRemoved(String),
    Owns {
        shard: ShardName,
        slots: RangeInclusive<u64>,
    },
    SlotCount {
        shard: ShardName,
        count: RangeInclusive<u64>,
    },
    /// Exactly these nodes are members, in shards of three that all own slots. The controller
    /// may reset a node, so they are given by [`Deployment::index_of`].
    Members(BTreeSet<usize>),
    /// The node leads its shard, or does not. The command takes one election after `term`, and any
    /// further election can change the leader again.
    Leads {
        node: String,
        is_leader: bool,
        term: u64,
    },
    Drained(String),
    /// All [`DIRECTIVES`] have this value on all members.
    Configured(String),
    /// The cluster has a colocation rule for the prefix, or has none.
    Colocated {
        prefix: String,
        is_added: bool,
    },
    /// The jobs that the command lists under `field` are in one of these states.
    Jobs {
        field: &'static str,
        states: &'static [&'static str],
    },
    /// `doctor` no longer reports this finding.
    Resolved(String),
}

impl Postcondition {
    /// Whether it still holds after restarts and after the advice of `doctor`. Replacing a lost
    /// member changes the membership.
    pub fn is_durable(&self, has_lost_member: bool) -> bool {
        match self {
            Self::Members(_) | Self::Resolved(_) => !has_lost_member,
            Self::Leads { .. } | Self::Drained(_) | Self::Configured(_) => false,
            Self::Jobs { field, .. } => *field == "cancelled",
            _ => true,
        }
    }

    /// Whether it holds even if another operator runs `other` at the same time.
    pub fn survives(&self, other: Operation) -> bool {
        match self {
            Self::NodeRemoved(_)
            | Self::ShardRemoved(_)
            | Self::Jobs { .. }
            | Self::Colocated { .. } => true,
            Self::Votes { .. } => !matches!(other, Operation::RemoveShard | Operation::Operate),
            Self::Owns { .. } | Self::SlotCount { .. } => !other.moves_slots(),
            Self::Configured(_) => other != Operation::ConfigSet && !other.changes_layout(),
            _ => !other.changes_layout(),
        }
    }

    /// Checks the condition. `stdout` is the output of the command.
    pub fn check(
        &self,
        deployment: &mut Deployment,
        topology: &Topology,
        stdout: &str,
    ) -> Result<()> {
        let shard_of = |id: &str| {
            let mut shards = topology.shards.iter();
            let found = shards.find(|it| it.id == id || it.members.iter().any(|it| it.id == id));
            found.context("not in the cluster")
        };
        let address_of = |node: &str| deployment.find_running(node).context("not running");
        let holds = match self {
            Self::Votes { node, shard } => {
                let actual = shard_of(node)?;
                let state = shard_state(address_of(node)?)?;
                shard.as_ref().is_none_or(|shard| *shard == actual.id)
                    && items(&state["voters"]).iter().any(|voter| voter == node)
            }
            Self::NodeRemoved(node) => !topology.has_member(node),
            Self::ShardRemoved(shard) => topology.shard(shard).is_none(),
            Self::Owns { shard, slots } => {
                let shard = shard_of(shard)?;
                slots.clone().all(|slot| shard.owns(slot))
            }
            Self::SlotCount { shard, count } => count.contains(&shard_of(shard)?.slot_count()),
            Self::Members(nodes) => {
                let members =
                    topology.members().map(|it| Ok(deployment.index_of(address_of(&it.id)?)));
                members.collect::<Result<BTreeSet<_>>>()? == *nodes
                    && topology.shards.iter().all(|it| it.members.len() == 3 && it.slot_count() > 0)
            }
            Self::Leads { node, is_leader, term } => {
                let state = shard_state(address_of(node)?)?;
                (state["leader"] == *node) == *is_leader || state["term"].as_u64() > Some(term + 1)
            }
            Self::Drained(node) => info(address_of(node)?, "quoris_draining") == Some(1),
            Self::Configured(value) => topology.members().all(|member| {
                DIRECTIVES.iter().all(|name| {
                    let reply = query(member.address, &format!("CONFIG GET {name}")).ok();
                    reply.and_then(|it| Some(text(it.as_slice()?.get(1)?))).as_ref() == Some(value)
                })
            }),
            Self::Colocated { prefix, is_added } => {
                return poll("every member has the new rules", || {
                    let is_current = |address| {
                        let rules = query(address, "CLUSTER COLOCATION");
                        let rules = rules.ok().and_then(|it| Some(text(it.as_slice()?.get(1)?)));
                        rules.is_some_and(|rules| rules.contains(prefix) == *is_added)
                    };
                    Ok(topology.members().all(|it| is_current(it.address)).then_some(()))
                });
            }
            Self::Jobs { field, states } => {
                let output: Value = stdout.parse()?;
                // The list comes from one node, whose topology may lag.
                return poll(&format!("the jobs are {field}"), || {
                    let jobs = deployment.jobs()?;
                    let has_state =
                        |id| jobs.get(&string(id)).is_some_and(|it| states.contains(&it.as_str()));
                    Ok(items(&output[field]).iter().all(has_state).then_some(()))
                });
            }
            Self::Resolved(text) => {
                let findings = poll("`doctor` answers", || diagnose(deployment))?;
                findings.iter().all(|finding| finding.text != *text)
            }
        };
        ensure!(holds, "it does not hold in {topology:?}");
        Ok(())
    }
}

/// The Raft state of a node in its shard.
pub fn shard_state(address: SocketAddr) -> Result<Value> {
    let (_, mut health) =
        poll(&format!("{address} reports its state"), || Ok(raft_state(address)))?;
    Ok(health["shard"].take())
}
