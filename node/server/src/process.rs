//! The process that a node in production runs in.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::time::Duration;

use quoris_config::LogLevel;
use quoris_gateway::observe::traces::Trace;
use quoris_gateway::process::{CpuUse, DiskUse, MemoryUse, Process};
use rustix::process::{Resource, getrlimit};

use crate::descriptors::DescriptorBudget;
use crate::logging::Logging;

/// What jemalloc counts active memory in.
const PAGE_BYTES: u64 = 4096;

/// A process on Linux, whose allocator is jemalloc.
#[derive(Clone, Debug)]
pub struct SystemProcess {
    logging: Logging,
    /// Where the node's memory is from, so that what belongs to the process, or to other nodes in it, does
    /// not count towards its `maxmemory`.
    arena: Option<Arena>,
    /// How many nodes there are in the process.
    nodes: usize,
    pub(crate) descriptors: DescriptorBudget,
}

/// A part of the allocator that counts for itself.
#[derive(Clone, Copy, Debug)]
pub struct Arena(u32);

impl Arena {
    /// One that nobody uses; nothing if the allocator has no more.
    pub fn create() -> Option<Arena> {
        use tikv_jemalloc_ctl::{Access as _, AsName as _};
        b"arenas.create\0".name().read().ok().map(Arena)
    }

    /// Lets what this thread allocates come from here.
    fn enter(self) {
        use tikv_jemalloc_ctl::{Access as _, AsName as _};
        // If it cannot be, the node's figures are too small, and nothing else is wrong.
        let _ = b"thread.arena\0".name().write(self.0);
    }

    /// One of its figures.
    fn count(self, what: &str) -> u64 {
        use tikv_jemalloc_ctl::{Access as _, AsName as _};
        let name = format!("stats.arenas.{}.{what}\0", self.0);
        let count: Result<usize, _> = name.as_bytes().name().read();
        count.map_or(0, |count| count as u64)
    }
}

impl SystemProcess {
    /// What a node whose thread is the calling one says of the process, which runs as many `nodes` and
    /// whose log is `logging`.
    pub fn of_node(
        logging: Logging,
        arena: Option<Arena>,
        nodes: usize,
        descriptors: DescriptorBudget,
    ) -> Self {
        let process = SystemProcess { logging, arena, nodes, descriptors };
        process.adopt_thread()();
        process
    }

    /// What a thread has to call whose allocations are the node's: data that it reads from a snapshot
    /// counts towards `maxmemory` like any other.
    pub fn adopt_thread(&self) -> impl Fn() + Send + Sync + use<> {
        let arena = self.arena;
        move || arena.into_iter().for_each(Arena::enter)
    }
}

impl Process for SystemProcess {
    fn memory(&self) -> MemoryUse {
        use tikv_jemalloc_ctl::stats;
        let allocated = self.allocated();
        let total = kilobytes("/proc/meminfo", "MemTotal:") * 1024;
        if let Some(arena) = self.arena {
            let resident = arena.count("resident");
            return MemoryUse {
                allocated,
                active: arena.count("pactive") * PAGE_BYTES,
                resident,
                rss: if self.nodes == 1 { rss() } else { resident },
                total,
            };
        }
        let bytes = |read: Result<usize, _>| read.map_or(0, |bytes: usize| bytes as u64);
        MemoryUse {
            allocated,
            active: bytes(stats::active::read()),
            resident: bytes(stats::resident::read()),
            rss: rss(),
            total,
        }
    }

    fn allocated(&self) -> u64 {
        use tikv_jemalloc_ctl::{epoch, stats};
        // The figures are those of the last advance; without one they are merely older.
        let _ = epoch::advance();
        match self.arena {
            Some(arena) => arena.count("small.allocated") + arena.count("large.allocated"),
            None => stats::allocated::read().map_or(0, |bytes| bytes as u64),
        }
    }

    fn available(&self) -> u64 {
        use tikv_jemalloc_ctl::{epoch, stats};
        let _ = epoch::advance();
        let bytes = |read: Result<usize, _>| read.map_or(0, |bytes: usize| bytes as u64);
        let active = bytes(stats::active::read());
        // jemalloc keeps the address space of freed memory. It is fragmented, so only half counts.
        let reusable =
            (bytes(stats::mapped::read()) + bytes(stats::retained::read())).saturating_sub(active);
        let left_of = |resource, field| {
            let limit = getrlimit(resource).current?;
            let mapped = kilobytes("/proc/self/status", field) * 1024;
            // The reserve is larger than for physical memory: one failed mapping aborts the process.
            Some((limit - limit / 4).saturating_sub(mapped.saturating_sub(reusable / 2)))
        };
        let machine = Some(kilobytes("/proc/meminfo", "MemTotal:") * 1024).filter(|it| *it > 0);
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let container = cgroup_limit(&groups, Path::new("/sys/fs/cgroup"));
        let physical = [machine, container].map(|limit| Some(left_below(limit?, active)));
        let mapped = [left_of(Resource::As, "VmSize:"), left_of(Resource::Data, "VmData:")];
        let left = physical.into_iter().chain(mapped).flatten().min();
        left.map_or(u64::MAX, |left| left / self.nodes as u64)
    }

    fn cpu(&self) -> CpuUse {
        let (thread_user, thread_system) = ticks("/proc/thread-self/stat");
        // The other threads are not told apart by their nodes.
        let is_shared = self.nodes > 1;
        let whole = if is_shared { "/proc/thread-self/stat" } else { "/proc/self/stat" };
        let (user, system) = ticks(whole);
        CpuUse { user, system, thread_user, thread_system }
    }

    fn disk(&self, directory: &Path) -> Option<DiskUse> {
        disk_under(directory)
    }

    fn id(&self) -> u32 {
        std::process::id()
    }

    fn system(&self) -> String {
        let line = |path| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        let (name, release) = (line("/proc/sys/kernel/ostype"), line("/proc/sys/kernel/osrelease"));
        format!("{name} {release} {}", std::env::consts::ARCH)
    }

    fn executable(&self) -> String {
        std::env::current_exe().map_or_else(|_| String::new(), |path| path.display().to_string())
    }

    fn allocator(&self) -> &'static str {
        "jemalloc"
    }

    fn allocator_report(&self) -> Option<String> {
        use tikv_jemalloc_ctl::{arenas, epoch, stats, version};
        // The figures are those of the last advance; without one they are merely older.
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

    fn allocate_tightly(&self, is_on: bool) {
        use tikv_jemalloc_ctl::{Access as _, AsName as _};
        // The thread's cache hands out what was freed last, the arena a place in its oldest page that has
        // one. If it cannot be, nothing is gained and nothing is wrong.
        let _ = b"thread.tcache.enabled\0".name().write(!is_on);
    }

    fn purge(&self) {
        use tikv_jemalloc_ctl::{Access as _, AsName as _, arenas};
        let count = arenas::narenas::read().unwrap_or(0);
        for arena in 0..count {
            // Pages that may not be kept at all are given back at once. An arena that nobody has
            // used refuses, and has none.
            let name = format!("arena.{arena}.dirty_decay_ms\0");
            let decay = name.as_bytes().name();
            let kept: Result<isize, _> = decay.read();
            if let Ok(kept) = kept
                && decay.write(0_isize).is_ok()
            {
                let _ = decay.write(kept);
            }
        }
    }

    #[expect(clippy::disallowed_methods, reason = "to stop the node's thread is the purpose")]
    fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn clients_possible(&self, wanted: usize) -> usize {
        self.descriptors.with_maxclients(wanted).clients.min(wanted)
    }

    fn unauthenticated_reserve(&self) -> usize {
        self.descriptors.unauthenticated
    }

    fn set_log_level(&self, level: LogLevel) {
        self.logging.set_level(level);
    }

    fn takes_traces(&self) -> bool {
        self.logging.feed().is_some()
    }

    fn take_trace(&self, trace: Trace) {
        if let Some(feed) = self.logging.feed() {
            feed.trace(trace);
        }
    }
}

/// Bytes left below a limit on physical memory. An eighth is reserved for the log, snapshots and fragmentation.
fn left_below(limit: u64, used: u64) -> u64 {
    (limit - limit / 8).saturating_sub(used)
}

/// The lowest memory limit of the cgroups in `groups` (the text of `/proc/self/cgroup`) and of their
/// ancestors, for cgroup v2 and v1.
fn cgroup_limit(groups: &str, root: &Path) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (mount, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let read = |group| fs::read_to_string(mount.join(group).join(file)).ok();
        Path::new(group).ancestors().filter_map(|it| read(it)?.trim().parse().ok()).min()
    });
    limits.min()
}

fn rss() -> u64 {
    kilobytes("/proc/self/status", "VmRSS:") * 1024
}

fn disk_under(directory: &Path) -> Option<DiskUse> {
    let disk = rustix::fs::statvfs(directory).ok()?;
    let bytes = |blocks| disk.f_frsize * blocks;
    Some(DiskUse { total: bytes(disk.f_blocks), free: bytes(disk.f_bavail) })
}

/// The number behind `name` in a file of `name: number kB` lines.
fn kilobytes(path: &str, name: &str) -> u64 {
    let text = fs::read_to_string(path).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|rest| rest.split_ascii_whitespace().next());
    number.and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Linux counts processor time in hundredths of a second for every program.
const TICK: Duration = Duration::from_millis(10);

/// User and system time in a `stat` file.
fn ticks(path: &str) -> (Duration, Duration) {
    let text = fs::read_to_string(path).unwrap_or_default();
    ticks_of(&text).unwrap_or_default()
}

/// The name of the program, in brackets, may hold anything; twelve fields behind it are the times.
fn ticks_of(stat: &str) -> Option<(Duration, Duration)> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace().skip(11);
    let mut time = || Some(TICK * fields.next()?.parse::<u32>().ok()?);
    Some((time()?, time()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_found_behind_any_name() {
        let stat = "1 (a b) c) S 0 1 1 0 -1 4194560 9 8 7 6 250 31 5 4 20 0 1 0 5";
        let expected = (Duration::from_millis(2500), Duration::from_millis(310));
        assert_eq!(ticks_of(stat), Some(expected));
        assert_eq!(ticks_of(""), None);
    }

    #[test]
    fn this_process_has_memory() {
        assert!(kilobytes("/proc/self/status", "VmRSS:") > 0);
        assert_eq!(kilobytes("/proc/self/status", "NoSuchThing:"), 0);
    }

    #[test]
    fn its_disk_has_a_size() {
        let disk = disk_under(&std::env::temp_dir()).expect("there is one");
        assert!(disk.free <= disk.total && disk.total > 0, "{disk:?}");
        assert_eq!(disk_under(Path::new("/no/such/directory")), None);
    }
}
