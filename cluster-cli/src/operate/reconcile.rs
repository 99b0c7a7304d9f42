//! The controller's decision logic: a pure function from the observed state to the next step.

use crate::{
    address::Address,
    connect::naming::shard_letter,
    membership::candidate::missing_join_directive,
    table::pluralize,
    view::{Member, Shard, View},
};

/// An address that should have a cluster member, and what was found there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedNode {
    pub address: Address,
    pub state: NodeState,
}

impl ObservedNode {
    fn is_empty(&self) -> bool {
        self.empty_id().is_some()
    }

    fn id(&self) -> Option<&str> {
        match &self.state {
            NodeState::Member(id) => Some(id),
            _ => self.empty_id(),
        }
    }

    /// The ID of the node, if it is empty.
    fn empty_id(&self) -> Option<&str> {
        match &self.state {
            NodeState::Empty(id) => Some(id),
            _ => None,
        }
    }

    /// Returns the error if the address is unreachable.
    fn unreachable_reason(&self) -> Option<&str> {
        match &self.state {
            NodeState::Unreachable(reason) => Some(reason),
            _ => None,
        }
    }
}

/// The observed state of the node at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// The address could not be queried, for this reason.
    Unreachable(String),
    /// An empty standalone node with this ID.
    Empty(String),
    /// An empty node that was started without `cluster-require-join`.
    NoRequireJoin,
    /// A cluster member with this ID.
    Member(String),
    /// A node that was removed from its cluster and still has its data.
    Removed,
    /// A standalone node that holds keys, which must not be destroyed.
    Standalone,
}

/// The controller's next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// All nodes are empty: form a cluster of these.
    Form(Vec<Address>),
    /// Reset a removed node to an empty one.
    Reset(Address),
    /// Replace the member with this ID by an empty node.
    Replace(String, Address),
    /// Add these nodes to shards that have too few members.
    Join(Vec<Address>),
    /// Create a shard from these nodes.
    AddShard(Vec<Address>),
    /// Migrate all slots off the shard with this ID and remove its nodes.
    RemoveShard(String),
    /// Remove the member with this ID.
    Remove(String),
    /// Rebalance the slots.
    Rebalance,
    /// No step is possible until another node is available.
    Wait(String),
    /// The desired state cannot be reached without an operator, for this reason.
    Refuse(String),
    /// The cluster is in the desired state.
    Done,
}

/// Returns the next step towards shards of `shard_size` nodes. `view` is the cluster's topology, if
/// a cluster exists. `resets_removed` allows removed nodes to be reused.
pub fn next_step(
    nodes: &[ObservedNode],
    view: Option<&View>,
    shard_size: usize,
    resets_removed: bool,
) -> Step {
    if let [ObservedNode { state: NodeState::Standalone | NodeState::NoRequireJoin, .. }] = nodes {
        // A single node is a complete cluster and may have keys.
        return Step::Done;
    }
    if let Some(node) = nodes.iter().find(|node| node.state == NodeState::Standalone) {
        return Step::Refuse(format!(
            "{} has keys and belongs to no cluster; empty it with FLUSHALL, or specify \
             another node",
            node.address
        ));
    }
    if let Some(node) = nodes.iter().find(|node| node.state == NodeState::NoRequireJoin) {
        return Step::Refuse(missing_join_directive(&node.address.to_string()).to_string());
    }
    for (index, node) in nodes.iter().enumerate().filter(|(_, node)| node.id().is_some()) {
        if let Some(other) = nodes[..index].iter().find(|other| other.id() == node.id()) {
            let (first, second) = (&other.address, &node.address);
            return Step::Refuse(format!("{first} and {second} are the same node; list it once"));
        }
    }
    let Some(view) = view else { return bootstrap(nodes, shard_size) };
    if let Some(node) = nodes.iter().find(|node| resets_removed && node.state == NodeState::Removed)
    {
        return Step::Reset(node.address.clone());
    }
    let empty: Vec<&ObservedNode> = nodes.iter().filter(|node| node.is_empty()).collect();
    // These nodes are in the topology but have not finished joining. They may all be needed for a
    // quorum.
    let is_invited =
        |node: &&ObservedNode| node.empty_id().is_some_and(|id| view.shard_index_of(id).is_some());
    let invited: Vec<Address> =
        nodes.iter().filter(is_invited).map(|node| node.address.clone()).collect();
    if !invited.is_empty() {
        return Step::Join(invited);
    }
    for node in &empty {
        // An empty node at a member's address means that the member lost its data.
        if let Some(lost) = view.members().find(|member| member.address == node.address) {
            return Step::Replace(lost.id.clone(), node.address.clone());
        }
    }
    if let Some(replaced) = view.members().find(|member| is_replaced(member, nodes, view)) {
        return Step::Remove(replaced.id.clone());
    }
    let desired_shards = nodes.len() / shard_size;
    check_reachable(nodes, view, shard_size)
        .or_else(|| scale_in(nodes, view, &empty, shard_size, desired_shards))
        .or_else(|| scale_out(nodes, view, &empty, shard_size))
        .unwrap_or_else(|| verify(nodes, view, shard_size))
}

/// Returns the step for a list without a reachable member. A node that has been a member shows that
/// a cluster exists elsewhere, or did. An empty cluster must not take its place.
fn bootstrap(nodes: &[ObservedNode], shard_size: usize) -> Step {
    if let Some(reason) = nodes.iter().find_map(ObservedNode::unreachable_reason) {
        return Step::Wait(reason.into());
    }
    let Some(former) = nodes.iter().find(|node| node.state == NodeState::Removed) else {
        return Step::Form(addresses(if shard_size == 1 { nodes } else { &nodes[..shard_size] }));
    };
    Step::Refuse(format!(
        "{} was removed from a cluster, and no listed node is a member; list a member of that \
         cluster, or run CLUSTER RESET on such nodes to start a new, empty one",
        former.address
    ))
}

/// Refuses a list that would need listed members to change shards, which usually means that the
/// shard size is wrong.
fn check_reachable(nodes: &[ObservedNode], view: &View, shard_size: usize) -> Option<Step> {
    let oversized = view.shards.iter().position(|shard| listed_count(shard, nodes) > shard_size);
    let is_kept = |shard: &&Shard| {
        !shard.slots.is_empty() && listed_count(shard, nodes) == shard.members.len()
    };
    let has_too_many = view.shards.iter().filter(is_kept).count() > nodes.len() / shard_size;
    let undersized =
        view.shards.iter().position(|it| has_too_many && it.members.len() < shard_size);
    oversized.or(undersized).map(|index| wrong_size(view, index, shard_size))
}

fn wrong_size(view: &View, shard_index: usize, shard_size: usize) -> Step {
    Step::Refuse(format!(
        "shard {} has {} instead of {shard_size}; check --replicas, or use `cluster-cli \
         remove-node` or `remove-shard` to free nodes",
        shard_letter(shard_index),
        pluralize(view.shards[shard_index].members.len() as u64, "node")
    ))
}

/// The number of listed nodes that are members of `shard`.
fn listed_count(shard: &Shard, nodes: &[ObservedNode]) -> usize {
    let is_member = |node: &&ObservedNode| {
        shard.members.iter().any(|member| is_desired(member, std::slice::from_ref(node)))
    };
    nodes.iter().filter(is_member).count()
}

/// Compares the cluster with the list when no step is left.
fn verify(nodes: &[ObservedNode], view: &View, shard_size: usize) -> Step {
    if let Some(reason) = nodes.iter().find_map(ObservedNode::unreachable_reason) {
        return Step::Wait(reason.into());
    }
    if let Some(node) = nodes.iter().find(|node| node.state == NodeState::Removed) {
        return Step::Refuse(format!(
            "{} was removed by another command; restart the controller to add it back",
            node.address
        ));
    }
    if let Some(index) = view.shards.iter().position(|shard| shard.members.len() != shard_size) {
        return wrong_size(view, index, shard_size);
    }
    match nodes.iter().find(|node| node.is_empty()) {
        Some(node) => Step::Refuse(format!("{} fits into no shard", node.address)),
        None => Step::Done,
    }
}

/// Whether a replacement was interrupted: another member of the shard has this one's address and
/// answers there, and this one is nowhere else.
fn is_replaced(member: &Member, nodes: &[ObservedNode], view: &View) -> bool {
    let responding_address = |member: &Member| {
        let node = nodes.iter().find(|node| node.state == NodeState::Member(member.id.clone()));
        node.map(|node| node.address.clone())
    };
    let is_successor = |other: &Member| {
        other.address == member.address
            && responding_address(other).as_ref() == Some(&member.address)
    };
    let mut peers = view.shard_of(&member.id).into_iter().flat_map(|shard| &shard.members);
    responding_address(member).is_none() && peers.any(is_successor)
}

/// Whether a member is in the desired list, matched by address or by ID.
pub fn is_desired(member: &Member, nodes: &[ObservedNode]) -> bool {
    nodes.iter().any(|node| {
        node.address == member.address || node.state == NodeState::Member(member.id.clone())
    })
}

/// Returns the step for members that are not in the desired list.
fn scale_in(
    nodes: &[ObservedNode],
    view: &View,
    empty: &[&ObservedNode],
    shard_size: usize,
    desired_shards: usize,
) -> Option<Step> {
    let has_surplus_shard = view.shards.len() > desired_shards;
    let Some(undesired) = view.members().find(|member| !is_desired(member, nodes)) else {
        // An interrupted removal can leave a shard with listed members only.
        let slotless = view.shards.iter().find(|shard| has_surplus_shard && shard.slots.is_empty());
        return slotless.map(|shard| Step::RemoveShard(shard.id.clone()));
    };
    // An unreachable address could be this very member, recorded under another address.
    let is_known =
        |node: &ObservedNode| view.members().any(|member| member.address == node.address);
    let unreachable_reason =
        nodes.iter().filter(|node| !is_known(node)).find_map(ObservedNode::unreachable_reason);
    if let Some(reason) = unreachable_reason {
        return Some(Step::Wait(format!("{reason}; it may be {}", undesired.address)));
    }
    if has_surplus_shard {
        // The controller finds the cluster only through listed members, so one must remain. Both
        // counts fall during a removal, so an interrupted removal continues with the same shard.
        let shard = view
            .shards
            .iter()
            .min_by_key(|shard| (listed_count(shard, nodes), shard.slot_count()))?;
        return Some(Step::RemoveShard(shard.id.clone()));
    }
    let own_shard = view.shard_of(&undesired.id)?;
    if own_shard.members.len() > shard_size {
        return Some(Step::Remove(undesired.id.clone()));
    }
    if let Some(node) = empty.first() {
        return Some(Step::Replace(undesired.id.clone(), node.address.clone()));
    }
    Some(Step::Wait(format!("no empty node is available to replace {}", undesired.address)))
}

/// Returns the step for empty nodes. The list is ordered shard by shard, so consecutive empty nodes
/// form a new shard.
fn scale_out(
    nodes: &[ObservedNode],
    view: &View,
    empty: &[&ObservedNode],
    shard_size: usize,
) -> Option<Step> {
    let vacancies = view.shards.iter().map(|shard| shard_size.saturating_sub(shard.members.len()));
    let joining: Vec<Address> =
        empty.iter().take(vacancies.sum()).map(|node| node.address.clone()).collect();
    if !joining.is_empty() {
        return Some(Step::Join(joining));
    }
    if let Some(shard) =
        nodes.chunks(shard_size).find(|shard| shard.iter().all(ObservedNode::is_empty))
    {
        return Some(Step::AddShard(addresses(shard)));
    }
    // Earlier replacements can leave the empty nodes scattered over the list.
    let is_complete = nodes.iter().all(|node| node.unreachable_reason().is_none());
    if let Some(shard) = empty.get(..shard_size).filter(|_| is_complete) {
        return Some(Step::AddShard(shard.iter().map(|node| node.address.clone()).collect()));
    }
    view.shards.iter().any(|shard| shard.slots.is_empty()).then_some(Step::Rebalance)
}

fn addresses(nodes: &[ObservedNode]) -> Vec<Address> {
    nodes.iter().map(|node| node.address.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::diagnostics::fixture::healthy_view;

    /// Builds one node per letter, at ports from 7000: `m` for a member, `e` for empty, `s` for
    /// unreachable, `r` for removed, `n` for no `cluster-require-join`, or `x` for standalone.
    fn observed_nodes(view: &View, states: &str) -> Vec<ObservedNode> {
        let node = |(port, letter): (u16, char)| {
            let address = Address::new("127.0.0.1", port);
            let member = view.members().find(|member| member.address == address);
            let state = match letter {
                'm' => NodeState::Member(
                    member.expect("the view has a member at this port").id.clone(),
                ),
                'e' => NodeState::Empty(format!("new {port}")),
                'n' => NodeState::NoRequireJoin,
                's' => NodeState::Unreachable(format!("{port} is silent")),
                'r' => NodeState::Removed,
                _ => NodeState::Standalone,
            };
            ObservedNode { address, state }
        };
        (7000..).zip(states.chars()).map(node).collect()
    }

    fn addresses_for(ports: &[u16]) -> Vec<Address> {
        ports.iter().map(|port| Address::new("127.0.0.1", *port)).collect()
    }

    /// Returns the next step for a cluster of two shards of three nodes.
    fn step_for(states: &str) -> Step {
        let view = healthy_view();
        next_step(&observed_nodes(&view, states), Some(&view), 3, true)
    }

    #[test]
    fn cluster_is_formed_once_all_nodes_are_up() {
        let first_step =
            |states| next_step(&observed_nodes(&healthy_view(), states), None, 3, true);
        assert_eq!(first_step("eeeeee"), Step::Form(addresses_for(&[7000, 7001, 7002])));
        assert_eq!(
            next_step(&observed_nodes(&healthy_view(), "ee"), None, 1, true),
            Step::Form(addresses_for(&[7000, 7001]))
        );
        assert_eq!(next_step(&observed_nodes(&healthy_view(), "x"), None, 1, true), Step::Done);
        assert!(matches!(first_step("ees"), Step::Wait(_)));
        for states in ["eex", "eer", "rrr", "een", "r"] {
            assert!(matches!(first_step(states), Step::Refuse(_)), "{states}");
        }
    }

    #[test]
    fn node_with_two_addresses_is_refused() {
        let mut nodes = observed_nodes(&healthy_view(), "mmmmmmeee");
        nodes[8].state = nodes[6].state.clone();
        assert!(matches!(next_step(&nodes, Some(&healthy_view()), 3, true), Step::Refuse(_)));
    }

    #[test]
    fn desired_state_needs_no_step() {
        assert_eq!(step_for("mmmmmm"), Step::Done);
        assert!(matches!(step_for("mmmmms"), Step::Wait(_)), "an unreachable node may come back");
    }

    #[test]
    fn member_that_lost_its_data_is_replaced_in_place() {
        let last = healthy_view().members().last().expect("the view has six members").clone();
        assert_eq!(step_for("mmmmme"), Step::Replace(last.id, last.address));
    }

    #[test]
    fn three_new_nodes_form_a_shard() {
        assert_eq!(step_for("mmmmmmeee"), Step::AddShard(addresses_for(&[7006, 7007, 7008])));
        assert_eq!(step_for("mmmmmmees"), Step::Wait("7008 is silent".into()));
        assert_eq!(step_for("mmmmmmeer"), Step::Reset(addresses_for(&[7008])[0].clone()));
    }

    #[test]
    fn shorter_node_list_removes_a_shard() {
        let mut view = healthy_view();
        assert_eq!(step_for("mmm"), Step::RemoveShard(view.shards[1].id.clone()));
        view.shards[0].slots.clear();
        let step = next_step(&observed_nodes(&view, "mmm"), Some(&view), 3, true);
        assert_eq!(step, Step::RemoveShard(view.shards[1].id.clone()), "the other one is listed");
    }

    #[test]
    fn a_shard_keeps_its_size_while_its_nodes_change() {
        let mut view = healthy_view();
        view.shards.truncate(1);
        // The second and third members are not in the desired list.
        let mut nodes = observed_nodes(&view, "mee");
        (nodes[1].address.port, nodes[2].address.port) = (8001, 8002);
        let leaving = view.shards[0].members[1].id.clone();
        let step = next_step(&nodes, Some(&view), 3, true);
        assert_eq!(step, Step::Replace(leaving, addresses_for(&[8001])[0].clone()));
        nodes[2].state = NodeState::Unreachable("8002 is silent".into());
        let step = next_step(&nodes, Some(&view), 3, true);
        assert!(
            matches!(step, Step::Wait(_)),
            "{step:?}: the unreachable address may belong to a member"
        );
    }

    #[test]
    fn a_surplus_member_is_not_replaced_by_a_node_that_another_shard_needs() {
        let mut view = healthy_view();
        let nodes = observed_nodes(&view, "mmmmme");
        let mut surplus = view.shards[1].members.pop().expect("the shard has three members");
        surplus.address.port = 8000;
        view.shards[0].members.push(surplus.clone());
        assert_eq!(next_step(&nodes, Some(&view), 3, true), Step::Remove(surplus.id));
    }

    /// A cluster and a node list on which steps take effect at once.
    struct Model {
        view: View,
        nodes: Vec<ObservedNode>,
    }

    impl Model {
        /// Draws up to four shards of any size, some without slots, and a list in random order with
        /// at least one of their members.
        fn random(rng: &mut fastrand::Rng, shard_size: usize) -> Model {
            let mut model = Model { view: healthy_view(), nodes: Vec::new() };
            model.view.shards.clear();
            let mut addresses = (7000..).map(|port| Address::new("127.0.0.1", port));
            for index in 0..rng.usize(1..=4) {
                model.add_shard(&addresses.by_ref().take(rng.usize(1..=5)).collect::<Vec<_>>());
                if index > 0 && rng.u8(..3) == 0 {
                    model.view.shards[index].slots.clear();
                }
            }
            rng.shuffle(&mut model.view.shards);
            let length = shard_size * rng.usize(1..=4);
            let count = rng.usize(1..=length);
            let member = |member: &Member| ObservedNode {
                address: member.address.clone(),
                state: NodeState::Member(member.id.clone()),
            };
            model.nodes = model.view.members().map(member).collect();
            rng.shuffle(&mut model.nodes);
            model.nodes.truncate(count);
            let empty = |address| ObservedNode {
                state: NodeState::Empty(format!("new {address}")),
                address,
            };
            model.nodes.extend(addresses.take(length - model.nodes.len()).map(empty));
            rng.shuffle(&mut model.nodes);
            model
        }

        fn set_state(&mut self, address: &Address, state: NodeState) {
            if let Some(node) = self.nodes.iter_mut().find(|node| node.address == *address) {
                node.state = state;
            }
        }

        fn join(&mut self, shard_index: usize, address: &Address) {
            let template = healthy_view().shards.remove(0).members.remove(0);
            let member = Member { id: address.to_string(), address: address.clone(), ..template };
            self.set_state(address, NodeState::Member(member.id.clone()));
            self.view.shards[shard_index].members.push(member);
        }

        fn add_shard(&mut self, addresses: &[Address]) {
            let id = format!("shard of {}", addresses[0]);
            let slots = healthy_view().shards.remove(0).slots;
            self.view.shards.push(Shard { id, slots, members: Vec::new(), standbys: Vec::new() });
            for address in addresses {
                self.join(self.view.shards.len() - 1, address);
            }
        }

        fn remove(&mut self, id: &str) {
            self.set_state(&id.parse().expect("the ID is the address"), NodeState::Removed);
            for shard in &mut self.view.shards {
                shard.members.retain(|member| member.id != id);
            }
            self.view.shards.retain(|shard| !shard.members.is_empty());
        }

        /// Applies a step. The removal of a shard is interrupted after each node.
        fn apply(&mut self, step: Step) {
            let slots = healthy_view().shards.remove(0).slots;
            let shards = &mut self.view.shards;
            match step {
                Step::Reset(address) => {
                    self.set_state(&address, NodeState::Empty(format!("new {address}")))
                }
                Step::Replace(old, new) => {
                    self.join(self.view.shard_index_of(&old).expect("it is a member"), &new);
                    self.remove(&old);
                }
                Step::Join(addresses) => {
                    let smallest =
                        (0..shards.len()).min_by_key(|index| shards[*index].members.len());
                    self.join(smallest.expect("a shard exists"), &addresses[0]);
                }
                Step::AddShard(addresses) => self.add_shard(&addresses),
                Step::RemoveShard(id) => {
                    let shard = shards.iter_mut().find(|shard| shard.id == id).expect("it exists");
                    shard.slots.clear();
                    let member = shard.members[0].id.clone();
                    self.remove(&member);
                }
                Step::Remove(id) => self.remove(&id),
                Step::Rebalance => {
                    shards.iter_mut().for_each(|shard| shard.slots.clone_from(&slots))
                }
                step => panic!("{step:?} although a cluster exists and all nodes respond"),
            }
        }
    }

    #[test]
    fn any_list_with_a_member_converges_on_its_cluster_or_is_refused_at_once() {
        let mut done_count = 0;
        for seed in 0..5000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let shard_size = [1, 3, 5][rng.usize(..3)];
            let mut model = Model::random(&mut rng, shard_size);
            let is_member = |node: &ObservedNode| matches!(node.state, NodeState::Member(_));
            let is_done = (0..200).find_map(|round| {
                assert!(model.nodes.iter().any(is_member), "seed {seed}: the cluster is lost");
                match next_step(&model.nodes, Some(&model.view), shard_size, true) {
                    Step::Done => return Some(true),
                    Step::Refuse(_) if round == 0 => return Some(false),
                    step => model.apply(step),
                }
                None
            });
            let shards = &model.view.shards;
            let is_desired_state = model.nodes.iter().all(is_member)
                && shards.len() * shard_size == model.nodes.len()
                && shards.iter().all(|it| it.members.len() == shard_size && !it.slots.is_empty());
            assert_eq!(is_done, Some(is_desired_state), "seed {seed}");
            done_count += usize::from(is_desired_state);
        }
        assert!(done_count > 3500, "only {done_count} lists were reached");
    }

    #[test]
    fn interrupted_operations_are_resumed() {
        let mut view = healthy_view();
        let removed = view.shards[1].members.pop().expect("the shard has three members").address;
        let step = next_step(&observed_nodes(&healthy_view(), "mmmmme"), Some(&view), 3, true);
        assert_eq!(step, Step::Join(vec![removed]));
        let mut view = healthy_view();
        view.shards[1].slots.clear();
        assert_eq!(
            next_step(&observed_nodes(&view, "mmmmmm"), Some(&view), 3, true),
            Step::Rebalance
        );
    }
}
