//! The HTTP endpoints that a process serves on its `admin-port`:
//!
//! | path | used by | content |
//! |---|---|---|
//! | `/` | operators | the dashboard; its source is in `node/ops/dashboard/` |
//! | `/api/…` | the dashboard | command execution and cluster status; see the `api` module |
//! | `/metrics` | Prometheus | metrics of all nodes of the process, in text format |
//! | `/healthz` | liveness probes | success while the process responds and no disk is hung |
//! | `/readyz` | readiness probes | whether every node can serve, with the reason if not |
//! | `/readyz/standalone` | load balancers | whether every node's standalone port should get new clients |
//! | `/discovery` | `cluster-cli` | the ID and cluster ports of each running node, in JSON |
//!
//! The server runs on its own thread and queries nodes by sending messages to their threads. A
//! query costs a node about as much as `INFO`; formatting happens here. Health checks need no
//! authentication, and metrics require a user who may run `INFO`.
//!
//! The [`telemetry`] module pushes the same metrics, plus logs and traces, to an OpenTelemetry
//! collector.

mod api;
mod assets;
mod connections;
mod csrf;
mod exposition;
mod memory;
mod node_registry;
mod server;
pub mod telemetry;

pub use self::node_registry::{NodeRegistry, Registration};
pub use self::server::serve;
