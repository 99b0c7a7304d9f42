//! What a node asks of the process that it runs in: how much memory and time it has used, and the
//! few things that are done to a process as a whole.
//!
//! A node that nobody told of a process (in a test, in the simulation) has [`NoProcess`], which
//! knows nothing and does nothing.

use std::path::Path;
use std::time::Duration;

use quoris_config::LogLevel;

use crate::observe::traces::Trace;

/// Memory in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// What the program has allocated and not freed.
    pub allocated: u64,
    /// The pages that those bytes are on.
    pub active: u64,
    /// What the allocator keeps in memory.
    pub resident: u64,
    /// What the operating system keeps in memory for the process.
    pub rss: u64,
    /// What the machine has.
    pub total: u64,
}

/// The file system that a directory is on, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUse {
    /// What it holds when it is full.
    pub total: u64,
    /// What can still be written.
    pub free: u64,
}

/// Processor time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuUse {
    /// Of all threads, in the program.
    pub user: Duration,
    /// Of all threads, in the kernel.
    pub system: Duration,
    /// Of the node's thread, in the program.
    pub thread_user: Duration,
    /// Of the node's thread, in the kernel.
    pub thread_system: Duration,
}

/// [`Process::unauthenticated_reserve`] if there are enough file descriptors.
pub const UNAUTHENTICATED_RESERVE: usize = 128;

/// The process that a node runs in. If it runs others too, memory and time are this node's part of them,
/// as far as they can be told apart.
pub trait Process {
    /// How much memory it uses.
    fn memory(&self) -> MemoryUse {
        MemoryUse::default()
    }

    /// Bytes that the program has allocated and not freed. Takes less time than [`Process::memory`].
    fn allocated(&self) -> u64 {
        self.memory().allocated
    }

    /// Bytes that this node can still allocate before the process nears a limit of the operating
    /// system; `u64::MAX` if none is known.
    fn available(&self) -> u64 {
        u64::MAX
    }

    /// How much processor time it has used.
    fn cpu(&self) -> CpuUse {
        CpuUse::default()
    }

    /// How full the disk under a directory is, if that is known.
    fn disk(&self, _directory: &Path) -> Option<DiskUse> {
        None
    }

    /// Its number; 0 if there is none.
    fn id(&self) -> u32 {
        0
    }

    /// The operating system, its release and the machine.
    fn system(&self) -> String {
        String::new()
    }

    /// The path of the program.
    fn executable(&self) -> String {
        String::new()
    }

    /// The allocator's name.
    fn allocator(&self) -> &'static str {
        "unknown"
    }

    /// All that the allocator tells of itself, if it does.
    fn allocator_report(&self) -> Option<String> {
        None
    }

    /// While it is on, what the node's thread allocates fills the gaps in the first pages, which is slower.
    fn allocate_tightly(&self, _is_on: bool) {}

    /// Gives memory that is allocated by nobody back to the operating system.
    fn purge(&self) {}

    /// Stops the node's thread, as `DEBUG SLEEP` wants it.
    fn sleep(&self, _time: Duration) {}

    /// How many clients a node can have here, of so many that are wanted. Asks the operating system for the
    /// room if there is too little.
    fn clients_possible(&self, wanted: usize) -> usize {
        wanted
    }

    /// How many unauthenticated connections a node may hold beyond `maxclients`.
    fn unauthenticated_reserve(&self) -> usize {
        UNAUTHENTICATED_RESERVE
    }

    /// Puts a `loglevel` into effect.
    fn set_log_level(&self, _level: LogLevel) {}

    /// Whether it has somebody who wants traces.
    fn takes_traces(&self) -> bool {
        false
    }

    /// Passes one on, without waiting for anything.
    fn take_trace(&self, _trace: Trace) {}
}

/// No process in particular.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoProcess;

impl Process for NoProcess {}
