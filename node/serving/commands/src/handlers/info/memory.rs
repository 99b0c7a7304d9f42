//! The `memory` section of `INFO`.
//!
//! Redis counts its own allocations. Quoris queries the allocator, so `used_memory` is everything
//! that the node has allocated. `used_memory_dataset` is the part that counts toward `maxmemory`.

use quoris_engine::ScriptingStats;

use super::context::{human_bytes, ratio};
use super::{Rule, Section, fields};
use crate::server::Server;

pub(super) const SECTION: Section = Section {
    fields: FIELDS,
    zero_fields: &[
        "allocator_muzzy",
        "mem_total_replication_buffers",
        "mem_replica_full_sync_buffer",
        "mem_clients_slaves",
        "mem_cluster_links",
        "mem_aof_buffer",
        "mem_overhead_db_hashtable_rehashing",
    ],
    ..Section::new("memory", "Memory", Rule::FullestShard)
};

fields! { FIELDS:
    "used_memory" => |cx| cx.memory().allocated,
    "used_memory_human" => |cx| human_bytes(cx.memory().allocated),
    "used_memory_rss" => |cx| cx.memory().rss,
    "used_memory_rss_human" => |cx| human_bytes(cx.memory().rss),
    "used_memory_peak" => |cx| cx.gateway.instruments.memory_peak.get(),
    "used_memory_peak_human" => |cx| human_bytes(cx.gateway.instruments.memory_peak.get()),
    "used_memory_peak_perc" => |cx| percent(cx.memory().allocated, cx.gateway.instruments.memory_peak.get()),
    "used_memory_peak_time" => |cx| cx.gateway.instruments.memory_peak_ms.get() / 1000,
    "used_memory_overhead" => |cx| non_data_bytes(cx.server, cx.memory().allocated),
    "used_memory_startup" => |cx| cx.gateway.instruments.memory_baseline.get(),
    "used_memory_dataset" => |cx| cx.server.shard.data_bytes(),
    "used_memory_dataset_perc" => |cx| percent(cx.server.shard.data_bytes(), cx.memory().allocated),
    "allocator_allocated" => |cx| cx.memory().allocated,
    "allocator_active" => |cx| cx.memory().active,
    "allocator_resident" => |cx| cx.memory().resident,
    "total_system_memory" => |cx| cx.memory().total,
    "total_system_memory_human" => |cx| human_bytes(cx.memory().total),
    "used_memory_lua" => |cx| scripting(cx.server).interpreter_bytes,
    "used_memory_vm_eval" => |cx| scripting(cx.server).interpreter_bytes,
    "used_memory_lua_human" => |cx| human_bytes(scripting(cx.server).interpreter_bytes as u64),
    "used_memory_scripts_eval" => |cx| scripting(cx.server).script_bytes,
    "number_of_cached_scripts" => |cx| scripting(cx.server).scripts,
    "number_of_functions" => |cx| scripting(cx.server).functions,
    "number_of_libraries" => |cx| scripting(cx.server).libraries,
    "used_memory_vm_functions" => |_| 0_u64,
    "used_memory_vm_total" => |cx| scripting(cx.server).interpreter_bytes,
    "used_memory_vm_total_human" => |cx| human_bytes(scripting(cx.server).interpreter_bytes as u64),
    "used_memory_functions" => |cx| scripting(cx.server).function_bytes,
    "used_memory_scripts" => |cx| script_bytes(cx.server),
    "used_memory_scripts_human" => |cx| human_bytes(script_bytes(cx.server) as u64),
    "maxmemory" => |cx| cx.config.maxmemory(),
    "maxmemory_human" => |cx| human_bytes(cx.config.maxmemory()),
    "maxmemory_policy" => |cx| cx.config.maxmemory_policy().as_str(),
    "allocator_frag_ratio" => |cx| ratio(cx.memory().active, cx.memory().allocated),
    "allocator_frag_bytes" => |cx| difference(cx.memory().active, cx.memory().allocated),
    "allocator_rss_ratio" => |cx| ratio(cx.memory().resident, cx.memory().active),
    "allocator_rss_bytes" => |cx| difference(cx.memory().resident, cx.memory().active),
    "rss_overhead_ratio" => |cx| ratio(cx.memory().rss, cx.memory().resident),
    "rss_overhead_bytes" => |cx| difference(cx.memory().rss, cx.memory().resident),
    "mem_fragmentation_ratio" => |cx| ratio(cx.memory().rss, cx.memory().allocated),
    "mem_fragmentation_bytes" => |cx| difference(cx.memory().rss, cx.memory().allocated),
    "mem_not_counted_for_evict" => |cx| non_data_bytes(cx.server, cx.memory().allocated),
    "mem_replication_backlog" => |cx| cx.server.shard.log_memory_bytes(),
    "mem_clients_normal" => |cx| cx.gateway.clients.memory_bytes(),
    "mem_allocator" => |cx| cx.process.allocator(),
    "active_defrag_running" => |cx| cx.server.defrag.is_running.get(),
    "lazyfree_pending_objects" => |cx| cx.server.shard.lazy_free().pending(),
    "lazyfreed_objects" => |cx| cx.server.shard.lazy_free().freed(),
    "quoris_available_memory" => |cx| cx.gateway.service.headroom().min(i64::MAX as u64),
    "quoris_data_capacity" => |cx| cx.server.shard.data_bytes_max().min(i64::MAX as u64),
    "quoris_mem_clients" => |cx| cx.server.shard.buffers().client_bytes,
    "quoris_mem_replication" => |cx| cx.server.shard.buffers().replication_bytes,
    "quoris_mem_background" => |cx| cx.server.shard.buffers().background_bytes,
    "quoris_mem_overhead" => |cx| {
        let buffer_bytes = cx.server.shard.buffers().total_bytes() as u64;
        non_data_bytes(cx.server, cx.memory().allocated).saturating_sub(buffer_bytes)
    },
}

fn non_data_bytes(server: &Server, allocated: u64) -> u64 {
    allocated.saturating_sub(server.shard.data_bytes())
}

fn scripting(server: &Server) -> ScriptingStats {
    server.shard.scripting_stats()
}

/// Returns the memory of cached scripts and functions, excluding the interpreter.
fn script_bytes(server: &Server) -> usize {
    let stats = scripting(server);
    stats.script_bytes + stats.function_bytes
}

fn difference(value: u64, base: u64) -> i64 {
    value as i64 - base as i64
}

/// Formats a percentage with two decimals.
fn percent(part: u64, total: u64) -> String {
    let percentage = if total == 0 { 0.0 } else { part as f64 * 100.0 / total as f64 };
    format!("{percentage:.2}%")
}
