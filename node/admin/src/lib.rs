//! What a process shows to those who run it, over HTTP on its `admin-port`:
//!
//! | path | for | says |
//! |---|---|---|
//! | `/` | people | the dashboard, whose source is in `dashboard/` |
//! | `/api/…` | the dashboard | what a node answers to a command: see [`door`] |
//! | `/metrics` | Prometheus and its kin | the metrics of all nodes of the process, as text |
//! | `/healthz` | who restarts what hangs | that the process answers |
//! | `/readyz` | who sends clients | whether all its nodes serve, and what keeps those that do not |
//!
//! It has a thread of its own. A node is asked by a message to its thread, and does no more for it
//! than for an `INFO`; what it says is put into words here. Health is for everybody, all else for who
//! could say `INFO`.
//!
//! To those who would rather be told than ask, [`telemetry`] sends the same metrics, with logs and traces.

mod board;
mod connections;
mod door;
mod exposition;
mod guard;
mod json;
mod page;
mod server;
mod speak;
pub mod telemetry;

pub use self::board::{Board, Seat};
pub use self::server::serve;
