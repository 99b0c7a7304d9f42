//! Enums for directives that take one of a fixed set of keywords.

/// Declares an enum with one keyword per variant. Keywords are in the order in which Redis lists
/// them in its error message.
macro_rules! choices {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $keyword:literal),+ $(,)? }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[$doc])* $variant),+ }

        impl $name {
            /// The accepted keywords, in variant order.
            pub const KEYWORDS: &'static [&'static str] = &[$($keyword),+];
            const ALL: &'static [$name] = &[$($name::$variant),+];

            /// Returns the keyword for this variant.
            pub fn as_str(self) -> &'static str {
                Self::KEYWORDS[self as usize]
            }

            pub(super) fn from_index(index: i64) -> Self {
                Self::ALL[index as usize]
            }
        }
    };
}

choices! {
    /// `persistence`: where a node keeps its shard's log and snapshots.
    Persistence {
        /// In the data directory.
        Aof = "aof",
        /// Only in memory.
        None = "none",
    }
}

choices! {
    /// `standalone-spread`: which node of a process serves a standalone connection.
    StandaloneSpread {
        /// The same node for all connections from one IP address to one port.
        Address = "address",
        /// Each node in turn.
        Connection = "connection",
        /// The node that accepts it.
        Never = "no",
    }
}

choices! {
    /// `appendfsync`: when the log is synced to disk.
    AppendFsync {
        /// Writes are acknowledged from the page cache and synced once per second.
        EverySecond = "everysec",
        /// Writes are synced before they are acknowledged.
        Always = "always",
        /// Syncing is left to the operating system.
        Never = "no",
    }
}

choices! {
    /// `maxmemory-policy`: which keys are evicted when `maxmemory` is reached.
    MaxMemoryPolicy {
        /// The least recently used keys that have a time to live.
        VolatileLru = "volatile-lru",
        /// The least frequently used keys that have a time to live.
        VolatileLfu = "volatile-lfu",
        /// Random keys that have a time to live.
        VolatileRandom = "volatile-random",
        /// The keys that expire next.
        VolatileTtl = "volatile-ttl",
        /// The least recently changed keys that have a time to live.
        VolatileLrm = "volatile-lrm",
        /// The least recently used keys.
        AllKeysLru = "allkeys-lru",
        /// The least frequently used keys.
        AllKeysLfu = "allkeys-lfu",
        /// Random keys.
        AllKeysRandom = "allkeys-random",
        /// The least recently changed keys.
        AllKeysLrm = "allkeys-lrm",
        /// No keys are evicted. Commands that need more memory are rejected.
        NoEviction = "noeviction",
    }
}

choices! {
    /// Which clients may use a dangerous feature, as in `enable-debug-command`.
    Permission {
        Denied = "no",
        Allowed = "yes",
        /// Allowed only for local connections.
        Local = "local",
    }
}

choices! {
    /// `tls-auth-clients`: whether clients must present a certificate.
    TlsClientAuth {
        /// No certificate is requested.
        None = "no",
        /// A valid certificate is required.
        Required = "yes",
        /// A certificate is optional, but an invalid one is rejected.
        Optional = "optional",
    }
}

choices! {
    /// `tls-cluster`: whether the cluster bus is encrypted.
    BusEncryption {
        /// Uses the setting that the cluster was created with.
        Inherited = "auto",
        /// Outgoing connections are plaintext. Incoming connections may use either.
        Off = "no",
        /// Outgoing connections use TLS. Incoming connections may use either.
        On = "yes",
        /// All connections use TLS. Incoming plaintext connections are rejected.
        Required = "required",
    }
}

impl Permission {
    /// Returns whether a client is allowed. `is_local` is true for a local connection.
    pub fn allows(self, is_local: bool) -> bool {
        match self {
            Permission::Denied => false,
            Permission::Allowed => true,
            Permission::Local => is_local,
        }
    }
}

choices! {
    /// `cluster-preferred-endpoint-type`: how redirects and `CLUSTER SLOTS` identify a node.
    EndpointType {
        /// By IP address.
        Ip = "ip",
        /// By host name.
        Hostname = "hostname",
        /// By port only. The client reuses the host that it is connected to.
        Unknown = "unknown-endpoint",
    }
}

choices! {
    /// `loglevel`: log verbosity, from most to least verbose.
    LogLevel {
        Debug = "debug",
        Verbose = "verbose",
        Notice = "notice",
        Warning = "warning",
        /// No logging.
        Nothing = "nothing",
    }
}

choices! {
    /// `log-format`: the format of log lines.
    LogFormat {
        /// Human-readable text.
        Text = "text",
        /// One JSON object per line.
        Json = "json",
    }
}
