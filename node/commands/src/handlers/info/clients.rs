//! The `clients` section of `INFO`.

use quoris_gateway::session::{ConnectionState, Session};

use super::{Section, fields, no_lines};

pub(super) const SECTION: Section = Section {
    name: "clients",
    title: "Clients",
    is_default: true,
    fields: FIELDS,
    zero_fields: &["cluster_connections"],
    lines: no_lines,
};

fields! { FIELDS:
    "connected_clients" => |cx| cx.gateway.clients.len(),
    "maxclients" => |cx| cx.config.maxclients(),
    "client_recent_max_input_buffer" => |cx| max_over_clients(cx.gateway, Session::input_bytes),
    "client_recent_max_output_buffer" => |cx| max_over_clients(cx.gateway, |session| session.transport.output_bytes()),
    "tracking_clients" => |cx| cx.gateway.tracking.client_count(),
    "pubsub_clients" => |cx| count_clients(cx.gateway, Session::is_subscriber),
    "blocked_clients" => |cx| count_clients(cx.gateway, |session| session.state().counts_as_blocked()),
    "watching_clients" => |cx| count_clients(cx.gateway, |session| cx.gateway.service.watch_status(session.id).is_some()),
    "clients_in_timeout_table" => |cx| cx.gateway.service.blocking_stats().clients_with_timeout,
    "total_watched_keys" => |cx| cx.gateway.service.watched_key_count(),
    "total_blocking_keys" => |cx| cx.gateway.service.blocking_stats().keys,
    "total_blocking_keys_on_nokey" => |cx| cx.gateway.service.blocking_stats().consumer_keys,
    "quoris_paused_clients" => |cx| count_clients(cx.gateway, |session| session.state() == ConnectionState::Paused),
}

fn max_over_clients(gateway: &quoris_gateway::Gateway, bytes: fn(&Session) -> usize) -> usize {
    gateway.clients.list().iter().map(|session| bytes(session)).max().unwrap_or(0)
}

fn count_clients(gateway: &quoris_gateway::Gateway, predicate: impl Fn(&Session) -> bool) -> usize {
    gateway.clients.list().iter().filter(|session| predicate(session)).count()
}
