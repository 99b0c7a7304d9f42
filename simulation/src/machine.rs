//! A simulated machine: a turmoil host that runs a node, with the disk and clocks that outlive the
//! node.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::io;
use std::path::Path;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quoris_bus::{Multiplexer, Work};
use quoris_commands::Server;
use quoris_consensus::APPLY_PANICKED;
use quoris_env::event_log::NoopEventLog;
use quoris_env::{
    Clock, DiskMonitor, Durability, Entropy, Env, Exit, Offload, SyncerFactory, ThreadSpawner,
};
use quoris_server::{Node, ProcessState};
use quoris_storage::{Compaction, DataDir, Disk, MemoryDisk, PendingSync, Syncer, open_meta};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::corruption::Corruption;
use crate::disk::{self, DATA_DIR, Mounts};
use crate::memory::{Memory, SimulatedProcess};
use crate::node_thread::NodeThread;
use crate::random::Random;
use crate::settings::NodeSettings;
use crate::transport::SimulatedTcp;

/// The wall clock time at the start of every run, in milliseconds since the Unix epoch.
pub const START_TIME_MS: u64 = 1_700_000_000_000;
/// The exit reason of a node that a poison command has crashed.
pub const ABORTED: &str = "aborted";
/// The injected latency of a disk that completes nothing until the latency changes.
pub const HUNG: Duration = Duration::from_millis(u64::MAX);
/// The maximum fsync latency of a healthy disk.
const SYNC_LATENCY_MAX_MS: u64 = 3;

/// The state of a machine, which persists across node restarts.
#[derive(Default)]
pub struct Machine {
    /// The turmoil host name.
    pub name: String,
    pub ip: String,
    /// Whether the node announces `name` instead of `ip`.
    pub announces_name: bool,
    pub transport: SimulatedTcp,
    pub disk: MemoryDisk,
    /// The network volume of all machines.
    pub shared_disk: MemoryDisk,
    /// The power fails after some more disk operations, which makes the node exit.
    pub is_losing_power: Cell<bool>,
    /// The injected disk corruption, if any.
    pub corruption: RefCell<Option<Corruption>>,
    /// Files were removed or rolled back, and the node has not started successfully since.
    pub has_lost_files: Cell<bool>,
    /// The injected latency of each log fsync, in milliseconds; 0 for a healthy disk.
    pub sync_latency_ms: Arc<AtomicU64>,
    /// Signals that all syncs have that latency, not only those of the log.
    pub disk_slowed: Rc<Notify>,
    /// The wall clock and the boot clock.
    pub clock: Rc<SimulatedClock>,
    /// The configuration for the next start.
    pub settings: RefCell<NodeSettings>,
    /// The newest cluster version that the installed release supports.
    pub supported_version: Cell<u32>,
    pub memory: Rc<Memory>,
    pub thread: NodeThread,
    /// Whether the node's process is running.
    pub is_up: Cell<bool>,
    /// How often the node has begun to start, including restarts within its process.
    pub start_count: Cell<u64>,
    /// Whether the machine stays off until the end of the run.
    pub is_lost: Cell<bool>,
    /// Why the node exited on its own; taken by the harness.
    pub exit_reason: RefCell<Option<String>>,
    /// Triggers a snapshot on the running node.
    pub snapshot_trigger: Rc<Notify>,
    /// Makes the running node execute a read of this duration.
    pub slow_reads: watch::Sender<Duration>,
}

impl Machine {
    /// Returns the node's gateway if it is running.
    pub fn running_server(&self) -> Option<Rc<Server>> {
        self.memory.server.borrow().upgrade().filter(|_| self.is_up.get())
    }

    /// Runs the node from power-on until it exits or the machine crashes. An exit that no injected
    /// disk fault explains fails the simulation.
    pub async fn run(self: Rc<Self>, rng: Random) -> turmoil::Result {
        let faults_before = self.disk.fault_count();
        let result = self.thread.run(Box::pin(self.run_node(rng))).await;
        let is_expected = matches!(result, Ok(Exit::Shutdown)) || self.is_losing_power.get();
        let reason =
            result.map_or_else(|error| format!("{error:#}"), |exit| exit.as_str().to_owned());
        if reason.contains(APPLY_PANICKED) {
            *self.exit_reason.borrow_mut() = Some(ABORTED.to_owned());
            return Ok(());
        }
        let corruption = self.corruption.take();
        let is_corrupt =
            corruption.is_some_and(|corruption| corruption.undo_after_exit(&self.disk));
        if self.has_lost_files.take() {
            disk::wipe(&self.disk);
        } else if self.disk.fault_count() == faults_before && !is_corrupt && !is_expected {
            return Err(
                format!("{} exited although its disk is healthy: {reason}", self.name).into()
            );
        }
        *self.exit_reason.borrow_mut() = Some(reason);
        Ok(())
    }

    async fn run_node(&self, rng: Random) -> Result<Exit, Box<dyn Error>> {
        self.clock.shared_error_ms.set(0);
        let env = self.open_env(rng)?;
        let has_multiplexer = self.settings.borrow().has_multiplexer;
        let multiplexer = has_multiplexer.then(|| Multiplexer::start(&task_spawner()));
        let simulated =
            SimulatedProcess { memory: self.memory.clone(), thread: self.thread.clone() };
        let mut process = ProcessState::new(Rc::new(simulated), multiplexer.transpose()?);
        loop {
            let host = if self.announces_name { &self.name } else { &self.ip };
            let config = self.settings.borrow().to_config(host);
            self.start_count.update(|count| count + 1);
            // A crash can leave the previous server in a reference cycle.
            self.memory.server.take();
            let node = Node::start_in_process(config, &env, &mut process).await?;
            self.has_lost_files.set(false);
            *self.memory.server.borrow_mut() = Rc::downgrade(node.server());
            let running = Rc::downgrade(node.server());
            let snapshots = spawn_local(take_snapshots(running, Rc::clone(&self.snapshot_trigger)));
            let raft_state = node.server().shard.try_group().map(|group| group.watch());
            let liveness = Arc::clone(node.server().shard.cluster().peers.liveness());
            let (mut durations, thread) = (self.slow_reads.subscribe(), self.thread.clone());
            let slow_reads = spawn_local(async move {
                while durations.changed().await.is_ok() {
                    let _executing = liveness.activity().execute(Work::Read);
                    thread.prolong_work(Arc::clone(&liveness), *durations.borrow());
                }
            });
            let exit = node.run().await;
            slow_reads.abort();
            snapshots.abort();
            let fault = raft_state.and_then(|state| state.borrow().fault.clone());
            if let Some(fault) = fault.filter(|_| exit == Exit::Failed) {
                return Err(fault.into());
            }
            if exit != Exit::Restart {
                return Ok(exit);
            }
        }
    }

    fn open_env(&self, mut rng: Random) -> Result<Env<SimulatedTcp>, Box<dyn Error>> {
        let disk: Arc<dyn Disk> =
            Arc::new(Mounts { local: self.disk.mount(), shared: self.shared_disk.clone() });
        let disk_monitor = DiskMonitor::default();
        let syncers = delayed_syncers(&self.sync_latency_ms, disk_monitor.clone(), rng.next_u64());
        spawn_local(sync_other_files(
            self.disk_slowed.clone(),
            self.sync_latency_ms.clone(),
            disk_monitor.clone(),
        ));
        let entropy = SeededEntropy(RefCell::new(rng));
        let data = DataDir::open_as_release(
            &disk,
            Path::new(DATA_DIR),
            entropy.next_id(),
            self.supported_version.get(),
        )?;
        data.replace_id_if_emptied(&*disk, entropy.next_id())?;
        let disk = disk_monitor.attach(disk, &data);
        let meta = open_meta(&disk, &data, Compaction::Inline)?;
        Ok(Env {
            transport: self.transport.on_thread(self.thread.clone()),
            disk,
            disk_monitor,
            meta: Arc::new(meta),
            data: Rc::new(data),
            clock: self.clock.clone(),
            entropy: Rc::new(entropy),
            event_log: Rc::new(NoopEventLog),
            syncers,
            offload: Offload::Inline,
            watchdog_spawner: Some(task_spawner()),
            limits: self.settings.borrow().limits,
        })
    }
}

/// Runs each would-be thread as a task, which a stall of the node thread does not affect.
fn task_spawner() -> ThreadSpawner {
    Arc::new(|_name, task| {
        tokio::spawn(task);
        Ok(())
    })
}

async fn take_snapshots(node: Weak<Server>, trigger: Rc<Notify>) {
    loop {
        trigger.notified().await;
        let Some(node) = node.upgrade() else { return };
        let group = node.shard.try_group().map(|group| group.clone());
        // A node that is starting or stopping has no Raft group.
        if let Some(group) = group {
            let _ = group.trigger_snapshot().await;
        }
    }
}

/// Creates syncers that write and fsync after a simulated delay, like background threads, so that
/// appends and crashes can happen in between.
fn delayed_syncers(
    sync_latency_ms: &Arc<AtomicU64>,
    monitor: DiskMonitor,
    seed: u64,
) -> SyncerFactory {
    let (sync_latency_ms, seed) = (Arc::clone(sync_latency_ms), Arc::new(AtomicU64::new(seed)));
    Arc::new(move |durability: Durability| -> io::Result<Syncer> {
        let executor = || {
            let rng = Random::new(seed.fetch_add(1, Ordering::Relaxed));
            delayed_executor(Arc::clone(&sync_latency_ms), monitor.clone(), rng)
        };
        Ok(if durability == Durability::Always {
            Syncer::external(executor())
        } else {
            Syncer::external_on_demand(executor(), executor())
        })
    })
}

/// Starts a task that runs jobs in order, and returns the function that submits one. An I/O takes
/// `latency_ms`, or a random time while that is 0.
fn delayed_executor(
    latency_ms: Arc<AtomicU64>,
    monitor: DiskMonitor,
    mut rng: Random,
) -> impl Fn(PendingSync) {
    let (jobs, mut receiver) = mpsc::unbounded_channel::<PendingSync>();
    // Not a local task, because a stall of the node thread does not stop a sync.
    tokio::spawn(async move {
        while let Some(job) = receiver.recv().await {
            let mut batch = vec![job];
            if batch[0].needs_io() {
                let _operation = monitor.begin();
                while Duration::from_millis(latency_ms.load(Ordering::Relaxed)) == HUNG {
                    sleep(Duration::from_millis(SYNC_LATENCY_MAX_MS)).await;
                }
                let latency_ms = match latency_ms.load(Ordering::Relaxed) {
                    0 => rng.below(SYNC_LATENCY_MAX_MS + 1),
                    injected_ms => injected_ms,
                };
                sleep(Duration::from_millis(latency_ms)).await;
                while let Ok(job) = receiver.try_recv() {
                    batch.push(job);
                }
            }
            PendingSync::run(batch);
        }
    });
    // Sending fails only after the node has stopped.
    move |job| drop(jobs.send(job))
}

/// A machine's clocks, which deviate from simulated time by an injected offset and drift.
#[derive(Default)]
pub struct SimulatedClock {
    /// The offset of the wall clock; negative if it is behind.
    pub offset_ms: Cell<i64>,
    /// An additional error that all machines have. It is corrected before the process starts.
    pub shared_error_ms: Cell<i64>,
    /// The drift of the boot clock in parts per thousand; negative if it runs slow.
    drift: Cell<i32>,
    /// Simulated time and boot time when the drift last changed.
    drift_changed_at: Cell<(Duration, Duration)>,
}

impl SimulatedClock {
    /// Changes the rate of the boot clock at simulated time `now`, without a step.
    pub fn set_drift(&self, now: Duration, thousandths: i32) {
        self.drift_changed_at.set((now, self.boot_time_at(now)));
        self.drift.set(thousandths);
    }

    fn boot_time_at(&self, now: Duration) -> Duration {
        let (changed_at, boot_time) = self.drift_changed_at.get();
        boot_time
            + now.saturating_sub(changed_at) * 1000_u32.saturating_add_signed(self.drift.get())
                / 1000
    }
}

impl Clock for SimulatedClock {
    fn unix_ms(&self) -> u64 {
        let elapsed_ms = turmoil::sim_elapsed().unwrap_or_default().as_millis() as u64;
        (START_TIME_MS + elapsed_ms)
            .saturating_add_signed(self.offset_ms.get() + self.shared_error_ms.get())
    }

    fn boot_time(&self) -> Duration {
        self.boot_time_at(turmoil::sim_elapsed().unwrap_or_default())
    }
}

/// Entropy derived from the seed of the run.
struct SeededEntropy(RefCell<Random>);

impl Entropy for SeededEntropy {
    fn next_u64(&self) -> u64 {
        self.0.borrow_mut().next_u64()
    }
}

/// Stands in for the syncs of other files on a slow disk. The real ones, such as that of a disk
/// probe, complete at once, because a simulated call cannot block.
async fn sync_other_files(
    disk_slowed: Rc<Notify>,
    latency_ms: Arc<AtomicU64>,
    monitor: DiskMonitor,
) {
    loop {
        disk_slowed.notified().await;
        let latency = latency_ms.load(Ordering::Relaxed);
        while latency > 0 && latency_ms.load(Ordering::Relaxed) == latency {
            let _operation = monitor.begin();
            sleep(Duration::from_millis(latency)).await;
        }
    }
}
