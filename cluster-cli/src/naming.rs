//! Resolves the shard and node names given on the command line.

pub use quoris_survey::naming::{letter, short};

use crate::{
    address::Address,
    failure::{Failure, Outcome},
    view::{Member, Shard, View},
};

/// Shorter ID prefixes would too easily match the wrong node or shard.
const ID_DIGITS_MIN: usize = 4;

/// Looks up shards and nodes by user-supplied names.
pub trait Named {
    /// Returns the index of the shard identified by its letter, an ID prefix or one of its nodes.
    fn shard_place(&self, name: &str) -> Outcome<usize>;

    /// Returns the node identified by its address or an ID prefix.
    fn member_named(&self, name: &str) -> Outcome<&Member>;
}

impl Named for View {
    fn shard_place(&self, name: &str) -> Outcome<usize> {
        let is_letter = name.chars().count() == 1 && name != "#";
        let is_named = |(place, shard): &(usize, &Shard)| {
            if is_letter {
                name.starts_with(letter(*place))
            } else {
                is_id(name, &shard.id) || shard.members.iter().any(|member| is_member(name, member))
            }
        };
        let mut found = self.shards.iter().enumerate().filter(is_named);
        match (found.next(), found.next()) {
            (Some((place, _)), None) => Ok(place),
            (None, _) => Err(Failure::refused(format!(
                "unknown shard {name:?}; specify one of its nodes, its letter in `cluster-cli \
                 status`, or its ID"
            ))),
            _ => Err(Failure::refused(format!("{name:?} is an ambiguous ID prefix"))),
        }
    }

    fn member_named(&self, name: &str) -> Outcome<&Member> {
        let mut found = self.members().filter(|member| is_member(name, member));
        match (found.next(), found.next()) {
            (Some(member), None) => Ok(member),
            (None, _) => Err(Failure::refused(format!(
                "{name} is not a node of this cluster; `cluster-cli status` lists the nodes"
            ))),
            _ => Err(Failure::refused(format!("{name:?} is an ambiguous ID prefix"))),
        }
    }
}

fn is_member(name: &str, member: &Member) -> bool {
    is_node(name, &member.address, &member.id)
}

/// Whether `name` is the address of a node or a prefix of its ID.
pub fn is_node(name: &str, address: &Address, id: &str) -> bool {
    address.to_string() == name || is_id(name, id)
}

/// Whether `name` is a long enough prefix of `id`.
pub fn is_id(name: &str, id: &str) -> bool {
    name.len() >= ID_DIGITS_MIN && id.starts_with(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::fixture::whole;

    #[test]
    fn a_shard_has_several_names() {
        let view = whole();
        let id = view.shards[1].id.clone();
        for name in ["B", "127.0.0.1:7004", &id, &id[..4]] {
            assert_eq!(view.shard_place(name).expect(name), 1);
        }
        for name in ["b", "C", "", "127.0.0.1:7009", &id[..3], "#"] {
            assert!(view.shard_place(name).is_err(), "{name:?}");
        }
        assert_eq!([0, 25, 26, 51, 52].map(letter), ['A', 'Z', 'a', 'z', '#']);
    }

    #[test]
    fn what_several_ids_begin_with_names_none() {
        let view = whole();
        assert!(view.member_named("00000").is_err());
        assert_eq!(view.member_named("127.0.0.1:7001").expect("it is there").address.port, 7001);
    }
}
