//! The commands that a node handles itself instead of the engine, and its background maintenance.
//!
//! [`Server::new`] connects the [gateway](quoris_gateway) to the [shard](quoris_shard). The gateway
//! calls back through
//! [`NodeCommands`](quoris_gateway::NodeCommands), and the shard through
//! [`Host`](quoris_shard::Host).
//!
//! | module | purpose |
//! |---|---|
//! | [`handlers`] | declarations and handlers, one file per command group |
//! | [`admin`] | metrics and health for the admin port |
//! | `all_nodes` | runs a command of the standalone port on every node |
//! | `background` | periodic tasks |
//! | [`settings`] | translates directives into the options of other crates |

pub mod admin;
mod all_nodes;
mod background;
mod cluster_settings;
mod configured_settings;
mod configured_users;
pub mod declare;
mod file_edits;
pub mod handlers;
mod index_uses;
mod lifecycle;
mod peer_reports;
mod reconfigure;
mod saves;
mod search_state;
mod server;
pub mod settings;
mod shard_host;
mod stored_master;
mod table;

pub use self::lifecycle::ServerParts;
pub use self::server::Server;
pub use self::table::{host_scripts, registry};
