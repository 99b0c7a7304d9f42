//! What Redis knows and this server has no use for.

use super::Group;
use crate::checks;
use crate::directive::{Directive, Kind, choice, flag, integer, memory, special, text};

pub(super) const GROUP: Group = Group {
    title: "Accepted for the sake of Redis's files and tools",
    introduction: "These are understood and have no effect; the node says so when one is set to something else than its default. A few would change what a deployment promises, and are refused.",
    directives: DIRECTIVES,
};

const FORK: &str = "snapshots are taken by log size, see snapshot-log-bytes";
const TESTS: &str = "it is there for the tests of Redis";
const RDB: &str = "snapshots have their own form";
const AOF: &str = "the log is always on and is never rewritten, see appendfsync";
const RAFT: &str = "replication is by consensus within a shard";
const FAILOVER: &str = "leaders are elected within a shard";
const LAZY: &str = "big values are always freed in the background";
const DEFRAG: &str = "defragmentation goes in short steps at one pace";
const ONE_THREAD: &str = "one thread serves a node: run more nodes to use more cores";
const SUPERVISOR: &str = "the node stays in the foreground: let a supervisor run it";
const PROCESS: &str = "the process is left as it is";
const SYSLOG: &str = "logs go to a file or to the standard output, see logfile";
const ARRAYS: &str = "there are neither arrays nor vector sets";
const MOVES: &str = "slots move in steps of their own, see migration-max-bytes-per-sec";
const ANNOUNCED: &str = "see cluster-announce-hostname, cluster-announce-port and their siblings";
const PRODUCERS: &str = "set it for each stream with XCFGSET";
const SLOWLOG: &str = "the slow log keeps 32 words of 128 bytes";
const TCP: &str = "connections are plain TCP";
const MODULES: &str = "there are no modules";
const PORT: (i64, i64) = (0, 65535);
const I32: (i64, i64) = (0, i32::MAX as i64);
const POSITIVE: (i64, i64) = (1, i32::MAX as i64);
const I64: (i64, i64) = (0, i64::MAX);
const SHUTDOWN: &[&str] = &["default", "save", "nosave", "now", "force"];

const DIRECTIVES: &[Directive] = &[
    // Snapshots.
    special(
        "save",
        Kind::Words { default: &[], check: checks::save, accumulates: true },
        "Seconds and changes after which Redis saves.",
    )
    .ignored(FORK),
    flag("stop-writes-on-bgsave-error", true, "Refuse writes after a failed save.").ignored(FORK),
    flag("rdbchecksum", true, "Checksum of dumps.").at_start().ignored(RDB),
    flag("rdb-save-incremental-fsync", true, "Sync a dump while it is written.").ignored(RDB),
    integer(
        "rdb-key-save-delay",
        (i32::MIN as i64, i32::MAX as i64),
        0,
        "Microseconds to wait after each key of a dump.",
    )
    .ignored(TESTS),
    integer(
        "key-load-delay",
        (i32::MIN as i64, i32::MAX as i64),
        0,
        "Microseconds to wait after each key that is loaded.",
    )
    .ignored(TESTS),
    flag("rdb-del-sync-files", false, "Delete dumps used for replication.").ignored(RAFT),
    choice("sanitize-dump-payload", &["no", "yes", "clients"], "no", "Check payloads deeply.")
        .ignored("payloads are always checked"),
    // The append-only file.
    flag("no-appendfsync-on-rewrite", false, "Spare the disk during rewrites.").ignored(AOF),
    integer("auto-aof-rewrite-percentage", I32, 100, "Growth that starts a rewrite.").ignored(AOF),
    memory("auto-aof-rewrite-min-size", I64, 64 << 20, "Size that starts a rewrite.").ignored(AOF),
    flag("aof-rewrite-incremental-fsync", true, "Sync a rewrite while it runs.").ignored(AOF),
    integer("aof-load-corrupt-tail-max-size", I64, 0, "Bytes that may be damaged at its end.")
        .ignored("what was damaged before the end is never passed over"),
    flag("aof-use-rdb-preamble", true, "Begin the log with a dump.").ignored(AOF),
    flag("aof-timestamp-enabled", false, "Write timestamps to the log.")
        .ignored("the log always has timestamps"),
    flag("aof-disable-auto-gc", false, "Keep old log files.").ignored(AOF),
    // Replication.
    special(
        "replicaof",
        Kind::Words { default: &[], check: checks::replica_of, accumulates: false },
        "Master to replicate from.",
    )
    .alias("slaveof")
    .at_start()
    .refused("every start would replace the data: say REPLICAOF to the running node"),
    memory("replica-full-sync-buffer-limit", I64, 0, "Buffer of a replica that loads.")
        .ignored(RAFT),
    flag("repl-diskless-sync", true, "Replicate without a dump on disk.").ignored(RAFT),
    integer("repl-diskless-sync-delay", I32, 5, "Seconds to wait for more replicas.").ignored(RAFT),
    integer("repl-diskless-sync-max-replicas", I32, 0, "Replicas to wait for.").ignored(RAFT),
    choice(
        "repl-diskless-load",
        &["disabled", "on-empty-db", "swapdb", "flushdb"],
        "disabled",
        "Load without a dump on disk.",
    )
    .ignored(RAFT),
    flag("repl-disable-tcp-nodelay", false, "Collect small packets.").ignored(RAFT),
    integer("replica-priority", I32, 100, "Rank of a replica for promotion.")
        .alias("slave-priority")
        .ignored(FAILOVER),
    flag("replica-read-only", true, "Refuse writes on replicas.")
        .alias("slave-read-only")
        .ignored("only leaders take writes"),
    flag("replica-serve-stale-data", true, "Answer from a replica that lost its master.")
        .alias("slave-serve-stale-data")
        .ignored("followers answer connections that said READONLY"),
    flag("replica-ignore-maxmemory", true, "Do not evict on replicas.")
        .alias("slave-ignore-maxmemory")
        .ignored("only leaders evict"),
    flag("replica-ignore-disk-write-errors", false, "Go on when a replica cannot write.")
        .ignored("a node that cannot persist never acknowledges"),
    flag("replica-lazy-flush", false, "Flush in the background before a full sync.")
        .alias("slave-lazy-flush")
        .ignored(LAZY),
    flag("replica-announced", true, "Show replicas to clients.").ignored(RAFT),
    text("replica-announce-ip", "", "Address of a replica.")
        .alias("slave-announce-ip")
        .ignored("see cluster-announce-ip"),
    integer("replica-announce-port", PORT, 0, "Port of a replica.")
        .alias("slave-announce-port")
        .ignored("see cluster-announce-port"),
    integer("min-replicas-to-write", I32, 0, "Replicas without which writes are refused.")
        .alias("min-slaves-to-write")
        .ignored("every write reaches a majority before it is acknowledged"),
    integer("min-replicas-max-lag", I32, 10, "Seconds a replica may lag.")
        .alias("min-slaves-max-lag")
        .ignored(RAFT),
    choice(
        "propagation-error-behavior",
        &["ignore", "panic", "panic-on-replicas"],
        "ignore",
        "What a replica does about a command that fails.",
    )
    .ignored("a replica that differs stops serving"),
    // Redis's cluster bus.
    text("cluster-config-file", "nodes.conf", "File with the cluster's state.")
        .at_start()
        .ignored("the state is kept in dir"),
    integer("cluster-replica-validity-factor", I32, 10, "How stale a candidate may be.")
        .alias("cluster-slave-validity-factor")
        .ignored(FAILOVER),
    flag("cluster-replica-no-failover", false, "Never promote this replica.")
        .alias("cluster-slave-no-failover")
        .ignored(FAILOVER),
    integer("cluster-migration-barrier", I32, 1, "Replicas that stay with a master.")
        .ignored("nodes do not change shards by themselves"),
    flag("cluster-allow-replica-migration", true, "Let replicas change masters.")
        .ignored("nodes do not change shards by themselves"),
    memory("cluster-link-sendbuf-limit", I64, 0, "Bytes of a link's buffer.").ignored(RAFT),
    text("cluster-announce-human-nodename", "", "Name of the node in logs.")
        .ignored("logs name nodes by their ids"),
    // Memory.
    flag("lazyfree-lazy-eviction", false, "Evict in the background.").ignored(LAZY),
    flag("lazyfree-lazy-expire", false, "Expire in the background.").ignored(LAZY),
    flag("lazyfree-lazy-server-del", false, "Replace in the background.").ignored(LAZY),
    flag("lazyfree-lazy-user-del", false, "`DEL` in the background.").ignored(LAZY),
    flag("lazyfree-lazy-user-flush", false, "`FLUSHALL` in the background.").ignored(LAZY),
    integer("maxmemory-eviction-tenacity", (0, 100), 10, "How long to evict at a time.")
        .ignored("evictions are ordinary log entries"),
    integer("active-defrag-threshold-upper", (0, 1000), 100, "Waste to hurry at.").ignored(DEFRAG),
    integer("active-defrag-cycle-min", (1, 99), 1, "Least effort.").ignored(DEFRAG),
    integer("active-defrag-cycle-max", (1, 99), 25, "Most effort.").ignored(DEFRAG),
    integer("active-defrag-max-scan-fields", (1, i64::MAX), 1000, "Fields at a time.")
        .ignored(DEFRAG),
    flag("activerehashing", true, "Rehash in idle time.").ignored("tables are small, one per slot"),
    flag("jemalloc-bg-thread", true, "Purge in the background.").ignored(PROCESS),
    flag("dynamic-hz", true, "Look after background work more often with many clients.")
        .ignored("hz is enough"),
    // Threads and processes.
    integer("io-threads", (1, 128), 1, "Threads for sockets.").at_start().ignored(ONE_THREAD),
    flag("io-threads-do-reads", false, "Read in those threads.").at_start().ignored(ONE_THREAD),
    flag("daemonize", false, "Go to the background.").at_start().ignored(SUPERVISOR),
    choice("supervised", &["upstart", "systemd", "auto", "no"], "no", "Supervisor to notify.")
        .at_start()
        .ignored(SUPERVISOR),
    text("pidfile", "", "File for the process id.").at_start().ignored(SUPERVISOR),
    text("server_cpulist", "", "Cores of the server.").at_start().ignored(PROCESS),
    text("bio_cpulist", "", "Cores of its threads.").at_start().ignored(PROCESS),
    text("aof_rewrite_cpulist", "", "Cores of a rewrite.").at_start().ignored(PROCESS),
    text("bgsave_cpulist", "", "Cores of a save.").at_start().ignored(PROCESS),
    choice(
        "oom-score-adj",
        &["no", "yes", "relative", "absolute"],
        "no",
        "Tell the kernel whom to kill first.",
    )
    .ignored(PROCESS),
    special(
        "oom-score-adj-values",
        Kind::Words {
            default: &["0", "200", "800"],
            check: checks::oom_scores,
            accumulates: false,
        },
        "With which scores.",
    )
    .ignored(PROCESS),
    flag("disable-thp", true, "Avoid huge pages.").at_start().ignored(PROCESS),
    flag("set-proc-title", true, "Change the process title.").at_start().ignored(PROCESS),
    text("proc-title-template", "{title} {listen-addr} {server-mode}", "To what.").ignored(PROCESS),
    integer("shutdown-timeout", I32, 10, "Seconds to wait for replicas at the end.")
        .ignored("leadership is handed over first"),
    special(
        "shutdown-on-sigint",
        Kind::Choices { of: SHUTDOWN, default: "default" },
        "How SIGINT ends the process.",
    )
    .ignored("there is nothing to save at the end"),
    special(
        "shutdown-on-sigterm",
        Kind::Choices { of: SHUTDOWN, default: "default" },
        "How SIGTERM ends the process.",
    )
    .ignored("there is nothing to save at the end"),
    text("server-cpulist", "", "Processors for the server.").at_start().ignored(PROCESS),
    text("bio-cpulist", "", "Processors for its background threads.").at_start().ignored(PROCESS),
    text("aof-rewrite-cpulist", "", "Processors for rewrites.").at_start().ignored(AOF),
    text("bgsave-cpulist", "", "Processors for saves.").at_start().ignored(FORK),
    integer("lookahead", POSITIVE, 16, "Commands to read ahead of a client.")
        .ignored("everything that has arrived is read"),
    flag("crash-log-enabled", true, "Log a stack trace on a crash.").ignored(PROCESS),
    flag("crash-memcheck-enabled", true, "Test memory after a crash.").ignored(PROCESS),
    integer("socket-mark-id", I64, 0, "Mark of listening sockets.").at_start().ignored(PROCESS),
    text("bind-source-addr", "", "Address of outgoing connections.").ignored(PROCESS),
    integer("max-new-connections-per-cycle", (1, 1000), 10, "Connections to accept at a time.")
        .ignored("all that wait are accepted"),
    integer("max-new-tls-connections-per-cycle", (1, 1000), 1, "The same, encrypted.")
        .ignored("handshakes are made on a thread of their own"),
    flag("syslog-enabled", false, "Log to syslog.").at_start().ignored(SYSLOG),
    text("syslog-ident", "redis", "Under which name.").at_start().ignored(SYSLOG),
    choice(
        "syslog-facility",
        &["user", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7"],
        "local0",
        "As what.",
    )
    .at_start()
    .ignored(SYSLOG),
    flag("always-show-logo", false, "Print the logo.").at_start().ignored("there is no logo"),
    text("ignore-warnings", "", "Warnings to leave out.").ignored("no start is refused for one"),
    text("locale-collate", "", "Order of strings in `SORT ALPHA`.")
        .ignored("strings are ordered by their bytes, so that replicas agree"),
    choice("enable-module-command", &["no", "yes", "local"], "no", "Who may use `MODULE`.")
        .at_start()
        .ignored(MODULES),
    // Of Redis 8.4 and later.
    integer("array-slice-size", I32, 4096, "Places in a slice of an array.").ignored(ARRAYS),
    integer("array-sparse-kmax", I32, 10, "Most elements of a sparse slice.").ignored(ARRAYS),
    integer("array-sparse-kmin", I32, 5, "Fewest elements of a dense one.").ignored(ARRAYS),
    flag("vset-force-single-threaded-execution", false, "Search vectors on one thread.")
        .ignored(ARRAYS),
    integer("cluster-compatibility-sample-ratio", (0, 100), 0, "Commands to check for slots.")
        .ignored("a node is a cluster already"),
    memory("cluster-slot-migration-handoff-max-lag-bytes", I64, 1 << 20, "Lag at a cut-over.")
        .ignored(MOVES),
    integer("cluster-slot-migration-write-pause-timeout", I64, 10_000, "Longest pause there.")
        .ignored(MOVES),
    flag("hide-user-data-from-log", false, "Leave values out of reports of a crash.")
        .ignored("there are no such reports"),
    flag("key-memory-histograms", false, "Count keys by their size.")
        .ignored("see CLUSTER SLOT-STATS and redis-cli --memkeys"),
    integer("slowlog-entry-max-argc", I32, 32, "Words of a slow command to keep.").ignored(SLOWLOG),
    memory("slowlog-entry-max-string-len", I64, 128, "Bytes of each.").ignored(SLOWLOG),
    integer("stream-idmp-duration", POSITIVE, 100, "Seconds to remember what a producer has sent.")
        .refused(PRODUCERS),
    integer("stream-idmp-maxsize", POSITIVE, 100, "How much of it to remember.").refused(PRODUCERS),
    // Of Valkey.
    integer("active-defrag-cycle-us", I32, 500, "Length of a step of defragmentation.")
        .ignored(DEFRAG),
    text("cluster-announce-client-ipv4", "", "Address for clients only.").refused(ANNOUNCED),
    text("cluster-announce-client-ipv6", "", "The same for IPv6.").refused(ANNOUNCED),
    integer("cluster-announce-client-port", PORT, 0, "Port for clients only.").refused(ANNOUNCED),
    integer("cluster-announce-client-tls-port", PORT, 0, "The same for TLS.").refused(ANNOUNCED),
    integer("cluster-blacklist-ttl", I64, 60, "Seconds to keep a forgotten node out.")
        .ignored("a removed node stays removed"),
    choice(
        "cluster-config-save-behavior",
        &["sync", "best-effort"],
        "sync",
        "How the cluster's state is saved.",
    )
    .ignored("it is always synced"),
    integer("cluster-databases", POSITIVE, 1, "Databases in a cluster.")
        .at_start()
        .ignored("see databases"),
    integer("cluster-manual-failover-timeout", I64, 5000, "Longest failover by hand.")
        .ignored(FAILOVER),
    integer("cluster-slot-migration-log-max-len", I64, 1000, "Moves to remember.")
        .ignored("the journal remembers them"),
    memory("slot-migration-max-failover-repl-bytes", I64, 0, "Lag at a cut-over.").ignored(MOVES),
    flag("dual-channel-replication-enabled", false, "Replicate over two connections.")
        .ignored(RAFT),
    flag("extended-redis-compatibility", false, "Speak as Redis.").ignored("a node always does"),
    text("hash-seed", "", "Seed of hash tables.")
        .at_start()
        .sensitive()
        .ignored("all replicas have the same one anyway"),
    flag("import-mode", false, "Let nothing expire while a tool brings data.")
        .refused("see cluster-cli import and REPLICAOF"),
    choice(
        "log-timestamp-format",
        &["legacy", "iso8601", "milliseconds"],
        "legacy",
        "Times in the log.",
    )
    .ignored("they follow ISO 8601"),
    integer("prefetch-batch-max-size", (0, 128), 16, "Keys to fetch ahead.")
        .ignored("it is always sixteen"),
    choice("rdb-version-check", &["strict", "relaxed"], "strict", "Try files of later releases.")
        .ignored("what is not understood is refused"),
    flag("mptcp", false, "Multipath TCP for clients.").at_start().ignored(TCP),
    flag("repl-mptcp", false, "The same for replicas.").at_start().ignored(TCP),
    integer("rdma-port", PORT, 0, "Port for RDMA.").refused(TCP),
    text("rdma-bind", "", "Its addresses.").ignored(TCP),
    integer("rdma-completion-vector", (-1, 1024), -1, "Its interrupts.").ignored(TCP),
    integer("rdma-rx-size", I32, 1 << 20, "Its buffer.").ignored(TCP),
    text("unixsocketgroup", "", "Group of a socket's file.").at_start().ignored(TCP),
    integer("tls-auto-reload-interval", I32, 0, "Seconds between looks at certificates.")
        .ignored("they are looked at every second"),
    // Gone from Redis as well, but still in files.
    integer("list-max-ziplist-entries", I64, 512, "Elements of a compact list in Redis 3.0.")
        .ignored("see list-max-listpack-size"),
    memory("list-max-ziplist-value", I64, 64, "Bytes of an element in it.")
        .ignored("see list-max-listpack-size"),
    flag("lua-replicate-commands", true, "Replicate the effects of scripts.")
        .ignored("scripts run on every replica"),
];
