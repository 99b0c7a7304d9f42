//! The production implementation of [`Process`]: memory, CPU and disk statistics from jemalloc and
//! `/proc`.

use std::cell::Cell;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;

use quoris_config::LogLevel;
use quoris_gateway::Siblings;
use quoris_gateway::process::{CpuUse, MemoryUse, Process};
use quoris_gateway::trace::Trace;
use quoris_shard::AttributedMemory;
use rustix::process::{Resource, getrlimit};
use tikv_jemalloc_ctl::{Access as _, AsName as _, arenas, epoch, stats, thread, version};
use tokio::time::Instant;

use crate::descriptors::DescriptorBudget;
use crate::logging::Logging;
use crate::{memory_guard, purge};

/// The page size in which jemalloc reports memory. It is fixed when jemalloc is built, and can exceed
/// that of the kernel.
pub(crate) static PAGE_BYTES: LazyLock<u64> = LazyLock::new(|| {
    let bytes: usize = b"arenas.page\0".name().read().expect("jemalloc has a page size");
    bytes as u64
});

/// sled allocates about this much that it never touches: once per process, and once per node.
const UNTOUCHED_PROCESS_BYTES: u64 = 22 << 20;
const UNTOUCHED_NODE_BYTES: u64 = 8 << 20;

/// A [`MemorySample`] is reported for this long, unless the node thread has allocated or freed this
/// much since.
const SAMPLE_LIFETIME: Duration = Duration::from_millis(2);
const SAMPLE_DRIFT_BYTES: u64 = 128 << 10;

/// A node's view of a Linux process that uses jemalloc.
#[derive(Clone, Debug)]
pub struct SystemProcess {
    logging: Logging,
    /// The node's own arena. It keeps allocations of the process and of other nodes from counting
    /// toward this node's `used_memory`.
    arena: Option<Arena>,
    /// The number of nodes in the process.
    nodes: usize,
    usage: UsageTable,
    /// The node's row in `usage`.
    index: usize,
    sample: Cell<Option<MemorySample>>,
    pub(crate) descriptors: Cell<DescriptorBudget>,
    pub(crate) siblings: Option<Siblings>,
}

/// The memory that each node of the process has last attributed.
#[derive(Clone, Debug)]
pub struct UsageTable(Arc<[Mutex<AttributedMemory>]>);

impl UsageTable {
    pub fn new(nodes: usize) -> Self {
        UsageTable((0..nodes).map(|_| Mutex::default()).collect())
    }

    pub fn set(&self, index: usize, usage: AttributedMemory) {
        *self.0[index].lock().unwrap_or_else(PoisonError::into_inner) = usage;
    }

    fn average(&self) -> AttributedMemory {
        let (mut average, nodes) = (AttributedMemory::default(), self.0.len() as u64);
        for row in &*self.0 {
            let usage = row.lock().unwrap_or_else(PoisonError::into_inner);
            average.data_bytes += usage.data_bytes / nodes;
            average.buffer_bytes += usage.buffer_bytes / nodes;
        }
        average
    }
}

/// A jemalloc arena, which has its own allocation statistics.
#[derive(Clone, Copy, Debug)]
pub struct Arena(u32);

impl Arena {
    /// Creates an arena, or returns `None` if jemalloc cannot.
    pub fn create() -> Option<Arena> {
        b"arenas.create\0".name().read().ok().map(Arena)
    }

    /// Makes the calling thread allocate from this arena.
    fn bind_thread(self) {
        // On failure the node merely underreports its memory usage.
        let _ = b"thread.arena\0".name().write(self.0);
    }

    /// Reads the statistic `stats.arenas.<index>.<name>`, or returns 0 if it is unavailable.
    fn stat(self, statistic: &str) -> u64 {
        let name = format!("stats.arenas.{}.{statistic}\0", self.0);
        let count: Result<usize, _> = name.as_bytes().name().read();
        count.map_or(0, |count| count as u64)
    }
}

impl SystemProcess {
    /// Creates the process view for the node at `index`. Must be called on the node thread, which
    /// it binds to `arena`.
    pub fn for_node(
        logging: Logging,
        arena: Option<Arena>,
        usage: UsageTable,
        index: usize,
        descriptors: DescriptorBudget,
    ) -> Self {
        let descriptors = Cell::new(descriptors);
        let (nodes, sample) = (usage.0.len(), Cell::new(None));
        let process = SystemProcess {
            logging,
            arena,
            nodes,
            usage,
            index,
            sample,
            descriptors,
            siblings: None,
        };
        process.thread_start_hook()();
        process
    }

    /// Returns a thread start hook that binds the thread to the node's arena, so that data loaded
    /// by a background thread (such as a snapshot) counts toward `used_memory`.
    pub fn thread_start_hook(&self) -> impl Fn() + Send + Sync + use<> {
        let arena = self.arena;
        move || arena.into_iter().for_each(Arena::bind_thread)
    }

    fn measure_memory(&self) -> MemoryUse {
        let allocated = self.allocated_bytes();
        let total = total_bytes();
        if let Some(arena) = self.arena {
            let resident = arena.stat("resident");
            return MemoryUse {
                allocated,
                active: arena.stat("pactive") * *PAGE_BYTES,
                resident,
                rss: if self.nodes == 1 { rss_bytes() } else { resident },
                total,
            };
        }
        let bytes = |read: Result<usize, _>| read.map_or(0, |bytes: usize| bytes as u64);
        MemoryUse {
            allocated,
            active: bytes(stats::active::read()),
            resident: bytes(stats::resident::read()),
            rss: rss_bytes(),
            total,
        }
    }
}

/// A measurement, which takes far longer than the `INFO` that reports it.
#[derive(Clone, Copy, Debug)]
struct MemorySample {
    memory: MemoryUse,
    taken_at: Instant,
    /// The [`thread_balance`] of the node thread.
    balance: i64,
}

/// The bytes that this thread has allocated, less those that it has freed.
fn thread_balance() -> i64 {
    thread_local! {
        static ALLOCATED_BYTES: Option<thread::ThreadLocal<u64>> = thread::allocatedp::read().ok();
    }
    let allocated = ALLOCATED_BYTES.with(|counter| counter.map_or(0, thread::ThreadLocal::get));
    allocated.wrapping_sub(purge::freed_bytes()).cast_signed()
}

impl Process for SystemProcess {
    fn memory(&self) -> MemoryUse {
        let (now, balance) = (Instant::now(), thread_balance());
        let is_current = |it: &MemorySample| {
            now - it.taken_at < SAMPLE_LIFETIME && it.balance.abs_diff(balance) < SAMPLE_DRIFT_BYTES
        };
        let sample = self.sample.get().filter(is_current).unwrap_or_else(|| MemorySample {
            memory: self.measure_memory(),
            taken_at: now,
            balance,
        });
        self.sample.set(Some(sample));
        sample.memory
    }

    fn allocated_bytes(&self) -> u64 {
        // Advancing the epoch refreshes jemalloc's statistics; on failure they are only stale.
        let _ = epoch::advance();
        match self.arena {
            Some(arena) => arena.stat("small.allocated") + arena.stat("large.allocated"),
            None => stats::allocated::read().map_or(0, |bytes| bytes as u64),
        }
    }

    fn memory_share(&self) -> quoris_shard::ProcessMemory {
        let _ = epoch::advance();
        let bytes = |read: Result<usize, _>| read.map_or(0, |bytes: usize| bytes as u64);
        // Untouched pages take no physical memory. Only those of sled are sure to stay untouched.
        let untouched = bytes(stats::resident::read())
            .saturating_sub(read_kilobytes("/proc/self/status", "RssAnon:") * 1024)
            .min(UNTOUCHED_PROCESS_BYTES + UNTOUCHED_NODE_BYTES * self.nodes as u64);
        let active = bytes(stats::active::read()).saturating_sub(untouched);
        // Freed memory stays mapped for a while. It is fragmented, so only half counts.
        let reusable = (bytes(stats::mapped::read()) + bytes(stats::retained::read()))
            .saturating_sub(active + untouched);
        let capacity_under = |resource, field| {
            let limit = getrlimit(resource).current?;
            let mapped = read_kilobytes("/proc/self/status", field) * 1024;
            // The reserve is larger than for physical memory: one failed mapping aborts the
            // process.
            let overhead = mapped.saturating_sub(active + reusable / 2);
            Some((limit - limit / 4).saturating_sub(overhead))
        };
        // Above `memory.high`, the kernel stalls the process instead of ending it.
        let physical = [physical_limit(&["memory.max", "memory.high"]).map(physical_capacity)];
        let mapped =
            [capacity_under(Resource::As, "VmSize:"), capacity_under(Resource::Data, "VmData:")];
        let capacity = physical.into_iter().chain(mapped).flatten().min();
        purge::check(capacity.unwrap_or(u64::MAX), active);
        quoris_shard::ProcessMemory {
            capacity_bytes: capacity.map_or(u64::MAX, |capacity| capacity / self.nodes as u64),
            used_bytes: active / self.nodes as u64,
            allocated_bytes: bytes(stats::allocated::read()).saturating_sub(untouched)
                / self.nodes as u64,
        }
    }

    fn memory_guard(&self) -> Option<quoris_shard::MemoryGuard> {
        Some(memory_guard::check)
    }

    fn average_usage(&self, local: AttributedMemory) -> AttributedMemory {
        self.usage.set(self.index, local);
        self.usage.average()
    }

    fn cpu(&self) -> CpuUse {
        let (thread_user, thread_system) = cpu_times(CALLING_THREAD);
        // Background threads cannot be attributed to a node, so with several nodes only the node
        // thread is counted.
        let is_shared = self.nodes > 1;
        let (user, system) =
            if is_shared { (thread_user, thread_system) } else { cpu_times(libc::RUSAGE_SELF) };
        CpuUse { user, system, thread_user, thread_system }
    }

    fn id(&self) -> u32 {
        std::process::id()
    }

    fn os_description(&self) -> String {
        static DESCRIPTION: LazyLock<String> = LazyLock::new(|| {
            let line = |path| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
            let [name, release] =
                ["/proc/sys/kernel/ostype", "/proc/sys/kernel/osrelease"].map(line);
            format!("{name} {release} {}", std::env::consts::ARCH)
        });
        DESCRIPTION.clone()
    }

    fn executable(&self) -> String {
        static PATH: LazyLock<String> = LazyLock::new(|| {
            std::env::current_exe()
                .map_or_else(|_| String::new(), |path| path.display().to_string())
        });
        PATH.clone()
    }

    fn allocator(&self) -> &'static str {
        "jemalloc"
    }

    fn allocator_report(&self) -> Option<String> {
        // Advancing the epoch refreshes jemalloc's statistics; on failure they are only stale.
        let _ = epoch::advance();
        let mut report = format!("jemalloc {}\n", version::read().unwrap_or_default());
        let _ = writeln!(report, "arenas: {}", arenas::narenas::read().unwrap_or(0));
        for (name, bytes) in [
            ("allocated", stats::allocated::read()),
            ("active", stats::active::read()),
            ("metadata", stats::metadata::read()),
            ("resident", stats::resident::read()),
            ("mapped", stats::mapped::read()),
            ("retained", stats::retained::read()),
        ] {
            let _ = writeln!(report, "{name}: {} bytes", bytes.unwrap_or(0));
        }
        Some(report)
    }

    fn set_compacting_allocation(&self, is_on: bool) {
        // The thread cache returns the most recently freed block, whereas the arena fills its
        // oldest page that has room. A failure only makes defragmentation ineffective.
        let _ = b"thread.tcache.enabled\0".name().write(!is_on);
        self.sample.take();
    }

    fn purge(&self) {
        purge::purge();
        self.sample.take();
    }

    fn purge_if_needed(&self) {
        if purge::is_check_due() {
            self.memory_share();
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the caller intends to block the node thread")]
    fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn reserve_clients(&self, requested: usize) -> usize {
        self.descriptors.update(|budget| budget.with_maxclients(requested));
        self.descriptors.get().clients.min(requested)
    }

    fn client_capacity(&self, peers: usize) -> usize {
        self.descriptors.get().clients_with_peers(peers)
    }

    fn unauthenticated_reserve(&self) -> usize {
        self.descriptors.get().unauthenticated
    }

    fn siblings(&self) -> Option<Siblings> {
        self.siblings.clone()
    }

    fn handoff_queue_len(&self) -> usize {
        self.descriptors.get().handoffs.max(1)
    }

    fn set_log_level(&self, level: LogLevel) {
        self.logging.set_level(level);
    }

    fn exports_traces(&self) -> bool {
        self.logging.export_queue().is_some()
    }

    fn export_trace(&self, trace: Trace) {
        if let Some(queue) = self.logging.export_queue() {
            queue.push_trace(trace);
        }
    }
}

/// The usable bytes of a limit on physical memory. An eighth is reserved for the log, snapshots and
/// fragmentation.
fn physical_capacity(limit: u64) -> u64 {
    limit - limit / 8
}

/// The memory of the machine, or the limit of the process's cgroup if that is lower. `files` are
/// those of cgroup v2 that count.
pub(crate) fn physical_limit(files: &[&str]) -> Option<u64> {
    let machine_limit =
        Some(read_kilobytes("/proc/meminfo", "MemTotal:") * 1024).filter(|bytes| *bytes > 0);
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    machine_limit.into_iter().chain(cgroup_limit(&groups, Path::new("/sys/fs/cgroup"), files)).min()
}

/// The lowest memory limit of the cgroups in `groups` (the text of `/proc/self/cgroup`) and of
/// their ancestors, for cgroup v2 and v1.
fn cgroup_limit(groups: &str, root: &Path, v2_files: &[&str]) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (mount, files) = match controllers {
            "" => (root.to_owned(), v2_files),
            "memory" => (root.join("memory"), &["memory.limit_in_bytes"][..]),
            _ => return None,
        };
        let dirs = Path::new(group).ancestors().map(|ancestor| mount.join(ancestor));
        let paths = dirs.flat_map(|dir| files.iter().map(move |file| dir.join(file)));
        paths.filter_map(|path| fs::read_to_string(path).ok()?.trim().parse().ok()).min()
    });
    limits.min()
}

#[expect(unsafe_code, reason = "the page size of rustix crashes under Valgrind")]
fn rss_bytes() -> u64 {
    // The kernel formats this file much faster than `status`. Opening it costs more than reading it.
    static STATM: LazyLock<Option<fs::File>> =
        LazyLock::new(|| fs::File::open("/proc/self/statm").ok());
    let mut buffer = [0; 160];
    let len = STATM.as_ref().and_then(|file| file.read_at(&mut buffer, 0).ok());
    let text = str::from_utf8(&buffer[..len.unwrap_or(0)]).unwrap_or_default();
    let pages = text.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
    // SAFETY: `sysconf` has no preconditions.
    pages.unwrap_or(0) * unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as u64
}

/// The memory of the machine when it was first requested, as Redis reports it.
fn total_bytes() -> u64 {
    static BYTES: LazyLock<u64> =
        LazyLock::new(|| read_kilobytes("/proc/meminfo", "MemTotal:") * 1024);
    *BYTES
}

/// Returns the value of `name` in a file of `name: number kB` lines, or 0 if it is missing.
pub(crate) fn read_kilobytes(path: &str, name: &str) -> u64 {
    let text = fs::read_to_string(path).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|rest| rest.split_ascii_whitespace().next());
    number.and_then(|number| number.parse().ok()).unwrap_or(0)
}

#[cfg(target_os = "linux")]
const CALLING_THREAD: libc::c_int = libc::RUSAGE_THREAD;
#[cfg(not(target_os = "linux"))]
const CALLING_THREAD: libc::c_int = libc::RUSAGE_SELF;

/// Returns the user and system CPU time of the process or the calling thread.
#[expect(unsafe_code, reason = "rustix has no getrusage")]
fn cpu_times(who: libc::c_int) -> (Duration, Duration) {
    // SAFETY: the structure consists of integers, and the call writes only to it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(who, &raw mut usage);
        usage
    };
    let duration =
        |time: libc::timeval| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000);
    (duration(usage.ru_utime), duration(usage.ru_stime))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_size_is_that_of_jemalloc() {
        let slab_bytes: usize = b"arenas.bin.0.slab_size\0".name().read().expect("there is a bin");
        assert_eq!(slab_bytes as u64, *PAGE_BYTES, "a slab of the smallest size class is one page");
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_counts() {
        let root = tempfile::tempdir().expect("a temp directory");
        fs::create_dir_all(root.path().join("a/b")).expect("the directory is writable");
        for (file, limit) in [
            ("a/memory.max", "900\n"),
            ("a/memory.high", "700\n"),
            ("a/b/memory.max", "800\n"),
            ("a/b/memory.high", "max\n"),
        ] {
            fs::write(root.path().join(file), limit).expect("the directory is writable");
        }
        let limit = |files| cgroup_limit("0::/a/b\n", root.path(), files);
        assert_eq!(limit(&["memory.max"]), Some(800));
        assert_eq!(limit(&["memory.max", "memory.high"]), Some(700));
    }

    #[test]
    fn reads_resident_set_size() {
        assert!(rss_bytes() > 0 && total_bytes() > rss_bytes());
        assert_eq!(read_kilobytes("/proc/self/status", "NoSuchThing:"), 0);
    }
}
