//! End-to-end tests of a single node process: protocol, persistence, security, and compatibility
//! with Redis and its tools.

mod admin;
mod advisories;
mod command_table;
mod differences;
mod directives;
mod dumps;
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
mod rows;
mod script_safety;
mod scripted;
mod secrets;
mod settings;
mod shown;
mod tools;
mod waiting;
