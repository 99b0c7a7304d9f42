//! A node in one piece: reads its configuration, opens what it needs of the world, and puts the parts
//! together.
//!
//! ```text
//! gateway   what clients touch                  ──►  shard, cluster
//! shard     one replica of one shard            ──►  engine, consensus, storage; cluster
//! cluster   who the others are, and who leads   ──►  topology, consensus
//! ```
//!
//! [`Node`] is a plain value that starts them in their order and takes them down again. The [host]
//! gives it the real [world](quoris_world::World), and the simulation another one.

pub mod cli;
pub mod descriptors;
mod error;
pub mod host;
pub mod logging;
mod node;
mod permissions;
pub mod process;
pub mod replay;
mod system;

pub use self::error::StartError;
pub use self::node::Node;
pub use self::system::{SystemClock, SystemEntropy};
