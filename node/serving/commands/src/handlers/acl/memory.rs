//! Estimates the memory of users and roles from their rules, without parsing them.
//!
//! A parsed rule can be forty times as large as its text, and every user holds a copy of the
//! permissions of its roles.

use std::collections::BTreeMap;

use quoris_cluster::Cluster;
use quoris_config::PrincipalKind;
use quoris_engine::{Args, Result};
use quoris_gateway::users::{ROLES_PREFIX, record_key};
use quoris_shard::Shard;
use quoris_topology::ByteString;

const RULE_BYTES: u64 = 64;
const SELECTOR_BYTES: u64 = 256;
/// A user has its own, its resolved and its script permissions, and the previous version exists
/// until the next one is complete.
const COPIES: u64 = 6;

/// The peak bytes for one principal with these rules, without its roles.
fn rules_memory(rules: &[u8]) -> u64 {
    let cost = |byte: &u8| match byte {
        b'(' => SELECTOR_BYTES,
        byte if byte.is_ascii_whitespace() => RULE_BYTES,
        _ => 1,
    };
    COPIES * (RULE_BYTES + rules.iter().map(cost).sum::<u64>())
}

/// Admits the parsing of the rules in `ACL SETUSER` or `ACL SETROLE`.
///
/// # Errors
/// `-OOM` if a node could not hold them.
pub(crate) fn admit_rules(shard: &Shard, args: &Args<'_>) -> Result {
    // A short request must work on a full node, whatever the size of the other users.
    const UNCHECKED_BYTES: u64 = 1 << 20;
    let bytes = args.from(2).map(rules_memory).sum();
    if bytes <= UNCHECKED_BYTES { Ok(()) } else { shard.admit_topology_change(0, bytes) }
}

/// The peak bytes for all users and roles, once the entries in `set` are in the user record.
pub(super) fn record_memory(cluster: &Cluster, set: &[(ByteString, ByteString)]) -> u64 {
    let topology = cluster.view.topology();
    let current = topology.users().into_iter().flat_map(|record| &record.rules);
    let entries = current.chain(set.iter().map(|(key, rules)| (key, rules)));
    let record: BTreeMap<_, _> =
        entries.map(|(key, rules)| (key, (rules, rules_memory(&rules.0)))).collect();
    let role_memory =
        |name| record.get(&record_key((PrincipalKind::Role, name))).map_or(0, |(_, bytes)| *bytes);
    let total = record.values().map(|(rules, bytes)| {
        let lists =
            rules.0.split(|byte| *byte == b' ').filter_map(|it| it.strip_prefix(ROLES_PREFIX));
        bytes
            + lists.flat_map(|list| list.split(|byte| *byte == b',')).map(role_memory).sum::<u64>()
    });
    total.sum()
}
