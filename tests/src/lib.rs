//! The test kit of all crates and the benchmarks: starts nodes and reference servers, and stops
//! each by its process ID.
//!
//! The tests are in this package's `tests/` directory, and the programs that exercise client
//! libraries of other languages are in `tests/clients/`.
//!
//! Nothing here depends on the speed of the machine. Conditions are polled, with timeouts so
//! generous that only a real failure reaches them.
#![allow(
    clippy::disallowed_methods,
    reason = "these tests observe real processes, so time is not simulated"
)]

pub mod binaries;
pub mod certificates;
pub mod cgroup;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod collector;
pub mod delay;
pub mod gray_faults;
pub mod http;
pub mod migration;
pub mod node;
pub mod oracle;
pub mod panics;
pub mod ports;
pub mod prerequisite;
pub mod program;
pub mod proxy;
pub mod replica_check;
pub mod seeds;
pub mod sites;
pub mod subprocess;
pub mod wait;
