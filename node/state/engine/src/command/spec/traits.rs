//! The properties of a command that select special behavior, but that `COMMAND` does not report.

use super::flags::bit_set;

bit_set! {
    /// Deviations from the ordinary treatment of a command. Most commands have none.
    Traits: u32 {
        // Data commands.

        /// It accesses no data, and is in neither of the ACL categories `@read` and `@write`.
        NO_DATA = 0;
        /// It inspects a key without reading its value, and causes no `keymiss` event.
        NO_KEYMISS = 1;
        /// It updates the access times of its keys despite `CLIENT NO-TOUCH`.
        ALWAYS_TOUCHES = 2;
        /// `CLIENT PAUSE WRITE` applies to this read, because Redis replicates it.
        PAUSES_AS_WRITE = 3;
        /// It changes keys that, as in Redis, it declares as read-only.
        CHANGES_READ_KEYS = 4;
        /// It has the `BY` and `GET` options of `SORT`, whose patterns name further keys.
        SORT_PATTERNS = 5;
        /// It rebuilds the list at argument 1, which unshares it from a snapshot in progress.
        REWRITES_COLLECTION = 6;
        /// It stores all its arguments as one stream entry, which may serve blocked clients.
        APPENDS_ENTRY = 7;
        /// It stores a value as large as all its sources together.
        STORES_UNION = 8;
        /// It stores the contents of a payload that may be compressed.
        DECOMPRESSES = 9;

        // Pub/sub.

        /// It sends a message to a channel.
        PUBLISHES = 10;
        /// It subscribes or unsubscribes.
        CHANGES_SUBSCRIPTIONS = 11;
        /// A subscribed RESP2 client may run it, as well as those that change subscriptions.
        ALLOW_SUBSCRIBED = 12;

        // The connection.

        /// It may change a setting that the leader needs for a standalone client.
        CHANGES_CLIENT_SETTINGS = 13;
        /// Its argument 1 selects the protocol of the following replies.
        SETS_PROTOCOL = 14;
        /// It changes how later replies are delivered, so no setting lets a script call it.
        DIVERTS_REPLIES = 15;
        /// With `ON` or `YES` as argument 2, it makes client-side caching track later reads.
        ENABLES_TRACKING = 16;
        /// It does not count as the next command, to which `CLIENT CACHING` applies.
        KEEPS_CACHING_FLAG = 17;
        /// Its sender may be unable to handle a reply, even an error.
        MAY_OMIT_REPLY = 18;
        /// `CLIENT PAUSE` does not apply to it, because a new connection needs it to end the pause.
        IGNORES_PAUSE = 20;

        // Other node commands.

        /// Its reply or effect depends on the stored data.
        OBSERVES_DATA = 21;
        /// It reports the state of the shard, but must answer without a quorum. In a batch with
        /// scripts, it runs in order with them.
        REPORTS_SHARD = 22;
        /// On the standalone port, it waits until the local replica has the client's last write.
        WAITS_FOR_OWN_WRITES = 23;
        /// Its reply includes reports of other nodes, which a transaction fetches before it runs.
        NEEDS_PEER_REPORTS = 24;
        /// Other nodes may run it here for their clients, although its scope is not all nodes.
        ANSWERS_PEERS = 25;
        /// An [observer](quoris_types::observer) sends it to refresh its display. It must not change
        /// the node's state, because any client can take an observer's name.
        OBSERVER_POLL = 26;
        /// With `STATUS` as argument 2 it only reports, and is then an observer's poll that needs no
        /// quorum.
        HAS_STATUS_FORM = 27;
        /// Scripts cannot call it, although Redis does not give it the flag `noscript`.
        NOT_IN_SCRIPTS = 28;
        /// It removes the random members of a set that it returns. No other write uses randomness.
        POPS_RANDOM_MEMBERS = 29;
        /// It flushes databases, whose search indexes the gateway drops first.
        DROPS_INDEXES = 30;
    }
}

/// The operation that a command performs on scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptRole {
    /// Runs the script whose source is argument 1.
    RunsSource,
    /// Runs the cached script whose SHA-1 digest is argument 1.
    RunsDigest,
    /// Runs the function that argument 1 names.
    RunsFunction,
    /// Compiles the script in argument 2 for the cache.
    Loads,
    /// Adds a compiled script to the cache, as the logged form of other commands.
    Caches,
    /// Reports whether scripts are cached.
    LooksUp,
    /// Empties the cache.
    Flushes,
    /// Stops the running script or function.
    Kills,
}
