//! The memory of a simulated node. All nodes share one allocator, so usage is computed from the
//! sizes that the node reports for its keys and buffers.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use quoris_commands::Server;
use quoris_gateway::process::{MemoryUse, Process};
use quoris_shard::ProcessMemory;

use crate::node_thread::NodeThread;

/// The memory usage and the memory limit of one machine.
#[derive(Default)]
pub struct Memory {
    /// The node whose usage is reported.
    pub server: RefCell<Weak<Server>>,
    /// The limit of the operating system in bytes, if there is one.
    pub capacity_bytes: Cell<Option<u64>>,
}

impl Memory {
    pub fn allocated_bytes(&self) -> u64 {
        let Some(server) = self.server.borrow().upgrade() else { return 0 };
        server.shard.data_bytes() + server.shard.buffers().total_bytes() as u64
    }
}

pub struct SimulatedProcess {
    pub memory: Rc<Memory>,
    pub thread: NodeThread,
}

impl Process for SimulatedProcess {
    fn sleep(&self, duration: Duration) {
        if let Some(server) = self.memory.server.borrow().upgrade() {
            self.thread.prolong_work(server.shard.cluster().peers.liveness().clone(), duration);
        }
    }

    fn memory(&self) -> MemoryUse {
        MemoryUse { allocated: self.memory.allocated_bytes(), ..MemoryUse::default() }
    }

    fn memory_share(&self) -> ProcessMemory {
        ProcessMemory {
            capacity_bytes: self.memory.capacity_bytes.get().unwrap_or(u64::MAX),
            used_bytes: self.allocated_bytes(),
            allocated_bytes: self.allocated_bytes(),
        }
    }
}
