//! Resolves the shard and node names given on the command line.

pub use quoris_diagnostics::naming::{shard_letter, short_id};

use crate::{
    address::Address,
    error::{CliError, CliResult},
    view::{Member, Shard, View},
};

/// Shorter ID prefixes would too easily match the wrong node or shard.
const ID_DIGITS_MIN: usize = 4;

/// Looks up shards and nodes by user-supplied names.
pub trait ResolveName {
    /// Returns the index of the shard identified by its letter, an ID prefix or one of its nodes.
    fn resolve_shard(&self, name: &str) -> CliResult<usize>;

    /// Returns the node identified by its address or an ID prefix.
    fn resolve_member(&self, name: &str) -> CliResult<&Member>;
}

impl ResolveName for View {
    fn resolve_shard(&self, name: &str) -> CliResult<usize> {
        let is_letter = name.chars().count() == 1 && name != "#";
        let is_named = |(index, shard): &(usize, &Shard)| {
            if is_letter {
                name.starts_with(shard_letter(*index))
            } else {
                matches_id(name, &shard.id)
                    || shard.replicas().any(|member| matches_member(name, member))
            }
        };
        let mut found = self.shards.iter().enumerate().filter(is_named);
        match (found.next(), found.next()) {
            (Some((index, _)), None) => Ok(index),
            (None, _) => Err(CliError::aborted(format!(
                "unknown shard {name:?}; specify one of its nodes, its letter in `cluster-cli \
                 status`, or its ID"
            ))),
            _ => Err(CliError::aborted(format!("{name:?} is an ambiguous ID prefix"))),
        }
    }

    fn resolve_member(&self, name: &str) -> CliResult<&Member> {
        let mut found = self.members().filter(|member| matches_member(name, member));
        match (found.next(), found.next()) {
            (Some(member), None) => Ok(member),
            (None, _) => Err(CliError::aborted(format!(
                "{name} is not a node of this cluster; `cluster-cli status` lists the nodes"
            ))),
            _ => Err(CliError::aborted(format!("{name:?} is an ambiguous ID prefix"))),
        }
    }
}

fn matches_member(name: &str, member: &Member) -> bool {
    matches_node(name, &member.address, &member.id)
}

/// Whether `name` is the address of a node or a prefix of its ID.
pub fn matches_node(name: &str, address: &Address, id: &str) -> bool {
    address.to_string() == name || matches_id(name, id)
}

/// Whether `name` is a long enough prefix of `id`.
pub fn matches_id(name: &str, id: &str) -> bool {
    name.len() >= ID_DIGITS_MIN && id.starts_with(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::diagnostics::fixture::healthy_view;

    #[test]
    fn shard_resolves_by_letter_node_or_id() {
        let view = healthy_view();
        let id = view.shards[1].id.clone();
        for name in ["B", "127.0.0.1:7004", &id, &id[..4]] {
            assert_eq!(view.resolve_shard(name).expect(name), 1);
        }
        for name in ["b", "C", "", "127.0.0.1:7009", &id[..3], "#"] {
            assert!(view.resolve_shard(name).is_err(), "{name:?}");
        }
        assert_eq!([0, 25, 26, 51, 52].map(shard_letter), ['A', 'Z', 'a', 'z', '#']);
    }

    #[test]
    fn ambiguous_id_prefix_is_rejected() {
        let view = healthy_view();
        assert!(view.resolve_member("00000").is_err());
        assert_eq!(
            view.resolve_member("127.0.0.1:7001").expect("the node is a member").address.port,
            7001
        );
    }
}
