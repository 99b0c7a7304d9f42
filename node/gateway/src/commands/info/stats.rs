//! The `stats` and `hotkeys` sections of `INFO`.

use std::fmt::Write as _;

use super::facts::Facts;
use super::{Section, fields};
use crate::gateway::Gateway;
use crate::observe::rate::Counter;
use crate::pubsub::Kind;
use crate::users::Reason;

pub(super) const SECTION: Section = Section {
    name: "stats",
    title: "Stats",
    by_default: true,
    fields: FIELDS,
    zeros: &[
        "total_net_repl_input_bytes",
        "total_net_repl_output_bytes",
        "expired_time_cap_reached_count",
        "expire_cycle_cpu_milliseconds",
        "evicted_scripts",
        "total_eviction_exceeded_time",
        "current_eviction_exceeded_time",
        "latest_fork_usec",
        "total_forks",
        "migrate_cached_sockets",
        "slave_expires_tracked_keys",
        "active_defrag_misses",
        "active_defrag_key_misses",
        "total_active_defrag_time",
        "current_active_defrag_time",
        "unexpected_error_replies",
        "dump_payload_sanitizations",
        "io_threaded_reads_processed",
        "io_threaded_writes_processed",
        "io_threaded_total_prefetch_batches",
        "io_threaded_total_prefetch_entries",
        "reply_buffer_shrinks",
        "reply_buffer_expands",
    ],
    lines: background_tasks,
};

pub(super) const HOTKEYS: Section = Section {
    name: "hotkeys",
    title: "Hotkeys",
    by_default: true,
    fields: &[],
    zeros: &[],
    lines: hotkeys,
};

/// Empty before the first `HOTKEYS START` and after `HOTKEYS RESET`. The overhead of tracking is not
/// measured.
fn hotkeys(facts: &Facts<'_>, out: &mut String) {
    facts.gateway.stop_hotkeys_if_due();
    let hotkeys = &facts.gateway.instruments.hotkeys;
    if hotkeys.tracker.borrow().is_some() {
        let active = u8::from(hotkeys.is_on());
        let _ = write!(out, "hotkeys-tracking-active:{active}\r\nhotkeys-cmd-cpu-time:0\r\n");
    }
}

fields! { FIELDS:
    "total_connections_received" => |facts| facts.gateway.stats.connections_received.get(),
    "sync_full" => |facts| facts.gateway.stats.full_resyncs.get(),
    "sync_partial_ok" => |facts| facts.gateway.stats.partial_resyncs.get(),
    "sync_partial_err" => |facts| facts.gateway.stats.failed_partial_resyncs.get(),
    "total_commands_processed" => |facts| facts.gateway.stats.commands_processed.get(),
    "instantaneous_ops_per_sec" => |facts| rate(facts.gateway, Counter::Commands),
    "total_net_input_bytes" => |facts| facts.gateway.stats.bytes_in.get(),
    "total_net_output_bytes" => |facts| facts.gateway.stats.bytes_out.get(),
    "instantaneous_input_kbps" => |facts| kilobytes(rate(facts.gateway, Counter::BytesIn)),
    "instantaneous_output_kbps" => |facts| kilobytes(rate(facts.gateway, Counter::BytesOut)),
    "instantaneous_input_repl_kbps" => |_| kilobytes(0),
    "instantaneous_output_repl_kbps" => |_| kilobytes(0),
    "rejected_connections" => |facts| facts.gateway.stats.connections_rejected.get(),
    "active_defrag_hits" => |facts| facts.gateway.defrag.moved.get(),
    "active_defrag_key_hits" => |facts| facts.gateway.defrag.moved.get(),
    "pubsub_channels" => |facts| facts.gateway.pubsub.len(Kind::Channel),
    "pubsub_patterns" => |facts| facts.gateway.pubsub.len(Kind::Pattern),
    "pubsubshard_channels" => |facts| facts.gateway.pubsub.len(Kind::Shard),
    "expired_keys" => |facts| facts.gateway.shard.counts.expired_keys.get(),
    "expired_subkeys" => |facts| facts.gateway.shard.counts.expired_fields.get(),
    "evicted_keys" => |facts| facts.gateway.shard.counts.evicted_keys.get(),
    "blessed_keys" => |facts| blessed_keys(facts),
    "expired_stale_perc" => |_| "0.00",
    "keyspace_hits" => |facts| facts.gateway.shard.engine.borrow().lookups().hits.get(),
    "keyspace_misses" => |facts| facts.gateway.shard.engine.borrow().lookups().misses.get(),
    "tracking_total_keys" => |facts| facts.gateway.tracking.keys(),
    "tracking_total_items" => |facts| facts.gateway.tracking.items(),
    "tracking_total_prefixes" => |facts| facts.gateway.tracking.prefixes(),
    "total_error_replies" => |facts| facts.gateway.stats.error_replies.get(),
    "total_reads_processed" => |facts| facts.gateway.stats.receives.get(),
    "total_writes_processed" => |facts| facts.gateway.stats.sends.get(),
    "client_query_buffer_limit_disconnections" => |facts| facts.gateway.stats.closed_for_input.get(),
    "evicted_clients" => |facts| facts.gateway.stats.evicted_clients.get(),
    "client_output_buffer_limit_disconnections" => |facts| facts.gateway.stats.closed_for_output.get(),
    "eventloop_cycles" => |facts| facts.gateway.stats.event_loop_cycles.get(),
    "eventloop_duration_sum" => |facts| busy_micros(facts),
    "eventloop_duration_cmd_sum" => |facts| facts.gateway.stats.commands_time().as_micros() as u64,
    "instantaneous_eventloop_cycles_per_sec" => |facts| rate(facts.gateway, Counter::EventLoopCycles),
    "instantaneous_eventloop_duration_usec" => |facts| {
        busy_micros(facts) / facts.gateway.stats.event_loop_cycles.get().max(1)
    },
    "acl_access_denied_auth" => |facts| denied(facts, Reason::Auth),
    "acl_access_denied_cmd" => |facts| denied(facts, Reason::Command),
    "acl_access_denied_key" => |facts| denied(facts, Reason::Key),
    "acl_access_denied_channel" => |facts| denied(facts, Reason::Channel),
    "quoris_entries_proposed" => |facts| facts.gateway.shard.counts.entries_proposed.get(),
    "quoris_changes" => |facts| facts.gateway.shard.counts.changes.get(),
}

/// Returns the number of ACL denials with this reason.
fn denied(facts: &Facts<'_>, reason: Reason) -> u64 {
    facts.gateway.stats.denied[reason as usize].get()
}

/// Returns the number of keys that are exempt from eviction.
fn blessed_keys(facts: &Facts<'_>) -> usize {
    let engine = facts.gateway.shard.engine.borrow();
    let keyspace = engine.keyspace();
    (0..keyspace.database_count()).map(|db| keyspace.database(db).blessed_len()).sum()
}

/// Returns the event loop's busy time, which is the CPU time of the node thread.
fn busy_micros(facts: &Facts<'_>) -> u64 {
    (facts.cpu.thread_system + facts.cpu.thread_user).as_micros() as u64
}

/// Appends a line with the time spent on each background task.
fn background_tasks(facts: &Facts<'_>, out: &mut String) {
    facts.gateway.shard.budget.each(|name, spent| {
        let _ = write!(
            out,
            "quoris_steps_{name}:steps={},usec={},usec_max={},units={},units_max={}\r\n",
            spent.steps,
            spent.time.as_micros(),
            spent.time_max.as_micros(),
            spent.units,
            spent.units_max
        );
    });
}

fn rate(gateway: &Gateway, counter: Counter) -> u64 {
    gateway.instruments.rates.borrow().per_second(counter)
}

fn kilobytes(bytes: u64) -> String {
    format!("{:.2}", bytes as f64 / 1024.0)
}
