//! Divides the process's file descriptors (`RLIMIT_NOFILE`) among their uses.
//!
//! Each listener is limited to its share, so a flood on one does not lock out the others. The share
//! for files is also enforced directly, by [`Tcp::reserve_descriptors_from`]: connections of any
//! kind cannot keep a node from opening its next segment.
//!
//! Under a low limit, clients get all that the other uses do not need. Their share therefore shrinks
//! as the cluster grows.

use quoris_bus::UNAUTHENTICATED_MAX;
use quoris_config::Config;
use quoris_env::Tcp;
use quoris_gateway::process::UNAUTHENTICATED_RESERVE;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors for the standard streams, the log file, the OTLP exporter and the event loops
/// outside the nodes.
const PROCESS_RESERVE: usize = 16;
/// Connections of the admin port, inbound and outbound.
const ADMIN_MAX: usize = 512;
/// Per node: segments, snapshots, metadata, listeners and event loops.
const FILES_MIN: usize = 40;
const FILES_MAX: usize = 256;
/// Per node: connections to and from peers, including unauthenticated ones.
const BUS_MAX: usize = 1024;
/// The connections to and from one peer that are open at the same time.
const BUS_PER_PEER: usize = 10;
/// Per node: sockets that other nodes of the process have passed to it.
const HANDOFFS_MAX: usize = 64;
/// The usual default limit. Up to it, the shares other than that of clients stay small.
const LOW_LIMIT: usize = 1024;

/// The shares of the descriptor limit. All but `admin` are per node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DescriptorBudget {
    /// The soft `RLIMIT_NOFILE` that is divided.
    limit: usize,
    /// The number of nodes in the process.
    nodes: usize,
    files: usize,
    /// Zero without an admin port.
    pub admin: usize,
    /// Without peers, and the most that it grows to with them.
    bus: usize,
    bus_max: usize,
    /// Unauthenticated client connections beyond `clients`.
    pub unauthenticated: usize,
    /// Sockets on their way to the node. Zero if it is alone in the process.
    pub handoffs: usize,
    /// The highest possible `maxclients`, which a node without peers can reach.
    pub clients: usize,
}

/// The limit on open files leaves no room for a single client.
#[derive(Debug, thiserror::Error)]
#[error("the process may open only {limit} files, too few to run {nodes} node(s); raise ulimit -n")]
pub struct TooFewDescriptors {
    limit: usize,
    nodes: usize,
}

impl DescriptorBudget {
    /// Raises the process's limit as far as `config` needs and the system allows, and divides it.
    ///
    /// # Errors
    /// Returns [`TooFewDescriptors`] if the limit leaves no descriptor for clients.
    pub fn reserve(config: &Config) -> Result<Self, TooFewDescriptors> {
        let nodes = usize::from(config.nodes());
        let budget = Self::raise_and_divide(nodes, config.admin_port() > 0, config.maxclients());
        if budget.clients == 0 {
            return Err(TooFewDescriptors { limit: budget.limit, nodes });
        }
        Ok(budget)
    }

    /// Returns the budget after trying to raise the limit to fit `maxclients` clients per node.
    pub(crate) fn with_maxclients(self, maxclients: usize) -> Self {
        Self::raise_and_divide(self.nodes, self.admin > 0, maxclients)
    }

    /// Raises the limit as far as needed, divides it, and reserves the share for files.
    fn raise_and_divide(nodes: usize, has_admin: bool, maxclients: usize) -> Self {
        let per_node = maxclients + FILES_MAX + BUS_MAX + UNAUTHENTICATED_RESERVE + HANDOFFS_MAX;
        // Small values would scale the other shares down.
        let required = PROCESS_RESERVE + ADMIN_MAX + nodes * per_node.max(4 * BUS_MAX);
        let budget = Self::divide(raise_limit(required as u64) as usize, nodes, has_admin);
        Tcp::reserve_descriptors_from(budget.limit.saturating_sub(nodes * budget.files));
        budget
    }

    fn divide(limit: usize, nodes: usize, has_admin: bool) -> Self {
        // A fraction of `total`, of which the first `LOW_LIMIT` descriptors yield at most `low`.
        let part = |total: usize, divisor: usize, low: usize| {
            (total / divisor).min(low + total.saturating_sub(LOW_LIMIT) / divisor)
        };
        let admin = if has_admin { part(limit, 7, 32).min(ADMIN_MAX) } else { 0 };
        let share = limit.saturating_sub(PROCESS_RESERVE + admin) / nodes;
        let files = part(share, 6, 80).clamp(FILES_MIN, FILES_MAX);
        let (bus, bus_max) = (part(share, 3, 64).min(BUS_MAX), (share / 3).min(BUS_MAX));
        let unauthenticated = part(share, 12, 24).min(UNAUTHENTICATED_RESERVE);
        let handoffs = if nodes > 1 { part(share, 24, 8).min(HANDOFFS_MAX) } else { 0 };
        let clients = share.saturating_sub(files + bus + unauthenticated + handoffs);
        Self { limit, nodes, files, admin, bus, bus_max, unauthenticated, handoffs, clients }
    }

    /// The number of clients that leaves room for the connections of `peers` other nodes.
    pub(crate) fn clients_with_peers(&self, peers: usize) -> usize {
        let growth = (peers * BUS_PER_PEER).min(self.bus_max - self.bus);
        self.clients.saturating_sub(growth).max(1)
    }

    /// The part of the bus's share that unauthenticated connections may take.
    pub(crate) fn unauthenticated_on_bus(&self) -> usize {
        (self.bus / 2).clamp(1, UNAUTHENTICATED_MAX)
    }

    /// Lowers `maxclients` to what the budget allows.
    pub(crate) fn limit_maxclients(&self, config: &mut Config) {
        let (configured, effective) = (config.maxclients(), self.clients);
        if effective < configured {
            tracing::warn!(
                configured,
                effective,
                "lowered maxclients to fit the limit on open files; raise ulimit -n"
            );
            config.lower_maxclients(effective);
        }
    }
}

/// Raises the soft limit toward `required` and returns the limit in force.
fn raise_limit(required: u64) -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let (current, maximum) = (limit.current.unwrap_or(u64::MAX), limit.maximum.unwrap_or(u64::MAX));
    if current >= required {
        return current;
    }
    // Only a privileged process can raise the hard limit.
    let attempts = [(required, maximum.max(required)), (required.min(maximum), maximum)];
    let raised = attempts.into_iter().find(|(current, maximum)| {
        let limit = Rlimit { current: Some(*current), maximum: Some(*maximum) };
        setrlimit(Resource::Nofile, limit).is_ok()
    });
    raised.map_or(current, |(current, _)| current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_never_exceed_the_limit() {
        for limit in (0..5000).chain([65_536, 1 << 20]) {
            for (nodes, has_admin) in [(1, false), (1, true), (3, true), (64, true)] {
                let budget = DescriptorBudget::divide(limit, nodes, has_admin);
                let per_node = budget.files
                    + budget.bus
                    + budget.unauthenticated
                    + budget.handoffs
                    + budget.clients;
                let total = PROCESS_RESERVE + budget.admin + nodes * per_node;
                assert!(budget.clients == 0 || total <= limit, "{budget:?}");
            }
        }
    }

    #[test]
    fn peers_take_their_descriptors_from_the_clients() {
        let low = DescriptorBudget::divide(1024, 1, true);
        let clients = [0, 2, 1000].map(|peers| low.clients_with_peers(peers));
        assert_eq!(clients, [808, 788, 547]);
        let high = DescriptorBudget::divide(PROCESS_RESERVE + ADMIN_MAX + 4 * BUS_MAX, 1, true);
        assert_eq!((high.admin, high.files, high.bus), (ADMIN_MAX, FILES_MAX, BUS_MAX));
        assert_eq!(high.clients_with_peers(1000), high.clients);
    }
}
