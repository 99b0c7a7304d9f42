//! A disaster recovery can continue a shard from a log that lacks committed entries, so that an index
//! no longer identifies one entry. Each such history is a *timeline* with its own archive.

use std::fmt;

use quoris_types::Term;

/// A Raft group that is recovered in generation `g` continues in term `g` times this number.
/// Ordinary elections never get that far, so the new terms exceed those of all lost nodes.
pub const TERMS_PER_GENERATION: u64 = 1_000_000_000;

/// One history of a shard. Displays as its directory in the archive: the shard ID, followed by
/// `.<generation>` after a recovery.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timeline {
    /// The shard ID.
    pub shard: String,
    /// The generation in which the shard's quorum was last recovered, or 0.
    pub generation: u64,
}

impl Timeline {
    /// The timeline in which `shard` has written the entries of `term`.
    pub fn of(shard: &str, term: Term) -> Timeline {
        Timeline { shard: shard.to_owned(), generation: term.0 / TERMS_PER_GENERATION }
    }

    /// Parses the name of a directory in the archive. Returns `None` for any other name.
    pub fn parse(name: &str) -> Option<Timeline> {
        let (shard, generation) = name.split_once('.').unwrap_or((name, "0"));
        let timeline = Timeline { shard: shard.to_owned(), generation: generation.parse().ok()? };
        let is_shard_id = shard.len() == 40 && shard.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_shard_id && timeline.to_string() == name).then_some(timeline)
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.generation {
            0 => f.write_str(&self.shard),
            generation => write!(f, "{}.{generation}", self.shard),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_timeline_has_exactly_one_name() {
        let shard = "a".repeat(40);
        for (term, suffix) in [(7, ""), (2 * TERMS_PER_GENERATION + 7, ".2")] {
            let timeline = Timeline::of(&shard, Term(term));
            assert_eq!(timeline.to_string(), format!("{shard}{suffix}"));
            assert_eq!(Timeline::parse(&timeline.to_string()), Some(timeline));
        }
        for suffix in [".0", ".02", ".", ".tmp", "a"] {
            assert_eq!(Timeline::parse(&format!("{shard}{suffix}")), None, "{suffix}");
        }
    }
}
