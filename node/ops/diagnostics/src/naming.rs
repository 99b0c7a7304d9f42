//! Short names for shards and nodes in human-readable output.
//!
//! A shard is named by a letter, from its position in the topology. The letter fits into a slot map
//! and is unaffected by slot migration. It changes when an older shard is removed, so scripts
//! should identify a shard by its ID or by one of its nodes.

/// The number of hex digits in an abbreviated ID.
const SHORT_ID_LEN: usize = 8;

/// Returns the letter of the shard at `index`: `A` to `Z`, `a` to `z`, then `#`.
pub fn shard_letter(index: usize) -> char {
    ('A'..='Z').chain('a'..='z').nth(index).unwrap_or('#')
}

/// Abbreviates an ID to its first eight digits.
pub fn short_id(id: &str) -> &str {
    id.get(..SHORT_ID_LEN).unwrap_or(id)
}
