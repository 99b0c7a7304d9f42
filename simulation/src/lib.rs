//! Deterministic simulation testing of whole clusters.
//!
//! The production code of a node, from sockets to log segments, runs under turmoil on one thread
//! with a simulated network, simulated time and an in-memory disk that loses unsynced data. A
//! *seed* determines everything: the configuration of each node, message delays, client operations
//! and faults. The same seed reproduces the same run byte for byte in any process, so a
//! failure can be replayed from its seed.
//!
//! A [`Scenario`] is one run. It bootstraps a cluster, runs client [workloads](workload) while
//! injecting faults according to a [fault profile](profile), heals all faults, and checks the
//! recorded [`history`] against the [`invariants`].
//!
//! ```text
//! make sim SEEDS=100            run 100 scenarios
//! make sim SEEDS=1 FROM=4711    replay one scenario
//! ```
//!
//! Not covered: real kernels, real disks, threads (the work of the log, heartbeat and admin threads
//! is done inline), and bugs that need more than a few seconds of cluster time.
//!
//! ```no_run
//! let report = quoris_simulation::Scenario::new(4711).run();
//! assert_eq!(report.violation, None, "{}", report.trace);
//! ```

// Seeding tokio's scheduler, which determinism requires, is an unstable feature.
#[cfg(not(tokio_unstable))]
compile_error!("build with --cfg tokio_unstable, as .cargo/config.toml of this repository does");

mod bootstrap;
mod client;
mod corruption;
mod disk;
mod faults;
mod harness;
pub mod history;
pub mod idle_traffic;
pub mod invariants;
mod machine;
mod memory;
mod node_thread;
mod nodes;
mod panics;
pub mod profile;
pub mod random;
pub mod scenario;
mod settings;
mod system_clock;
#[cfg(test)]
mod tests;
mod trace;
mod transport;
pub mod workload;

pub use scenario::{Report, Scenario};
