//! The encodings of lists, sets and hashes, as `OBJECT ENCODING` names them.

/// The encoding of a collection. Clients and scripts can observe it, so it is replicated state and
/// snapshots preserve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// A short list, set or hash in one buffer.
    Listpack,
    /// A small hash with field TTLs, in one buffer.
    ListpackEx,
    /// A long list.
    Quicklist,
    /// A set of integers.
    Intset,
    /// A big set or hash.
    Hashtable,
}

impl Encoding {
    /// Returns the name used by Redis 7.2 (7.4 for `listpackex`).
    pub const fn name(self) -> &'static str {
        match self {
            Self::Listpack => "listpack",
            Self::ListpackEx => "listpackex",
            Self::Quicklist => "quicklist",
            Self::Intset => "intset",
            Self::Hashtable => "hashtable",
        }
    }
}
