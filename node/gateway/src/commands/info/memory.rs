//! The `memory` section of `INFO`.
//!
//! Redis counts its own allocations. Quoris queries the allocator, so `used_memory` is everything
//! that the node has allocated. The overhead is the memory that was in use at startup.

use quoris_engine::scripting::ScriptingStats;

use super::facts::{human, ratio};
use super::{Section, fields, no_lines};
use crate::gateway::Gateway;

pub(super) const SECTION: Section = Section {
    name: "memory",
    title: "Memory",
    by_default: true,
    fields: FIELDS,
    zeros: &[
        "allocator_muzzy",
        "mem_total_replication_buffers",
        "mem_replica_full_sync_buffer",
        "mem_clients_slaves",
        "mem_cluster_links",
        "mem_aof_buffer",
        "mem_overhead_db_hashtable_rehashing",
    ],
    lines: no_lines,
};

fields! { FIELDS:
    "used_memory" => |facts| facts.memory.allocated,
    "used_memory_human" => |facts| human(facts.memory.allocated),
    "used_memory_rss" => |facts| facts.memory.rss,
    "used_memory_rss_human" => |facts| human(facts.memory.rss),
    "used_memory_peak" => |facts| facts.gateway.instruments.memory_peak.get(),
    "used_memory_peak_human" => |facts| human(facts.gateway.instruments.memory_peak.get()),
    "used_memory_peak_perc" => |facts| percent(facts.memory.allocated, facts.gateway.instruments.memory_peak.get()),
    "used_memory_peak_time" => |facts| facts.gateway.instruments.memory_peak_ms.get() / 1000,
    "used_memory_overhead" => |facts| facts.memory.allocated.min(facts.gateway.instruments.memory_start.get()),
    "used_memory_startup" => |facts| facts.gateway.instruments.memory_start.get(),
    "used_memory_dataset" => |facts| dataset(facts.memory.allocated, facts.gateway.instruments.memory_start.get()),
    "used_memory_dataset_perc" => |facts| {
        let start = facts.gateway.instruments.memory_start.get();
        percent(dataset(facts.memory.allocated, start), facts.memory.allocated)
    },
    "allocator_allocated" => |facts| facts.memory.allocated,
    "allocator_active" => |facts| facts.memory.active,
    "allocator_resident" => |facts| facts.memory.resident,
    "total_system_memory" => |facts| facts.memory.total,
    "total_system_memory_human" => |facts| human(facts.memory.total),
    "used_memory_lua" => |facts| scripting(facts.gateway).interpreter_bytes,
    "used_memory_vm_eval" => |facts| scripting(facts.gateway).interpreter_bytes,
    "used_memory_lua_human" => |facts| human(scripting(facts.gateway).interpreter_bytes as u64),
    "used_memory_scripts_eval" => |facts| scripting(facts.gateway).script_bytes,
    "number_of_cached_scripts" => |facts| scripting(facts.gateway).scripts,
    "number_of_functions" => |facts| scripting(facts.gateway).functions,
    "number_of_libraries" => |facts| scripting(facts.gateway).libraries,
    "used_memory_vm_functions" => |_| 0_u64,
    "used_memory_vm_total" => |facts| scripting(facts.gateway).interpreter_bytes,
    "used_memory_vm_total_human" => |facts| human(scripting(facts.gateway).interpreter_bytes as u64),
    "used_memory_functions" => |facts| scripting(facts.gateway).function_bytes,
    "used_memory_scripts" => |facts| script_bytes(facts.gateway),
    "used_memory_scripts_human" => |facts| human(script_bytes(facts.gateway) as u64),
    "maxmemory" => |facts| facts.config.maxmemory(),
    "maxmemory_human" => |facts| human(facts.config.maxmemory()),
    "maxmemory_policy" => |facts| facts.config.maxmemory_policy().as_str(),
    "allocator_frag_ratio" => |facts| ratio(facts.memory.active, facts.memory.allocated),
    "allocator_frag_bytes" => |facts| difference(facts.memory.active, facts.memory.allocated),
    "allocator_rss_ratio" => |facts| ratio(facts.memory.resident, facts.memory.active),
    "allocator_rss_bytes" => |facts| difference(facts.memory.resident, facts.memory.active),
    "rss_overhead_ratio" => |facts| ratio(facts.memory.rss, facts.memory.resident),
    "rss_overhead_bytes" => |facts| difference(facts.memory.rss, facts.memory.resident),
    "mem_fragmentation_ratio" => |facts| ratio(facts.memory.rss, facts.memory.allocated),
    "mem_fragmentation_bytes" => |facts| difference(facts.memory.rss, facts.memory.allocated),
    "mem_not_counted_for_evict" => |facts| facts.gateway.transient_bytes(),
    "mem_replication_backlog" => |facts| facts.gateway.shard.log_memory_bytes(),
    "mem_clients_normal" => |facts| facts.gateway.sessions.bytes(),
    "mem_allocator" => |facts| facts.process.allocator(),
    "active_defrag_running" => |facts| facts.gateway.defrag.is_running.get(),
    "lazyfree_pending_objects" => |facts| facts.gateway.shard.reclaim.pending(),
    "lazyfreed_objects" => |facts| facts.gateway.shard.reclaim.freed(),
    "quoris_entry_bytes" => |facts| facts.gateway.shard.engine.borrow().keyspace().used_bytes(),
}

/// Returns the memory allocated since startup.
fn dataset(allocated: u64, start: u64) -> u64 {
    allocated.saturating_sub(start)
}

fn scripting(gateway: &Gateway) -> ScriptingStats {
    gateway.shard.engine.borrow().scripting_stats()
}

/// Returns the memory of cached scripts and functions, excluding the interpreter.
fn script_bytes(gateway: &Gateway) -> usize {
    let facts = scripting(gateway);
    facts.script_bytes + facts.function_bytes
}

fn difference(of: u64, from: u64) -> i64 {
    of as i64 - from as i64
}

/// Formats a percentage with two decimals.
fn percent(of: u64, all: u64) -> String {
    let share = if all == 0 { 0.0 } else { of as f64 * 100.0 / all as f64 };
    format!("{share:.2}%")
}
