//! Data exchange with Redis and Valkey servers over their own protocols.
//!
//! | module | direction |
//! |---|---|
//! | [`psync`] | this node is the master of Redis replicas |
//! | [`upstream`] | this node is the replica of a Redis master (`REPLICAOF`) |
//! | [`migrate`] | this node transfers single keys to another server (`MIGRATE`) |

mod copy_scope;
pub mod migrate;
pub mod psync;
pub mod upstream;

pub use self::copy_scope::CopyScope;
pub use self::migrate::{Dial, Target, dial};
