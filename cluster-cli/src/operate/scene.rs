//! What there is, and what has to be done next for it to be as it is meant.

use crate::{
    address::Address,
    view::{Member, Shard, View},
};

/// One of the addresses that are meant to have a node of the cluster.
#[derive(Clone, Debug)]
pub struct Seat {
    /// Where it is.
    pub address: Address,
    /// Who answers there.
    pub holder: Holder,
}

impl Seat {
    fn is_empty(&self) -> bool {
        matches!(self.holder, Holder::Empty(_))
    }

    /// Why nobody there could be asked, if so.
    fn silence(&self) -> Option<&str> {
        match &self.holder {
            Holder::Nobody(reason) => Some(reason),
            _ => None,
        }
    }
}

/// Who answers at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// Nobody who could be asked, for this reason.
    Nobody(String),
    /// A node that is empty and alone, of this id.
    Empty(String),
    /// The member of a cluster that has this id.
    Member(String),
    /// One that was removed from its cluster, and still has its data.
    Removed,
    /// One that is alone but has keys, which are somebody's.
    Stranger,
}

/// What is to be done next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// All nodes are empty: form a cluster of these.
    Form(Vec<Address>),
    /// Let a removed node begin anew.
    Reset(Address),
    /// Put an empty node in the place of the one with this id.
    Replace(String, Address),
    /// Bring these nodes into shards that have too few.
    Join(Vec<Address>),
    /// Make a new shard of these nodes.
    AddShard(Vec<Address>),
    /// Move everything out of the shard of this id, and take its nodes out.
    RemoveShard(String),
    /// Take the node of this id out.
    Remove(String),
    /// Give each shard its share of the slots.
    Share,
    /// Nothing, because of this.
    Wait(String),
    /// Nothing: all is as it is meant.
    Rest,
}

/// The next step for shards of `copies` nodes. `view` is how the cluster is, if there is one; `resets` says
/// whether removed nodes are to be used again.
pub fn next_step(seats: &[Seat], view: Option<&View>, copies: usize, resets: bool) -> Step {
    let silence = seats.iter().find_map(Seat::silence);
    if seats.len() == 1 && view.is_none() && !seats[0].is_empty() {
        // A node by itself is a whole cluster, and may have keys. An empty one may be waiting to join.
        return silence.map_or(Step::Rest, |reason| Step::Wait(reason.into()));
    }
    if let Some(seat) = seats.iter().find(|seat| seat.holder == Holder::Stranger) {
        return Step::Wait(format!(
            "{} has keys and belongs to no cluster; empty it with FLUSHALL, or name another node",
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
    // These have been invited, but have not taken their plan. They may all be needed for a quorum.
    let is_invited =
        |seat: &&Seat| matches!(&seat.holder, Holder::Empty(id) if view.home_of(id).is_some());
    let invited: Vec<Address> =
        seats.iter().filter(is_invited).map(|seat| seat.address.clone()).collect();
    if !invited.is_empty() {
        return Step::Join(invited);
    }
    for seat in &empty {
        // Who answers at the address of a member and is empty has lost its data.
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

/// Whether a member is at one of the addresses, by whatever name the cluster knows it.
pub fn is_meant(member: &Member, seats: &[Seat]) -> bool {
    seats.iter().any(|seat| {
        seat.address == member.address || seat.holder == Holder::Member(member.id.clone())
    })
}

/// What is done about members that are at none of the addresses.
fn take_out(
    seats: &[Seat],
    view: &View,
    empty: &[&Seat],
    copies: usize,
    meant: usize,
) -> Option<Step> {
    let bare = view.shards.iter().find(|shard| shard.slots.is_empty());
    if let Some(shard) = bare.filter(|_| view.shards.len() > meant) {
        // Its slots have moved already.
        return Some(Step::RemoveShard(shard.id.clone()));
    }
    let extra =
        |shard: &Shard| shard.members.iter().filter(|member| !is_meant(member, seats)).count();
    let unmeant = view.members().find(|member| !is_meant(member, seats))?;
    // Whoever is silent may be known to the cluster under another address, and be the very one.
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
    Some(Step::Wait(format!("nobody can take the place of {}", unmeant.address)))
}

/// What is done with empty nodes. Those of a shard are named one after the other, so that a shorter list
/// lacks whole shards.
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

    /// Seats at the ports from 7000 on, a letter for who is there: member, empty, silent, removed, stranger.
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

    /// Of a cluster of two shards of three nodes.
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
        // The second and third are at addresses that nobody has named.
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
