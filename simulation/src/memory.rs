//! The memory of a simulated node. All nodes share one allocator, so usage is computed from the
//! sizes that the node reports for its keys and buffers.

use std::cell::{Cell, RefCell};
use std::rc::Weak;

use quoris_commands::Server;
use quoris_gateway::process::{MemoryUse, Process};
use quoris_shard::ProcessMemory;

/// The memory usage and the memory limit of one machine.
#[derive(Default)]
pub struct Memory {
    /// The node whose usage is reported.
    pub server: RefCell<Weak<Server>>,
    /// The limit of the operating system in bytes, if there is one.
    pub capacity_bytes: Cell<Option<u64>>,
}

impl Process for Memory {
    fn memory(&self) -> MemoryUse {
        let Some(server) = self.server.borrow().upgrade() else { return MemoryUse::default() };
        MemoryUse {
            allocated: server.shard.data_bytes() + server.shard.buffers().total_bytes() as u64,
            ..MemoryUse::default()
        }
    }

    fn memory_share(&self) -> ProcessMemory {
        ProcessMemory {
            capacity_bytes: self.capacity_bytes.get().unwrap_or(u64::MAX),
            used_bytes: self.allocated_bytes(),
            allocated_bytes: self.allocated_bytes(),
        }
    }
}
