//! Generates the manual's server command reference from the command declarations, and checks that
//! the checked-in page matches.

#[path = "../../../state/engine/tests/support/page.rs"]
mod page;

use quoris_commands::handlers::FAMILIES;
use quoris_engine::spec::Group;

const INTRODUCTION: &str = "\
# Server commands

This page lists the connection, pub/sub, transaction, server and cluster commands. Data commands
are on [a separate page](commands.md). Names, arguments and errors are those of Redis 8.8, and
`since` is the Redis (or Valkey) release that introduced the command. The last column lists
differences from Redis.

Three differences apply throughout. The nodes of a shard replicate one Raft log, so commands for
Redis's replication and failover have a different meaning or are rejected. Persistence consists
of that log, which corresponds to Redis's AOF, and the snapshots that compact it, which correspond
to the RDB file. Directives that do not apply to Quoris are accepted and reported in a notice:
see the [configuration reference](configuration.md).

This page is generated from the command declarations, which `COMMAND DOCS` also uses.
";

const GROUPS: [(Group, &str); 8] = [
    (Group::Connection, "Connections"),
    (Group::Server, "Server"),
    (Group::Generic, "Replication and key migration"),
    (Group::Cluster, "Cluster"),
    (Group::PubSub, "Pub/sub"),
    (Group::Transactions, "Transactions"),
    (Group::Search, "Search"),
    (Group::Stream, "Change feeds"),
];

fn commands() -> Vec<page::NamedCommand> {
    page::named_commands(FAMILIES.iter().copied().flatten().map(|node| &node.command))
}

/// `UPDATE_GOLDENFILES=1 cargo test -p quoris-commands reference::` brings the page up to date.
#[test]
fn the_page_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/server-commands.md");
    page::check(path, &page::markdown(INTRODUCTION, &GROUPS, &commands()));
}

#[test]
fn every_command_belongs_to_a_section() {
    for named in commands() {
        let group = named.command.spec.group;
        assert!(GROUPS.iter().any(|(listed, _)| *listed == group), "{}: {group:?}", named.name);
    }
}

#[test]
fn unsupported_commands_are_documented_as_rejected() {
    let all = commands();
    for name in ["failover", "module load", "cluster replicate", "cluster setslot"] {
        let named =
            all.iter().find(|command| command.name == name).expect("the command is declared");
        assert!(named.command.spec.redis_difference.contains("rejected"), "{name} lacks the note");
    }
}
