//! The shard's implementation of [`ShardService`].
//!
//! # Path of a write
//!
//! 1. It joins the open [`batch`], after [`admission`] if it may allocate much memory.
//! 2. [`group_commit`] decides when the batch is proposed as one log entry.
//! 3. When the entry has been committed, [`apply`] runs its commands and writes their replies. If
//!    it has not, [`failure`] rejects them. Nothing is retried on a client's behalf.
//! 4. Its [`effects`] invalidate [watched keys](watch) and serve [blocked clients](blocking).
//!
//! A batch with [`scripts`] is executed between steps 2 and 3.

mod admission;
mod apply;
mod batch;
mod blocking;
mod effects;
mod failure;
mod group_commit;
mod leadership;
mod proposal_timeout;
mod reads;
mod replies;
mod scripts;
mod search;
mod sessions;
mod transactions;
mod watch;
mod writes;

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use quoris_bus::{Executing, FatalRequests, ForwardedId, Work};
use quoris_cluster::SyncPacing;
use quoris_consensus::{Activity, OutcomeCallback};
use quoris_engine::acl::CommandCatalog;
use quoris_engine::scripting::ScriptHooks;
use quoris_engine::sessions::RequestMarker;
use quoris_env::SpawnBoxed as _;
use quoris_shard_api::{Call, CommandInfo, Frontend, ShardService, Writes as _};
use send_wrapper::SendWrapper;
use tokio::task::JoinSet;

pub use self::batch::REQUEST_BYTES_MAX;
use self::batch::{Item, PendingBatches};
use self::blocking::BlockedClients;
use self::group_commit::GroupCommit;
use self::scripts::{Control, ScriptState};
pub use self::search::{IndexError, IndexRead, IndexView};
pub use self::transactions::LockStats;
use self::transactions::TransactionState;
use self::watch::WatchTable;
use crate::accountant::Accountant;
use crate::engine_cell::EngineCell;
use crate::eviction::Eviction;
use crate::group::GroupCell;
use crate::migration::SlotHolds;
use crate::shard::Shard;
use crate::time::ShardClock;

type Batch<F> = batch::Batch<<F as Frontend>::Client, <F as Frontend>::ScriptCalls>;

/// Serves the requests of one frontend on a [`Shard`].
pub struct Service<F: Frontend> {
    shard: Rc<Shard>,
    // The components of the request path, held directly to save a pointer dereference.
    engine: Rc<EngineCell>,
    group: Rc<GroupCell>,
    clock: Rc<ShardClock>,
    accountant: Rc<Accountant>,
    eviction: Rc<Eviction>,
    holds: Rc<SlotHolds>,
    sync_pacing: Rc<SyncPacing>,

    frontend: Weak<F>,
    /// Indexed by [`CommandInfo::command_index`].
    commands: Box<[CommandInfo]>,
    /// The index of the internal command that sets a memory budget.
    budget_command: u16,
    /// The commands that will be proposed as the next log entry.
    open_batch: RefCell<Batch<F>>,
    /// Batches that have been proposed but not yet applied.
    pending_batches: RefCell<PendingBatches<F::Client, F::ScriptCalls>>,
    group_commit: GroupCommit,
    watches: RefCell<WatchTable>,
    blocked: BlockedClients<F::Client>,
    scripts: ScriptState,
    transactions: TransactionState,
    this: Weak<Self>,
    /// This node is the leader and a quorum has acknowledged its term.
    is_leader_confirmed: Cell<bool>,
}

/// The commands that a frontend accepts.
pub struct CommandSet {
    /// In the order of their indexes.
    pub commands: Box<[CommandInfo]>,
    /// The table of the same commands, used to resolve script calls and to check ACL rules.
    pub catalog: Rc<CommandCatalog>,
    /// Receives the calls of scripts, and runs their node commands.
    pub script_hooks: Option<Rc<dyn ScriptHooks>>,
}

impl<F: Frontend> ShardService<F::Client> for Service<F> {}

impl<F: Frontend> Service<F> {
    /// Creates the service of a shard whose group has not started. `frontend` must be alive from
    /// the first request until the group has stopped.
    pub fn new(shard: Rc<Shard>, frontend: Weak<F>, commands: CommandSet) -> Rc<Self> {
        let CommandSet { commands, catalog, script_hooks } = commands;
        let budget_command =
            catalog.number_of(admission::BUDGET_COMMAND).expect("the engine declares it");
        let scripts = ScriptState::new();
        scripts.attach(&mut shard.engine.borrow_mut(), catalog, script_hooks);
        let service = Rc::new_cyclic(|this| Service {
            engine: Rc::clone(&shard.engine),
            group: Rc::clone(&shard.group),
            clock: Rc::clone(&shard.clock),
            accountant: Rc::clone(&shard.accountant),
            eviction: Rc::clone(&shard.eviction),
            holds: Rc::clone(shard.migrations.holds()),
            sync_pacing: Rc::clone(&shard.cluster().gossip.sync_pacing),
            shard,
            frontend,
            commands,
            budget_command,
            open_batch: RefCell::default(),
            pending_batches: RefCell::default(),
            group_commit: GroupCommit::default(),
            watches: RefCell::default(),
            blocked: BlockedClients::default(),
            scripts,
            transactions: TransactionState::default(),
            this: this.clone(),
            is_leader_confirmed: Cell::new(false),
        });
        let weak_service = Rc::downgrade(&service);
        service.engine.borrow_mut().set_script_control(Rc::new(Control(weak_service.clone())));
        service.shard.clients.set(weak_service);
        service
    }

    /// Returns the callback for proposals that fail, to be passed to the shard's group.
    pub fn outcome_callback(self: &Rc<Self>) -> OutcomeCallback {
        let service = SendWrapper::new(Rc::downgrade(self));
        Arc::new(move |tag, outcome| {
            if let Some(service) = service.upgrade().filter(|it| it.frontend.strong_count() > 0) {
                service.shard.speculator.on_outcome(tag, outcome);
                service.fail_batch(tag, outcome);
            }
        })
    }

    /// Spawns the background tasks. The shard's group must have started.
    pub fn spawn_tasks(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn_boxed(Rc::clone(self).execute_script_batches());
        tasks.spawn_boxed(Rc::clone(self).time_out_blocked_clients());
        tasks.spawn_boxed(Rc::clone(self).retry_postponed_keys());
        tasks.spawn_boxed(Rc::clone(self).serve_idle_entries());
        tasks.spawn_boxed(Rc::clone(self).time_out_proposals());
        tasks.spawn_boxed(Rc::clone(self).watch_leadership());
        tasks.spawn_boxed(Rc::clone(self).tick_participant());
        let service = SendWrapper::new(Rc::downgrade(self));
        self.group.get().set_activity_check(move || match service.upgrade() {
            // A read-only script is aborted instead.
            Some(service) if !service.is_idle() => {
                if service.scripts.is_running() {
                    Activity::RunningScript
                } else {
                    Activity::Writing
                }
            }
            _ => Activity::Idle,
        });
    }

    #[inline]
    fn frontend(&self) -> Rc<F> {
        self.frontend.upgrade().expect("the frontend outlives the shard's group")
    }

    #[inline]
    fn command(&self, command_index: u16) -> &CommandInfo {
        &self.commands[command_index as usize]
    }

    fn fatal_requests(&self) -> &FatalRequests {
        self.shard.cluster().peers.fatal_requests()
    }

    fn begin_work(&self, work: Work) -> Executing<'_> {
        self.shard.cluster().peers.liveness().activity().execute(work)
    }

    /// See [`FatalRequests::set_running`].
    fn set_running(&self, request: Option<RequestMarker>) {
        let id = |RequestMarker { session, id, .. }| ForwardedId {
            session,
            client: id.client,
            number: id.number,
        };
        self.fatal_requests().set_running(request.map(id));
    }

    /// Describes an item of `batch` that belongs to `client`.
    #[inline]
    fn call<'a>(
        &'a self,
        batch: &'a Batch<F>,
        client: &'a Rc<F::Client>,
        item: &Item,
    ) -> Call<'a, F::Client> {
        let command = self.command(item.command_index);
        Call { client, command, kind: item.kind, args: batch.args(item), db: item.db }
    }
}
