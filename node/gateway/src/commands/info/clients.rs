//! The `clients` section of `INFO`.

use super::{Section, fields, no_lines};
use crate::session::{ParkReason, Session};

pub(super) const SECTION: Section = Section {
    name: "clients",
    title: "Clients",
    by_default: true,
    fields: FIELDS,
    zeros: &["cluster_connections"],
    lines: no_lines,
};

fields! { FIELDS:
    "connected_clients" => |facts| facts.gateway.sessions.len(),
    "maxclients" => |facts| facts.config.maxclients(),
    "client_recent_max_input_buffer" => |facts| largest(facts.gateway, Session::input_bytes),
    "client_recent_max_output_buffer" => |facts| largest(facts.gateway, Session::output_bytes),
    "tracking_clients" => |facts| facts.gateway.tracking.clients(),
    "pubsub_clients" => |facts| count(facts.gateway, |session| session.is_subscriber.get()),
    "blocked_clients" => |facts| count(facts.gateway, |session| matches!(session.park_reason(), ParkReason::AsyncCommand | ParkReason::Blocked | ParkReason::Paused)),
    "watching_clients" => |facts| count(facts.gateway, |session| session.watching.borrow().is_some()),
    "clients_in_timeout_table" => |facts| facts.gateway.blocked_clients.timeout_count(),
    "total_watched_keys" => |facts| facts.gateway.watches.len(),
    "total_blocking_keys" => |facts| facts.gateway.blocked_clients.key_count(false),
    "total_blocking_keys_on_nokey" => |facts| facts.gateway.blocked_clients.key_count(true),
    "quoris_paused_clients" => |facts| count(facts.gateway, |session| session.park_reason() == ParkReason::Paused),
}

fn largest(gateway: &crate::gateway::Gateway, bytes: fn(&Session) -> usize) -> usize {
    gateway.sessions.list().iter().map(|session| bytes(session)).max().unwrap_or(0)
}

fn count(gateway: &crate::gateway::Gateway, is: fn(&Session) -> bool) -> usize {
    gateway.sessions.list().iter().filter(|session| is(session)).count()
}
