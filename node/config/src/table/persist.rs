//! The log and the snapshots.

use super::Group;
use crate::checks;
use crate::choices::AppendFsync;
use crate::directive::{Directive, choice, flag, integer, memory, text};

pub(super) const GROUP: Group = Group {
    title: "Persistence",
    introduction: "Every write goes through a shard's log; snapshots keep the log short.",
    directives: DIRECTIVES,
};

const KIB: i64 = 1 << 10;
const MIB: i64 = 1 << 20;
const GIB: i64 = 1 << 30;

const DIRECTIVES: &[Directive] = &[
    text("dir", ".", "Directory that holds everything the node keeps; one node at a time uses it.")
        .checked(checks::directory)
        .at_start()
        .nodes_own(),
    text(
        "dbfilename",
        "dump.rdb",
        "File in `dir` that a node takes in if it is new: an RDB file of Redis or Valkey. Never written.",
    )
    .checked(checks::file_name)
    .protected(),
    flag(
        "appendonly",
        true,
        "Which Redis data a new node loads: the AOF (`yes`) or the RDB file (`no`). If not set, the AOF if there is one, otherwise the RDB file. The node's own log is always on.",
    ),
    text("appendfilename", "appendonly.aof", "Name of the Redis AOF that a new node loads. Never written.")
        .at_start(),
    text("appenddirname", "appendonlydir", "Directory in `dir` that holds a multi-part Redis AOF. Never written.")
        .at_start(),
    flag(
        "aof-load-truncated",
        true,
        "Load a Redis AOF whose last write or transaction is incomplete, without that write. With `no` the node refuses to start.",
    ),
    choice(
        "appendfsync",
        AppendFsync::WORDS,
        "always",
        "When the log reaches the disk: before a write is acknowledged, every second, or when the operating system likes. Anything but `always` can lose acknowledged writes if a majority of a shard loses power at once.",
    ),
    memory(
        "aof-segment-size",
        (16 * KIB, 4 * GIB),
        64 * MIB,
        "Bytes after which a new file of the log is begun.",
    )
    .at_start(),
    memory(
        "snapshot-log-bytes",
        (MIB, i64::MAX),
        256 * MIB,
        "Bytes of log after which a snapshot is taken, or twice the size of the last one if that is more.",
    ),
    memory(
        "repl-backlog-size",
        (0, i64::MAX),
        256 * MIB,
        "Bytes of log that are kept although they are in a snapshot, or as many as that has if they are more: replicas that were away catch up from them. 0 keeps nothing. A Redis that follows the node gets as much of what it missed, up to 16 MiB.",
    ),
    integer(
        "repl-backlog-ttl",
        (0, i64::MAX),
        3600,
        "Seconds for which it is kept what a Redis that follows the shard has missed, once none does. 0: for ever.",
    ),
    integer(
        "repl-ping-replica-period",
        (1, i32::MAX as i64),
        10,
        "Seconds between signs of life to a Redis that follows the node.",
    )
    .alias("repl-ping-slave-period"),
    integer(
        "repl-timeout",
        (1, i32::MAX as i64),
        60,
        "Seconds after which a Redis that follows the node and says nothing is given up.",
    ),
    text(
        "archive-dir",
        "",
        "Directory, which has to exist, that the shard's log is copied to for `cluster-cli restore --until`. Empty: none. All nodes may share one.",
    )
    .at_start(),
    integer(
        "archive-timeout",
        (1, i32::MAX as i64),
        60,
        "Seconds after which an entry of the log is archived, if there are not enough for a whole file before.",
    )
    .at_start(),
    memory(
        "archive-backlog-size",
        (MIB, i64::MAX),
        4 * GIB,
        "Bytes of log that are kept until they are archived. If the archive is full or missing for longer, it will have a gap.",
    )
    .at_start(),
    flag(
        "rdbcompression",
        false,
        "Compress long strings in snapshots. Redis does so by default, in a process of its own; here it takes time from the node's clients, three to four seconds for a gigabyte.",
    ),
    text("masterauth", "", "Password at the server that `REPLICAOF` names.").alias("primaryauth").sensitive(),
    text("masterauth-file", "", "File that contains the value of `masterauth` on a single line.").at_start(),
    text("masteruser", "", "User at that server, if not the default one.").alias("primaryuser").sensitive(),
];
