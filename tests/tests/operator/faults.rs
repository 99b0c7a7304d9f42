//! The faults that interrupt an operation.

use std::net::SocketAddr;

use fastrand::Rng;
use quoris_tests::client::{query, text};
use serde_json::Value;

use super::deployment::{Deployment, State};
use super::random_delay;
use super::topology::Topology;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Kills `cluster-cli`.
    KillTool,
    /// Kills the leader of a shard or of the topology group, until `doctor` advises a restart.
    KillLeader,
    /// Kills and restarts a random subset of the nodes, including those that are joining.
    KillSome,
    /// Kills `cluster-cli` and all nodes, and restarts the nodes.
    KillAll,
    /// Restarts a member with an empty data directory.
    Wipe,
    /// Kills a member permanently.
    Lose,
    /// Restarts some or all members at new addresses.
    Move,
}

/// The effects of a fault that last until the cluster has recovered.
#[derive(Debug, Default)]
pub struct Damage {
    /// The address of the member whose data is gone.
    pub lost: Option<SocketAddr>,
    /// The old and the new address of each node that has moved.
    pub moves: Vec<(SocketAddr, SocketAddr)>,
    /// Whether no remaining member has kept its address, so that the nodes cannot find each other.
    pub has_moved_all: bool,
}

impl Fault {
    pub const ALL: [Fault; 7] = [
        Fault::KillTool,
        Fault::KillLeader,
        Fault::KillSome,
        Fault::KillAll,
        Fault::Wipe,
        Fault::Lose,
        Fault::Move,
    ];

    pub fn kills_tool(self) -> bool {
        matches!(self, Fault::KillTool | Fault::KillAll)
    }

    /// Applies the fault to the nodes. `topology` is that from before the operation, and `leaving`
    /// has the members that the operation removes or stops.
    pub fn inject(
        self,
        deployment: &mut Deployment,
        topology: &Topology,
        leaving: &[SocketAddr],
        rng: &mut Rng,
    ) -> Damage {
        let mut running = deployment.addresses(State::InUse);
        rng.shuffle(&mut running);
        let is_member = |address: &SocketAddr| topology.members().any(|it| it.address == *address);
        let mut members: Vec<SocketAddr> = running.iter().copied().filter(is_member).collect();
        // A shard tolerates the loss of a member only if it keeps three of them.
        let is_redundant = |address: &SocketAddr| {
            topology.shards.iter().any(|shard| {
                let staying = shard.members.iter().filter(|it| !leaving.contains(&it.address));
                staying.count() >= 3 && shard.members.iter().any(|it| it.address == *address)
            })
        };
        let mut damage = Damage::default();
        if matches!(self, Fault::Wipe | Fault::Lose) {
            damage.lost = members.iter().copied().find(is_redundant);
        }
        let victims: Vec<SocketAddr> = match self {
            Fault::KillTool => return damage,
            Fault::KillAll => running,
            Fault::KillSome => running[..rng.usize(1..=running.len())].to_vec(),
            Fault::Move if members.is_empty() => Vec::new(),
            Fault::Move => {
                let stationary = members.split_off(rng.usize(1..=members.len()));
                damage.has_moved_all = stationary.iter().all(|it| leaving.contains(it));
                members
            }
            // Without a redundant member, `Wipe` and `Lose` kill a leader instead.
            Fault::KillLeader | Fault::Wipe | Fault::Lose => {
                let leader = || members.iter().copied().find(|member| is_leader(*member));
                damage.lost.or_else(leader).into_iter().collect()
            }
        };
        for victim in &victims {
            deployment.stop(*victim, State::Crashed);
        }
        std::thread::sleep(random_delay(rng) / 2);
        for victim in victims {
            match (self, damage.lost) {
                (Fault::KillSome | Fault::KillAll, _) => deployment.restart(victim),
                (Fault::Wipe, Some(_)) => {
                    deployment.wipe(victim);
                    deployment.restart(victim);
                }
                (Fault::Lose, Some(_)) => deployment.stop(victim, State::Retired),
                (Fault::Move, _) => {
                    let new = deployment.relocate(victim, rng);
                    deployment.restart(new);
                    damage.moves.push((victim, new));
                }
                _ => {}
            }
        }
        damage
    }
}

/// Returns a node's ID and its reply to `CLUSTER HEALTH`, or `None` if it does not answer.
pub fn raft_state(address: SocketAddr) -> Option<(String, Value)> {
    let id = text(&query(address, "CLUSTER MYID").ok()?);
    Some((id, text(&query(address, "CLUSTER HEALTH").ok()?).parse().ok()?))
}

fn is_leader(address: SocketAddr) -> bool {
    raft_state(address).is_some_and(|(id, health)| {
        health["shard"]["leader"] == id || health["topology"]["leader"] == id
    })
}
