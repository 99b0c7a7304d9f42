//! The memory of a simulated node. All nodes share one allocator, so usage is computed from the
//! sizes that the node reports for its keys and buffers.

use std::cell::{Cell, RefCell};
use std::rc::Weak;

use quoris_commands::Server;
use quoris_gateway::process::{MemoryUse, Process};
use quoris_shard::{ProcessMemory, testing};

/// The memory usage and the memory limit of one machine.
#[derive(Default)]
pub struct Memory {
    /// The node whose usage is reported.
    pub server: RefCell<Weak<Server>>,
    /// The limit of the operating system in bytes, if there is one.
    pub capacity_bytes: Cell<Option<u64>>,
    /// The last measurement of the engine, which is reused while an entry is being applied.
    engine_bytes: Cell<usize>,
}

/// Returns the bytes that count towards `maxmemory`, or `None` while the engine is borrowed.
fn data_bytes(server: &Server) -> Option<usize> {
    let engine = testing::engine(&server.shard).try_borrow_uncommitted().ok()?;
    let keyspace = engine.keyspace();
    Some((0..keyspace.database_count()).map(|db| keyspace.database(db).entry_bytes()).sum())
}

impl Process for Memory {
    fn memory(&self) -> MemoryUse {
        let Some(server) = self.server.borrow().upgrade() else { return MemoryUse::default() };
        if let Some(bytes) = data_bytes(&server) {
            self.engine_bytes
                .set(bytes + testing::engine(&server.shard).borrow_uncommitted().pre_image_bytes());
        }
        let buffer_bytes = server.shard.log_memory_bytes() + server.gateway.clients.memory_bytes();
        MemoryUse {
            allocated: (self.engine_bytes.get() + buffer_bytes) as u64,
            ..MemoryUse::default()
        }
    }

    fn memory_share(&self) -> ProcessMemory {
        ProcessMemory {
            capacity_bytes: self.capacity_bytes.get().unwrap_or(u64::MAX),
            used_bytes: self.allocated_bytes(),
            buffer_bytes: 0,
        }
    }
}
