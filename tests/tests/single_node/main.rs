//! One node as a process: what it says on the wire, what it remembers, and how Redis's own tools
//! get on with it.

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
