//! Command flags, ACL categories, and the command groups of `COMMAND DOCS`.

macro_rules! bit_set {
    ($(#[$doc:meta])* $name:ident: $repr:ty { $($(#[$item_doc:meta])* $item:ident = $bit:literal;)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $name($repr);

        impl $name {
            pub const ALL: $name = $name(0 $(| 1 << $bit)*);
            pub const NONE: $name = $name(0);
            $($(#[$item_doc])* pub const $item: $name = $name(1 << $bit);)*

            /// Returns the union.
            #[must_use]
            pub const fn or(self, other: $name) -> $name {
                $name(self.0 | other.0)
            }

            /// Whether all of `other` is in this set.
            #[inline]
            pub const fn has(self, other: $name) -> bool {
                self.0 & other.0 == other.0
            }
        }
    };
}
pub(super) use bit_set;

macro_rules! named_bit_set {
    ($(#[$doc:meta])* $name:ident: $repr:ty { $($(#[$item_doc:meta])* $item:ident = $bit:literal => $text:literal;)* }) => {
        bit_set! { $(#[$doc])* $name: $repr { $($(#[$item_doc])* $item = $bit;)* } }

        impl $name {
            /// The names of the members, as Redis prints them.
            pub fn names(self) -> impl Iterator<Item = &'static str> {
                const NAMED_FLAGS: &[($name, &str)] = &[$(($name::$item, $text)),*];
                NAMED_FLAGS.iter().filter(move |(item, _)| self.has(*item)).map(|(_, text)| *text)
            }

            pub fn by_name(name: &str) -> Option<$name> {
                const NAMED_FLAGS: &[($name, &str)] = &[$(($name::$item, $text)),*];
                NAMED_FLAGS.iter().find(|(_, text)| text.eq_ignore_ascii_case(name)).map(|(item, _)| *item)
            }
        }
    };
}

named_bit_set! {
    /// Command flags, as in `COMMAND INFO`. `write` and `readonly` are not included, because they
    /// derive from the kind of handler. Flags are printed in the order of declaration, whatever
    /// their bit numbers.
    Flags: u32 {
        /// Rejected when `maxmemory` is reached.
        DENYOOM = 0 => "denyoom";
        ADMIN = 1 => "admin";
        /// Publishes or subscribes.
        PUBSUB = 2 => "pubsub";
        /// Not callable from scripts.
        NOSCRIPT = 3 => "noscript";
        /// May block its client.
        BLOCKING = 4 => "blocking";
        /// Allowed while the data set loads.
        LOADING = 5 => "loading";
        /// Allowed on a replica without a leader.
        STALE = 6 => "stale";
        /// Not shown to MONITOR.
        SKIP_MONITOR = 7 => "skip_monitor";
        /// Not in the slow log.
        SKIP_SLOWLOG = 8 => "skip_slowlog";
        /// In Redis, the command implies `ASKING`. Reported for compatibility only, because Quoris
        /// sends no `ASK` redirections.
        ASKING = 9 => "asking";
        /// Constant or logarithmic cost.
        FAST = 10 => "fast";
        /// Allowed before authentication.
        NO_AUTH = 11 => "no_auth";
        /// May produce replication traffic although it is not a write command.
        MAY_REPLICATE = 12 => "may_replicate";
        /// Its key arguments are optional.
        NO_MANDATORY_KEYS = 17 => "no_mandatory_keys";
        /// Rejected while a new data set loads in the background.
        NO_ASYNC_LOADING = 18 => "no_async_loading";
        /// Not allowed in a transaction.
        NO_MULTI = 13 => "no_multi";
        /// Key positions depend on arguments.
        MOVABLE_KEYS = 14 => "movablekeys";
        /// Allowed while a script has exceeded the busy threshold.
        ALLOW_BUSY = 15 => "allow_busy";
        /// Valid only in log entries. Clients see it as an unknown command.
        INTERNAL = 16 => "internal";
    }
}

named_bit_set! {
    /// ACL categories.
    Categories: u32 {
        KEYSPACE = 0 => "keyspace";
        READ = 1 => "read";
        WRITE = 2 => "write";
        SET = 3 => "set";
        SORTED_SET = 4 => "sortedset";
        LIST = 5 => "list";
        HASH = 6 => "hash";
        STRING = 7 => "string";
        BITMAP = 8 => "bitmap";
        HYPERLOGLOG = 9 => "hyperloglog";
        GEO = 10 => "geo";
        STREAM = 11 => "stream";
        PUBSUB = 12 => "pubsub";
        ADMIN = 13 => "admin";
        FAST = 14 => "fast";
        SLOW = 15 => "slow";
        BLOCKING = 16 => "blocking";
        DANGEROUS = 17 => "dangerous";
        CONNECTION = 18 => "connection";
        TRANSACTION = 19 => "transaction";
        SCRIPTING = 20 => "scripting";
        BLOOM = 21 => "bloom";
        JSON = 22 => "json";
        SEARCH = 23 => "search";
    }
}

/// The command group in `COMMAND DOCS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Keys of any type.
    Generic,
    String,
    Bitmap,
    Hash,
    List,
    Set,
    SortedSet,
    Geo,
    HyperLogLog,
    Stream,
    Bloom,
    Json,
    Search,
    /// Suggestion dictionaries, which are keys, unlike search indexes.
    Suggestion,
    PubSub,
    Transactions,
    /// Scripts and functions.
    Scripting,
    Connection,
    Server,
    Cluster,
}

impl Group {
    /// The name in `COMMAND DOCS`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Generic => "generic",
            Self::String => "string",
            Self::Bitmap => "bitmap",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Geo => "geo",
            Self::HyperLogLog => "hyperloglog",
            Self::Stream => "stream",
            Self::Bloom => "bf",
            Self::Json => "json",
            Self::Search => "search",
            Self::Suggestion => "suggestion",
            Self::PubSub => "pubsub",
            Self::Transactions => "transactions",
            Self::Scripting => "scripting",
            Self::Connection => "connection",
            Self::Server => "server",
            Self::Cluster => "cluster",
        }
    }

    /// Returns the ACL category that the group implies.
    pub const fn category(self) -> Categories {
        match self {
            Self::Generic => Categories::KEYSPACE,
            Self::String => Categories::STRING,
            Self::Bitmap => Categories::BITMAP,
            Self::Hash => Categories::HASH,
            Self::List => Categories::LIST,
            Self::Set => Categories::SET,
            Self::SortedSet => Categories::SORTED_SET,
            Self::Geo => Categories::GEO,
            Self::HyperLogLog => Categories::HYPERLOGLOG,
            Self::Stream => Categories::STREAM,
            Self::Bloom => Categories::BLOOM,
            Self::Json => Categories::JSON,
            Self::Search | Self::Suggestion => Categories::SEARCH,
            Self::Transactions => Categories::TRANSACTION,
            Self::Scripting => Categories::SCRIPTING,
            Self::Connection => Categories::CONNECTION,
            // `@pubsub` comes from the `PUBSUB` flag, which `HELP` subcommands lack.
            Self::Server | Self::Cluster | Self::PubSub => Categories::NONE,
        }
    }
}
