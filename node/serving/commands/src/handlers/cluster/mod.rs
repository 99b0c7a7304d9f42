//! `CLUSTER …`, one declaration and one handler per subcommand.
//!
//! Replies that clients parse come from [`quoris_topology::format`] and match Redis byte for byte.
//! Redis's subcommands that edit one node's local view of the cluster are not supported, because
//! all nodes share one replicated topology. They return an error that names the alternative.

mod backup;
mod colocation;
mod downgrade;
mod drain;
mod events;
mod failover;
mod finalize;
mod form;
mod health;
mod keys;
mod membership;
mod migrate;
mod migrations;
mod recover;
mod secret;
mod site;
mod slot_stats;
mod time;
mod unsupported;
mod verify;
mod views;

use std::rc::Rc;

use quoris_cluster::Cluster;
use quoris_engine::spec::{Flags, Group, Spec};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::{Outcome, node_error};
use quoris_resp::Writer;

use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::subcommands;

pub const COMMANDS: &[NodeCommand] = &[CLUSTER];

/// `CLUSTER subcommand [argument …]`
const CLUSTER: NodeCommand = NodeCommand::container(
    Spec::new("cluster", Group::Cluster, "3.0.0", "A container for cluster commands."),
    subcommands![
        views::SLOTS,
        views::SHARDS,
        views::NODES,
        views::INFO,
        views::MYID,
        views::MYSHARDID,
        views::REPLICAS,
        views::SLAVES,
        views::LINKS,
        views::COUNT_FAILURE_REPORTS,
        health::HEALTH,
        events::EVENTS,
        events::SAMPLES,
        keys::KEYSLOT,
        keys::COUNTKEYSINSLOT,
        keys::GETKEYSINSLOT,
        keys::FLUSHSLOT,
        failover::FAILOVER,
        drain::DRAIN,
        drain::UNDRAIN,
        downgrade::DOWNGRADE,
        finalize::FINALIZE,
        form::FORM,
        form::PLANKEY,
        form::SAVECONFIG,
        secret::SECRET,
        backup::BACKUP,
        backup::BACKUPDATA,
        backup::BACKUPDONE,
        backup::BACKUPINFO,
        backup::BACKUPPAUSE,
        events::BACKUPS,
        backup::UNPACK,
        membership::INVITE,
        membership::MEET,
        membership::FORGET,
        membership::RESET,
        membership::SUCCESSOR,
        membership::DEPARTURES,
        recover::RECOVER,
        site::SITE,
        time::RESETTIME,
        unsupported::ADDSLOTS,
        unsupported::ADDSLOTSRANGE,
        unsupported::DELSLOTS,
        unsupported::DELSLOTSRANGE,
        unsupported::FLUSHSLOTS,
        unsupported::SETSLOT,
        unsupported::SET_CONFIG_EPOCH,
        unsupported::BUMPEPOCH,
        unsupported::REPLICATE,
        migrate::MIGRATESLOTS,
        migrations::GETSLOTMIGRATIONS,
        migrate::CANCELSLOTMIGRATIONS,
        migrate::MIGRATION,
        slot_stats::SLOT_STATS,
        verify::VERIFY,
        colocation::COLOCATE,
        colocation::COLOCATION,
        HELP,
    ],
);

/// Declares an informational subcommand, which is available while the data is loading.
const fn info_spec(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Cluster, since, summary)
        .sub_args(&[])
        .flags(Flags::LOADING.or(Flags::STALE))
        .tips(&["nondeterministic_output"])
}

/// Declares an administrative subcommand.
const fn admin_spec(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    info_spec(name, since, summary)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .tips(&[])
}

/// Returns the cluster handle, or an error with `cluster-enabled no`.
fn require_cluster(cx: &NodeCx<'_>) -> Result<Rc<Cluster>> {
    let cluster = &cx.gateway.cluster;
    if cluster.view.options().is_enabled {
        Ok(Rc::clone(cluster))
    } else {
        Err(node_error::CLUSTER_DISABLED)
    }
}

/// The spec of an administrative subcommand that Redis does not have.
const fn extension_spec(name: &'static str, summary: &'static str) -> Spec {
    admin_spec(name, "7.2.0", summary)
}

/// An error reply with the code `ERR`.
fn failure(error: impl std::fmt::Display) -> CommandError {
    CommandError::text(format!("ERR {error}"))
}

/// CLUSTER HELP
const HELP: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("help", "5.0.0", "Lists the subcommands.").tips(&[]),
    help,
);

const HELP_LINES: &[&str] = &[
    "BACKUP <offset> [<cluster-version>]",
    "    Take a snapshot that covers the log up to <offset>, for this connection to fetch.",
    "    Sent by cluster-cli backup, as is BACKUPDATA.",
    "BACKUPDATA <position>",
    "    Return the next chunk of that snapshot.",
    "BACKUPDONE <bytes>",
    "    Record a completed backup in the event log. Sent by cluster-cli backup.",
    "BACKUPINFO",
    "    On a leader, return the <offset> for BACKUP, and the users and settings.",
    "BACKUPPAUSE <milliseconds>",
    "    On a leader, pause the transactions across shards that write.",
    "BACKUPS [COUNT <count>] [SINCE <unix-time-ms>]",
    "    Return the backups that were reported to this node, oldest first.",
    "CANCELSLOTMIGRATIONS",
    "    Cancel all migrations whose outcome is not decided yet.",
    "COLOCATE <ADD|REMOVE|SURVEY> <DB <number>|PREFIX <prefix>>",
    "    Start to add or remove a colocation rule, or measure its keys. Sent by cluster-cli.",
    "COLOCATION",
    "    Return the colocation rules, and whether all shards have applied them.",
    "COUNT-FAILURE-REPORTS <node-id>",
    "    Return 1 if this node considers <node-id> failed, otherwise 0.",
    "COUNTKEYSINSLOT <slot>",
    "    Return the number of keys in <slot>.",
    "DEPARTURES",
    "    Return the nodes that were recently removed or are being replaced.",
    "DOWNGRADE <payload>",
    "    Convert a DUMP payload to the format of Redis 7.0. Sent by cluster-cli export.",
    "DRAIN",
    "    Transfer all leadership away from this node until UNDRAIN or a restart.",
    "EVENTS [COUNT <count>] [SINCE <unix-time-ms>]",
    "    Return this node's event log: elections, node failures, changes. Without",
    "    options, the last 100 events.",
    "FAILOVER [FORCE|TAKEOVER]",
    "    Make this replica the leader of its shard.",
    "FINALIZE [DRYRUN]",
    "    Raise the cluster version, after which no node can be downgraded. Sent by",
    "    cluster-cli upgrade finalize.",
    "FLUSHSLOT <slot> [ASYNC|SYNC]",
    "    Remove all keys of <slot>.",
    "FORGET <node-id>",
    "    Permanently remove a node from the cluster. Send it to one node only.",
    "FORM <plan>",
    "    Join this empty node to the cluster that <plan> describes, given as JSON",
    "    or sealed with the key of PLANKEY. Sent by cluster-cli create.",
    "GETKEYSINSLOT <slot> <count>",
    "    Return key names stored by this node in a slot.",
    "GETSLOTMIGRATIONS",
    "    Return the migrations of the cluster, the newest first.",
    "HEALTH",
    "    Return this node's live Raft state as JSON. Sent by cluster-cli check.",
    "INFO",
    "    Return information about the cluster.",
    "INVITE <node-id> <host> <port> <bus-port> [SHARD <shard-id>|NEWSHARD] [ZONE <zone>]",
    "       [SITE <site>] [VERSION <supported-version>] [KEY <key>]",
    "    Record a new node, and return the plan for its CLUSTER FORM, sealed with the",
    "    key from its PLANKEY. Sent by cluster-cli add-node.",
    "KEYSLOT <key>",
    "    Return the hash slot for <key>.",
    "LINKS",
    "    Return the cluster bus links between this node and its peers, as maps.",
    "MEET <ip> <port> [<bus-port>]",
    "    Join this empty node, as a new shard, to the cluster of the given node.",
    "MIGRATESLOTS SLOTSRANGE <start-slot> <end-slot> [<start-slot> <end-slot> ...]",
    "    NODE <node-id> [SLOTSRANGE ... NODE ...]",
    "    Migrate slots to the shard of <node-id>.",
    "MIGRATION IMPORT <start-slot> <end-slot> [<start-slot> <end-slot> ...] |",
    "    STATUS [ID <id> | ALL] | CANCEL <ID <id> | ALL> | PAUSE ID <id> | RESUME ID <id>",
    "    Migrate slots to this node's shard, or manage the migrations of any shard.",
    "MYID",
    "    Return the node id.",
    "MYSHARDID",
    "    Return the id of the node's shard.",
    "NODES",
    "    Return the cluster as seen by this node. Output format:",
    "    <id> <ip:port> <flags> <master> <pings> <pongs> <epoch> <link> <slot> ...",
    "RECOVER <request>",
    "    Perform one step of a disaster recovery. Sent by cluster-cli recover.",
    "REPLICAS <node-id>",
    "    Return <node-id> replicas.",
    "RESET [HARD|SOFT]",
    "    Erase this node and give it a new ID, after it was removed from its cluster.",
    "RESETTIME",
    "    Set the shard's time back to the leader's clock, after clocks have run ahead.",
    "SAMPLES [COUNT <count>] [SINCE <unix-time-ms>]",
    "    Return the main metrics of this node over the last week.",
    "SAVECONFIG",
    "    Do nothing: the cluster state is always persisted.",
    "SECRET STATUS | ACCEPT <version> <sealed-secret> | PRESENT <version> | RETIRE <version>",
    "    Return the versions of the cluster secret, or perform one phase of its rotation.",
    "    RETIRE forgets all lower versions. Sent by cluster-cli rotate-secret.",
    "SHARDS",
    "    Return the shards with their slots and nodes.",
    "SITE SWITCH <site> | RELEASE",
    "    Make <site> the primary site, or delete the migrated keys that are retained for",
    "    the standby sites. Sent by cluster-cli site.",
    "SLOT-STATS SLOTSRANGE <start-slot> <end-slot> |",
    "    ORDERBY <metric> [LIMIT <limit>] [ASC|DESC]",
    "    Return key counts and usage statistics for the slots of this node's shard.",
    "SLOTS",
    "    Return ranges of slots with the nodes that serve them. Each is made of:",
    "    start, end, master and replicas IP addresses, ports and ids",
    "SUCCESSOR <node-id> <successor-id>",
    "    Record which node is to replace a member. Sent by cluster-cli replace-node.",
    "UNDRAIN",
    "    Allow this node to become a leader again.",
    "UNPACK <piece>",
    "    Return the commands that recreate the contents of an RDB file sent in chunks;",
    "    an empty chunk ends the file. Sent by cluster-cli restore.",
    "VERIFY",
    "    Compare the state of this shard's replicas. INFO reports the result.",
];

fn help(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    require_cluster(cx)?;
    super::help::write_help(reply, "CLUSTER", HELP_LINES)
}
