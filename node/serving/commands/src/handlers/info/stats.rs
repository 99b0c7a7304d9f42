//! The `stats` and `hotkeys` sections of `INFO`.

use quoris_gateway::Gateway;
use quoris_gateway::acl::Reason;
use quoris_gateway::observe::rate::Counter;
use quoris_gateway::session::Kind;

use super::context::InfoContext;
use super::value::FieldValue;
use super::writer::InfoWriter;
use super::{Rule, Section, fields};

pub(super) const SECTION: Section = Section {
    fields: FIELDS,
    zero_fields: &[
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
    lines: write_background_tasks,
    exceptions: &[
        ("blessed_keys", Rule::SumOfShards),
        ("expired_keys", Rule::SumOfLeaders),
        ("expired_subkeys", Rule::SumOfLeaders),
        ("evicted_keys", Rule::SumOfLeaders),
        ("keyspace_hits", Rule::SumOfLeaders),
        ("keyspace_misses", Rule::SumOfLeaders),
        ("quoris_changes", Rule::SumOfLeaders),
        ("instantaneous_eventloop_duration_usec", Rule::Max),
    ],
    ..Section::new("stats", "Stats", Rule::Sum)
};

pub(super) const HOTKEYS: Section =
    Section { lines: hotkeys, ..Section::new("hotkeys", "Hotkeys", Rule::Max) };

/// Empty before the first `HOTKEYS START` and after `HOTKEYS RESET`. The overhead of tracking is
/// not measured.
fn hotkeys(cx: &InfoContext<'_>, out: &mut InfoWriter) {
    cx.gateway.instruments.stop_hotkeys_if_due();
    let hotkeys = &cx.gateway.instruments.hotkeys;
    if hotkeys.tracker.borrow().is_some() {
        let active = u8::from(hotkeys.is_on());
        out.field("hotkeys-tracking-active", active);
        out.field("hotkeys-cmd-cpu-time", 0);
    }
}

fields! { FIELDS:
    "total_connections_received" => |cx| cx.gateway.stats.connections_received.get(),
    "sync_full" => |cx| cx.gateway.stats.full_resyncs.get(),
    "sync_partial_ok" => |cx| cx.gateway.stats.partial_resyncs.get(),
    "sync_partial_err" => |cx| cx.gateway.stats.failed_partial_resyncs.get(),
    "total_commands_processed" => |cx| cx.gateway.stats.commands_processed.get(),
    "instantaneous_ops_per_sec" => |cx| rate(cx.gateway, Counter::Commands),
    "total_net_input_bytes" => |cx| cx.gateway.stats.bytes_in.get(),
    "total_net_output_bytes" => |cx| cx.gateway.stats.bytes_out.get(),
    "instantaneous_input_kbps" => |cx| kilobytes(rate(cx.gateway, Counter::BytesIn)),
    "instantaneous_output_kbps" => |cx| kilobytes(rate(cx.gateway, Counter::BytesOut)),
    "instantaneous_input_repl_kbps" => |_| kilobytes(0),
    "instantaneous_output_repl_kbps" => |_| kilobytes(0),
    "rejected_connections" => |cx| cx.gateway.stats.connections_rejected.get(),
    "active_defrag_hits" => |cx| cx.server.defrag.keys_moved.get(),
    "active_defrag_key_hits" => |cx| cx.server.defrag.keys_moved.get(),
    "pubsub_channels" => |cx| cx.gateway.pubsub.hub.len(Kind::Channel),
    "pubsub_patterns" => |cx| cx.gateway.pubsub.hub.len(Kind::Pattern),
    "pubsubshard_channels" => |cx| cx.gateway.pubsub.hub.len(Kind::Shard),
    "expired_keys" => |cx| cx.server.shard.stats().expired_keys.get(),
    "expired_subkeys" => |cx| cx.server.shard.stats().expired_fields.get(),
    "evicted_keys" => |cx| cx.server.shard.stats().evicted_keys.get(),
    "blessed_keys" => |cx| cx.server.shard.engine_stats().blessed_keys,
    "expired_stale_perc" => |_| "0.00",
    "keyspace_hits" => |cx| cx.server.shard.engine_stats().hits,
    "keyspace_misses" => |cx| cx.server.shard.engine_stats().misses,
    "tracking_total_keys" => |cx| cx.gateway.tracking.key_count(),
    "tracking_total_items" => |cx| cx.gateway.tracking.item_count(),
    "tracking_total_prefixes" => |cx| cx.gateway.tracking.prefix_count(),
    "total_error_replies" => |cx| cx.gateway.stats.error_replies.get(),
    "total_reads_processed" => |cx| cx.gateway.stats.socket_reads.get(),
    "total_writes_processed" => |cx| cx.gateway.stats.socket_writes.get(),
    "client_query_buffer_limit_disconnections" => |cx| cx.gateway.stats.query_limit_disconnects.get(),
    "evicted_clients" => |cx| cx.gateway.stats.evicted_clients.get(),
    "client_output_buffer_limit_disconnections" => |cx| cx.gateway.stats.output_limit_disconnects.get(),
    "eventloop_cycles" => |cx| cx.gateway.stats.event_loop_cycles.get(),
    "eventloop_duration_sum" => |cx| busy_micros(cx),
    "eventloop_duration_cmd_sum" => |cx| cx.gateway.stats.commands_time().as_micros() as u64,
    "instantaneous_eventloop_cycles_per_sec" => |cx| rate(cx.gateway, Counter::EventLoopCycles),
    "instantaneous_eventloop_duration_usec" => |cx| {
        busy_micros(cx) / cx.gateway.stats.event_loop_cycles.get().max(1)
    },
    "acl_access_denied_auth" => |cx| acl_denials(cx, Reason::Auth),
    "acl_access_denied_cmd" => |cx| acl_denials(cx, Reason::Command),
    "acl_access_denied_key" => |cx| acl_denials(cx, Reason::Key),
    "acl_access_denied_channel" => |cx| acl_denials(cx, Reason::Channel),
    "quoris_entries_proposed" => |cx| cx.server.shard.stats().entries_proposed.get(),
    "quoris_changes" => |cx| cx.server.shard.stats().changes.get(),
}

/// Returns the number of ACL denials with this reason.
fn acl_denials(cx: &InfoContext<'_>, reason: Reason) -> u64 {
    cx.gateway.stats.acl_denials[reason as usize].get()
}

/// Returns the event loop's busy time, which is the CPU time of the node thread.
fn busy_micros(cx: &InfoContext<'_>) -> u64 {
    (cx.cpu().thread_system + cx.cpu().thread_user).as_micros() as u64
}

/// Appends a line with the time spent on each background task.
fn write_background_tasks(cx: &InfoContext<'_>, out: &mut InfoWriter) {
    cx.server.shard.background_stats().for_each(|name, usage| {
        out.field(
            format_args!("quoris_steps_{name}"),
            format_args!(
                "steps={},usec={},usec_max={},units={},units_max={}",
                usage.steps,
                usage.total_time.as_micros(),
                usage.time_max.as_micros(),
                usage.units,
                usage.units_max
            ),
        );
    });
}

fn rate(gateway: &Gateway, counter: Counter) -> u64 {
    gateway.instruments.rates.borrow().per_second(counter)
}

fn kilobytes(bytes: u64) -> FieldValue {
    FieldValue::Decimal { value: bytes as f64 / 1024.0, digits: 2 }
}
