//! End-to-end tests of a single node process: protocol, persistence, security, and compatibility
//! with Redis and its tools.

mod admin;
mod advisories;
mod command_table;
mod differences;
mod directives;
mod rdb_import;
mod fatal_requests;
mod functions;
mod hostile;
mod memory;
mod migrate;
mod notifications;
mod persistence;
mod protocol;
mod replicaof;
mod replicas;
mod protocol_cases;
mod script_safety;
mod script_introspection;
mod secrets;
mod settings;
mod blocking_introspection;
mod tools;
mod blocking;
