//! Integration tests: nodes that run inside the test process.

mod administration;
mod batching;
mod blocking;
mod blocking_streams;
mod client_limits;
mod clocks_and_versions;
mod cluster;
mod dispatch;
mod forwarding;
mod hotkeys;
mod loading;
mod long_scripts;
mod memory_limit;
mod multi;
mod pausing;
mod persistence;
mod pubsub;
mod restricted_commands;
mod routing;
mod shard_service;
mod slot_stats;
mod support;
mod tls;
mod tracking;
mod users;
mod watch;
