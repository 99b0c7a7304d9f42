//! End-to-end tests: real `quoris-node` and `cluster-cli` processes.
#![allow(clippy::disallowed_methods, reason = "real processes do not run on simulated time")]

mod architecture;
mod benchmark_cases;
mod clients;
mod cluster;
mod dashboard;
mod differential;
mod examples;
mod failover_clients;
mod manual;
mod operator;
mod releases;
mod single_node;
mod standalone;
mod startup_errors;
mod tls;
