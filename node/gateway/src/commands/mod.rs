//! Commands that the node handles itself instead of the engine: connection, server and cluster
//! commands.
//!
//! Each file holds one group of related commands. As in the engine, declarations precede their
//! handlers.

mod acl;
mod authentication;
pub(crate) mod client;
pub(crate) mod cluster;
mod command;
mod commandlog;
pub(crate) mod config;
mod connection;
mod debug;
mod hello;
mod help;
mod hotkeys;
pub(crate) mod info;
mod latency;
mod lolwut;
mod memory;
mod module;
mod monitor;
mod persistence;
pub(crate) mod pubsub;
mod replicaof;
mod replication;
mod server;
mod slowlog;

use crate::registry::NodeCommand;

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
    hello::COMMANDS,
    hotkeys::COMMANDS,
    info::COMMANDS,
    latency::COMMANDS,
    lolwut::COMMANDS,
    memory::COMMANDS,
    crate::migrate::COMMANDS,
    module::COMMANDS,
    monitor::COMMANDS,
    persistence::COMMANDS,
    pubsub::COMMANDS,
    crate::psync::COMMANDS,
    replication::COMMANDS,
    server::COMMANDS,
    slowlog::COMMANDS,
    crate::transactions::COMMANDS,
];
