//! The cluster: how nodes find and name each other.

use super::Group;
use crate::checks;
use crate::choices::EndpointType;
use crate::directive::{Directive, choice, flag, integer, memory, text};

pub(super) const GROUP: Group = Group {
    title: "Cluster",
    introduction: "How nodes find, name and replace each other. A node that is started without any of these is a complete cluster of one shard.",
    directives: DIRECTIVES,
};

const PORT: (i64, i64) = (0, 65535);

const DIRECTIVES: &[Directive] = &[
    integer(
        "nodes",
        (1, 64),
        1,
        "Nodes that this process runs, each on a thread of its own. The first has the ports and the directory that are given here, the second the next ports and a directory within that one, and so on.",
    )
    .at_start(),
    flag("cluster-enabled", true, "Answer `CLUSTER` commands; `no` refuses them, as Redis does.")
        .at_start(),
    flag(
        "cluster-require-join",
        false,
        "Serve no data until the node has joined a cluster. Set it on every node that is meant for one: a node that restarts without its data directory would otherwise accept writes as a standalone server until a former peer reaches it.",
    ),
    integer("cluster-port", PORT, 0, "TCP port of the bus between nodes; 0 for `port` + 10000.")
        .at_start()
        .nodes_own(),
    text(
        "cluster-secret-file",
        "",
        "File with the secret that nodes of one cluster share; without one, the node keeps the secret that it got when the cluster was formed.",
    )
    .at_start(),
    integer(
        "cluster-node-timeout",
        (100, 60_000),
        400,
        "Milliseconds of silence after which a leader is replaced: followers stand for election after half to all of it. Nodes may have different values.",
    )
    .at_start(),
    flag(
        "cluster-balance-leaders",
        true,
        "Let machines with several nodes lead about as many shards each: when nothing has changed for a while, a leader hands over to a machine that has fewer.",
    ),
    integer(
        "engine-stall-timeout",
        (100, 600_000),
        5000,
        "Milliseconds for which one command may keep the node busy before its leadership is given up.",
    ),
    integer(
        "verify-period",
        (0, 31_536_000),
        3600,
        "Seconds after which the replicas of a shard compare their states again; one that differs from the majority rebuilds itself. 0 for never.",
    ),
    memory(
        "migration-max-bytes-per-sec",
        (0, i64::MAX),
        0,
        "Bytes that a shard sends in a second of each job that moves its slots; 0 for no limit.",
    ),
    text(
        "cluster-announce-ip",
        "",
        "Address that other nodes and clients are told; empty for the one that they see.",
    )
    .checked(checks::address)
    .nodes_own(),
    text("cluster-announce-hostname", "", "Host name that clients are told.")
        .checked(checks::hostname)
        .nodes_own(),
    text(
        "cluster-zone",
        "",
        "What this node shares the fate of, such as a building: the nodes that keep the topology are spread over zones, and clients are told.",
    )
    .alias("availability-zone")
    .checked(checks::zone)
    .nodes_own(),
    integer("cluster-announce-port", PORT, 0, "Port that clients are told; 0 for `port`.")
        .nodes_own(),
    integer(
        "cluster-announce-bus-port",
        PORT,
        0,
        "Port that other nodes are told; 0 for `cluster-port`.",
    )
    .nodes_own(),
    choice(
        "cluster-preferred-endpoint-type",
        EndpointType::WORDS,
        "ip",
        "How redirections and `CLUSTER SLOTS` name a node.",
    ),
    flag(
        "cluster-require-full-coverage",
        true,
        "Refuse all keys while some slots have no shard.",
    ),
    flag(
        "cluster-allow-reads-when-down",
        false,
        "Answer reads while the cluster is down, from slots that this node still has.",
    )
    .ignored("a leader answers while it can prove that it leads, and never otherwise"),
    flag(
        "cluster-allow-pubsubshard-when-down",
        true,
        "Serve sharded channels while the cluster is down.",
    )
    .ignored("sharded channels go where their slot is served"),
];
