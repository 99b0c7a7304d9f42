//! The controller's decision logic: a pure function from the observed state to the next step.

use crate::{
    address::Address,
    view::{Member, Shard, View},
};

/// An address that should have a cluster member, and what was found there.
#[derive(Clone, Debug)]
pub struct Seat {
    pub address: Address,
    pub holder: Holder,
}

impl Seat {
    fn is_empty(&self) -> bool {
        matches!(self.holder, Holder::Empty(_))
    }

    /// Returns the error if the address is unreachable.
    fn silence(&self) -> Option<&str> {
        match &self.holder {
            Holder::Nobody(reason) => Some(reason),
            _ => None,
        }
    }
}

/// What responds at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// The address could not be queried, for this reason.
    Nobody(String),
    /// An empty standalone node with this ID.
    Empty(String),
    /// A cluster member with this ID.
    Member(String),
    /// A node that was removed from its cluster and still has its data.
    Removed,
    /// A standalone node that holds keys, which must not be destroyed.
    Stranger,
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
    Share,
    /// No step is possible now, for this reason.
    Wait(String),
    /// The cluster is in the desired state.
    Rest,
}

/// Returns the next step towards shards of `shard_size` nodes. `view` is the cluster's topology, if
/// a cluster exists. `resets_removed` allows removed nodes to be reused.
pub fn next_step(seats: &[Seat], view: Option<&View>, copies: usize, resets: bool) -> Step {
    let silence = seats.iter().find_map(Seat::silence);
    if seats.len() == 1 && view.is_none() && !seats[0].is_empty() {
        // A single node is a complete cluster and may have keys. An empty one may be waiting to
        // join.
        return silence.map_or(Step::Rest, |reason| Step::Wait(reason.into()));
    }
    if let Some(seat) = seats.iter().find(|seat| seat.holder == Holder::Stranger) {
        return Step::Wait(format!(
            "{} has keys and belongs to no cluster; empty it with FLUSHALL, or specify \
             another node",
            seat.address
        ));
    }
    if let Some(seat) = seats.iter().find(|seat| resets && seat.holder == Holder::Removed) {
        return Step::Reset(seat.address.clone());
    }
    let Some(view) = view else {
        return match silence {
            Some(reason) => Step::Wait(reason.into()),
            None if seats.iter().all(Seat::is_empty) => {
                let first = if copies == 1 { seats } else { &seats[..copies] };
                Step::Form(addresses(first))
            }
            None => Step::Wait("no node belongs to a cluster, and not all are empty".into()),
        };
    };
    let empty: Vec<&Seat> = seats.iter().filter(|seat| seat.is_empty()).collect();
    // These were invited but have not accepted their plan. They may all be needed for a quorum.
    let is_invited =
        |seat: &&Seat| matches!(&seat.holder, Holder::Empty(id) if view.home_of(id).is_some());
    let invited: Vec<Address> =
        seats.iter().filter(is_invited).map(|seat| seat.address.clone()).collect();
    if !invited.is_empty() {
        return Step::Join(invited);
    }
    for seat in &empty {
        // An empty node at a member's address means that the member lost its data.
        if let Some(lost) = view.members().find(|member| member.address == seat.address) {
            return Step::Replace(lost.id.clone(), seat.address.clone());
        }
    }
    if let Some(replaced) = view.members().find(|member| is_replaced(member, seats, view)) {
        return Step::Remove(replaced.id.clone());
    }
    let meant = seats.len() / copies;
    take_out(seats, view, &empty, copies, meant)
        .or_else(|| bring_in(seats, view, &empty, copies))
        .unwrap_or_else(|| silence.map_or(Step::Rest, |reason| Step::Wait(reason.into())))
}

/// Whether a replacement was interrupted: another member of the shard has this one's address and
/// answers there, and this one is nowhere else.
fn is_replaced(member: &Member, seats: &[Seat], view: &View) -> bool {
    let answers_at = |member: &Member| {
        let seat = seats.iter().find(|seat| seat.holder == Holder::Member(member.id.clone()));
        seat.map(|seat| seat.address.clone())
    };
    let is_successor = |other: &Member| {
        other.address == member.address && answers_at(other).as_ref() == Some(&member.address)
    };
    let mut peers =
        view.home_of(&member.id).into_iter().flat_map(|home| &view.shards[home].members);
    answers_at(member).is_none() && peers.any(is_successor)
}

/// Whether a member is in the desired list, matched by address or by ID.
pub fn is_meant(member: &Member, seats: &[Seat]) -> bool {
    seats.iter().any(|seat| {
        seat.address == member.address || seat.holder == Holder::Member(member.id.clone())
    })
}

/// Returns the step for members that are not in the desired list.
fn take_out(
    seats: &[Seat],
    view: &View,
    empty: &[&Seat],
    copies: usize,
    meant: usize,
) -> Option<Step> {
    let bare = view.shards.iter().find(|shard| shard.slots.is_empty());
    if let Some(shard) = bare.filter(|_| view.shards.len() > meant) {
        // Its slots have already been migrated.
        return Some(Step::RemoveShard(shard.id.clone()));
    }
    let extra =
        |shard: &Shard| shard.members.iter().filter(|member| !is_meant(member, seats)).count();
    let unmeant = view.members().find(|member| !is_meant(member, seats))?;
    // An unreachable address could be this very member, recorded under another address.
    let is_known = |seat: &Seat| view.members().any(|member| member.address == seat.address);
    let unknown = seats.iter().filter(|seat| !is_known(seat)).find_map(Seat::silence);
    if let Some(reason) = unknown {
        return Some(Step::Wait(format!("{reason}; it may be {}", unmeant.address)));
    }
    if view.shards.len() > meant {
        let shard = view.shards.iter().max_by_key(|shard| extra(shard))?;
        return Some(Step::RemoveShard(shard.id.clone()));
    }
    if let Some(seat) = empty.first() {
        return Some(Step::Replace(unmeant.id.clone(), seat.address.clone()));
    }
    let home = &view.shards[view.home_of(&unmeant.id)?];
    if home.members.len() > copies {
        return Some(Step::Remove(unmeant.id.clone()));
    }
    Some(Step::Wait(format!("no empty node is available to replace {}", unmeant.address)))
}

/// Returns the step for empty nodes. The list is ordered shard by shard, so consecutive empty nodes
/// form a new shard.
fn bring_in(seats: &[Seat], view: &View, empty: &[&Seat], copies: usize) -> Option<Step> {
    let missing = view.shards.iter().map(|shard| copies.saturating_sub(shard.members.len()));
    let joining: Vec<Address> =
        empty.iter().take(missing.sum()).map(|seat| seat.address.clone()).collect();
    if !joining.is_empty() {
        return Some(Step::Join(joining));
    }
    if let Some(shard) = seats.chunks(copies).find(|shard| shard.iter().all(Seat::is_empty)) {
        return Some(Step::AddShard(addresses(shard)));
    }
    view.shards.iter().any(|shard| shard.slots.is_empty()).then_some(Step::Share)
}

fn addresses(seats: &[Seat]) -> Vec<Address> {
    seats.iter().map(|seat| seat.address.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::fixture::whole;

    /// Builds one node per letter, at ports from 7000: member, empty, silent (unreachable),
    /// removed, or `x` for standalone.
    fn seats(view: &View, holders: &str) -> Vec<Seat> {
        let seat = |(port, letter): (u16, char)| {
            let address = Address::new("127.0.0.1", port);
            let member = view.members().find(|member| member.address == address);
            let holder = match letter {
                'm' => Holder::Member(member.expect("the view has it").id.clone()),
                'e' => Holder::Empty(format!("new {port}")),
                's' => Holder::Nobody(format!("{port} is silent")),
                'r' => Holder::Removed,
                _ => Holder::Stranger,
            };
            Seat { address, holder }
        };
        (7000..).zip(holders.chars()).map(seat).collect()
    }

    fn at(ports: &[u16]) -> Vec<Address> {
        ports.iter().map(|port| Address::new("127.0.0.1", *port)).collect()
    }

    /// Returns the next step for a cluster of two shards of three nodes.
    fn next(holders: &str) -> Step {
        let view = whole();
        next_step(&seats(&view, holders), Some(&view), 3, true)
    }

    #[test]
    fn a_cluster_is_formed_when_all_are_there() {
        let first = |holders| next_step(&seats(&whole(), holders), None, 3, true);
        assert_eq!(first("eeeeee"), Step::Form(at(&[7000, 7001, 7002])));
        assert_eq!(next_step(&seats(&whole(), "ee"), None, 1, true), Step::Form(at(&[7000, 7001])));
        assert_eq!(next_step(&seats(&whole(), "x"), None, 1, true), Step::Rest);
        assert!(matches!(first("ees"), Step::Wait(_)));
        assert!(matches!(first("eex"), Step::Wait(_)));
    }

    #[test]
    fn what_is_as_it_is_meant_stays() {
        assert_eq!(next("mmmmmm"), Step::Rest);
        assert!(matches!(next("mmmmms"), Step::Wait(_)), "it may come back");
    }

    #[test]
    fn whoever_lost_its_data_is_replaced_by_itself() {
        let last = whole().members().last().expect("there are six").clone();
        assert_eq!(next("mmmmme"), Step::Replace(last.id, last.address));
    }

    #[test]
    fn three_more_nodes_are_a_shard() {
        assert_eq!(next("mmmmmmeee"), Step::AddShard(at(&[7006, 7007, 7008])));
        assert_eq!(next("mmmmmmees"), Step::Wait("7008 is silent".into()));
        assert_eq!(next("mmmmmmeer"), Step::Reset(at(&[7008])[0].clone()));
    }

    #[test]
    fn half_as_many_nodes_are_a_shard_less() {
        let mut view = whole();
        assert_eq!(next("mmm"), Step::RemoveShard(view.shards[1].id.clone()));
        view.shards[0].slots.clear();
        let step = next_step(&seats(&view, "mmm"), Some(&view), 3, true);
        assert_eq!(step, Step::RemoveShard(view.shards[0].id.clone()), "its slots have moved");
    }

    #[test]
    fn a_shard_keeps_its_size_while_its_nodes_change() {
        let mut view = whole();
        view.shards.truncate(1);
        // The second and third members are not in the desired list.
        let mut seats = seats(&view, "mee");
        (seats[1].address.port, seats[2].address.port) = (8001, 8002);
        let leaving = view.shards[0].members[1].id.clone();
        let step = next_step(&seats, Some(&view), 3, true);
        assert_eq!(step, Step::Replace(leaving, at(&[8001])[0].clone()));
        seats[2].holder = Holder::Nobody("8002 is silent".into());
        let step = next_step(&seats, Some(&view), 3, true);
        assert!(matches!(step, Step::Wait(_)), "{step:?}: it may be a member by another name");
    }

    #[test]
    fn what_was_begun_is_finished() {
        let mut view = whole();
        let gone = view.shards[1].members.pop().expect("it had three").address;
        let step = next_step(&seats(&whole(), "mmmmme"), Some(&view), 3, true);
        assert_eq!(step, Step::Join(vec![gone]));
        let mut view = whole();
        view.shards[1].slots.clear();
        assert_eq!(next_step(&seats(&view, "mmmmmm"), Some(&view), 3, true), Step::Share);
    }
}
