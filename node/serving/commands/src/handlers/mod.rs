//! Commands that the node handles itself instead of the engine: connection, server and cluster
//! commands.
//!
//! Each file holds one group of related commands. As in the engine, declarations precede their
//! handlers.

pub(crate) mod acl;
mod authentication;
mod client;
mod cluster;
mod command;
mod commandlog;
mod config;
mod connection;
mod debug;
mod feeds;
pub(crate) mod function;
mod hello;
mod help;
mod hotkeys;
pub(crate) mod info;
mod latency;
mod lolwut;
mod map;
mod memory;
mod migrate;
mod module;
mod monitor;
mod multi;
mod persistence;
mod psync;
mod pubsub;
mod replicaof;
mod replication;
pub(crate) mod script;
pub(crate) mod search;
mod secrets;
mod server;
mod slowlog;

use crate::declare::NodeCommand;

/// Every command of the node.
pub static FAMILIES: &[&[NodeCommand]] = &[
    acl::COMMANDS,
    replicaof::COMMANDS,
    authentication::COMMANDS,
    client::COMMANDS,
    cluster::COMMANDS,
    command::COMMANDS,
    commandlog::COMMANDS,
    config::COMMANDS,
    connection::COMMANDS,
    debug::COMMANDS,
    feeds::COMMANDS,
    hello::COMMANDS,
    hotkeys::COMMANDS,
    info::COMMANDS,
    latency::COMMANDS,
    lolwut::COMMANDS,
    memory::COMMANDS,
    migrate::COMMANDS,
    module::COMMANDS,
    monitor::COMMANDS,
    persistence::COMMANDS,
    pubsub::COMMANDS,
    psync::COMMANDS,
    replication::COMMANDS,
    search::definitions::COMMANDS,
    search::synonyms::COMMANDS,
    search::spelling::COMMANDS,
    search::dictionaries::COMMANDS,
    search::queries::COMMANDS,
    search::profile::COMMANDS,
    search::options::COMMANDS,
    search::parts::COMMANDS,
    server::COMMANDS,
    slowlog::COMMANDS,
    multi::COMMANDS,
];
