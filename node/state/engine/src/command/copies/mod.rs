//! The keys of a transaction across shards, as its gateway runs commands on them.
//!
//! The gateway's engine has a copy of each small value. A large value stays on its shard, and is
//! *remote*: the engine has only a placeholder, and its commands are [sent to the shard](remote).
//! A remote key always exists. It becomes an ordinary copy when it is deleted or overwritten.
//!
//! Each key expires by the clock of its shard. A command therefore runs at the time at which that
//! shard has locked its key, so that a TTL starts on the clock that ends it.

mod remote;

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};

use quoris_resp::Writer;

use crate::command::context::ReadCx;
use crate::command::scripting::rejections::NOT_ALLOWED;
use crate::command::spec::KeyAccess;
use crate::command::{Args, Command, Run};
use crate::error::Result;

/// A key and its [copy](crate::commands::copies).
#[derive(Clone, Debug, Default)]
pub struct CopiedKey<B> {
    pub db: u16,
    pub name: B,
    /// Empty if the key is missing or remote.
    pub copy: B,
    /// The memory of its value, if that has stayed on its shard.
    pub remote_bytes: Option<usize>,
    pub may_change: bool,
    /// Identifies its shard in a [`RemoteCall`].
    pub shard: usize,
    /// The time of its shard when it was locked.
    pub time_ms: u64,
}

/// A command that reproduces an effect of the commands that have run.
#[derive(Debug)]
pub struct Change {
    /// The index of a key that it writes, or `None` if it publishes a message.
    pub key: Option<usize>,
    pub command: Vec<u8>,
    /// By how many bytes of memory the key has grown. Negative if it has shrunk.
    pub growth_bytes: i64,
}

/// A command for the leader of a remote key, which runs it with
/// [`Scratch::run_call`](crate::transactions::Scratch::run_call).
#[derive(Debug)]
pub struct RemoteCall {
    pub shard: usize,
    /// A [`CommandList`](super::list::CommandList): a `QUORIS.STORE` for each key that the leader must
    /// not take from its shard, in ascending order, and then the command.
    pub commands: Vec<u8>,
    pub time_ms: u64,
    pub in_script: bool,
}

/// The node on which commands run on copies.
pub trait CopyHost {
    /// Waits for the response to a call. Returns `None` if the transaction has ended.
    fn call(&self, call: RemoteCall) -> Option<Vec<u8>>;

    /// Ends the running script, if there is one.
    fn stop_script(&self);
}

/// Why the results of the commands must be discarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Abandonment {
    /// A call has failed, or a command that may be declined needs more than the copies.
    Declined,
    /// They must run again with copies of the remote keys at these indexes.
    NeedsCopies(Vec<usize>),
}

/// The engine with the copies and the placeholders, in one database.
pub(crate) trait LocalKeys {
    fn view<T>(&self, read: impl FnOnce(&ReadCx<'_>) -> T) -> T;

    /// Runs a command at `time_ms`. After an error, the caller replaces what it has written.
    fn run(
        &mut self,
        time_ms: u64,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result;
}

impl LocalKeys for &ReadCx<'_> {
    fn view<T>(&self, read: impl FnOnce(&ReadCx<'_>) -> T) -> T {
        read(self)
    }

    fn run(
        &mut self,
        now_ms: u64,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let Run::Read(handler) = command.run else { return Err(NOT_ALLOWED) };
        let rng = self.rng.clone();
        handler(&ReadCx { now_ms, expiry_cutoff_ms: now_ms, rng, ..**self }, args, reply)
    }
}

struct Key {
    db: u16,
    name: Vec<u8>,
    shard: usize,
    time_ms: u64,
    is_remote: Cell<bool>,
    /// Its memory on its shard, after the remote writes.
    bytes: Cell<usize>,
    /// The calls of the current script.
    call_count: Cell<usize>,
}

/// A key of a command: its index in [`Copies::keys`], and how it is used.
type KeyUse = (usize, KeyAccess);

pub(crate) struct Copies {
    /// In the order of their databases and names.
    keys: Vec<Key>,
    /// The time of commands without keys.
    default_time_ms: u64,
    /// The most that a remote value may have for a script with many calls to get a copy instead.
    spare_bytes: usize,
    host: Option<Rc<dyn CopyHost>>,
    script_time_ms: Cell<u64>,
    /// The current commands could also run on the leader of their shard.
    pub(crate) may_decline: Cell<bool>,
    pub(crate) abandonment: RefCell<Option<Abandonment>>,
    pub(crate) remote_writes: RefCell<Vec<Change>>,
}

impl Copies {
    /// `bytes_of` returns the memory of a copy. The commands may allocate `budget_bytes`.
    pub(crate) fn new<B: AsRef<[u8]>>(
        keys: &[CopiedKey<B>],
        bytes_of: impl Fn(&CopiedKey<B>) -> usize,
        default_time_ms: u64,
        budget_bytes: usize,
        host: Option<Rc<dyn CopyHost>>,
    ) -> Self {
        assert!(
            keys.is_sorted_by_key(|it| (it.db, it.name.as_ref())),
            "keys are found by bisection"
        );
        let key = |it: &CopiedKey<B>| Key {
            db: it.db,
            name: it.name.as_ref().to_vec(),
            shard: it.shard,
            time_ms: it.time_ms,
            is_remote: Cell::new(it.remote_bytes.is_some()),
            bytes: Cell::new(it.remote_bytes.unwrap_or_else(|| bytes_of(it))),
            call_count: Cell::new(0),
        };
        let copied_bytes = keys.iter().map(|it| it.copy.as_ref().len()).sum();
        Copies {
            keys: keys.iter().map(key).collect(),
            default_time_ms,
            spare_bytes: (budget_bytes / 8).saturating_sub(copied_bytes),
            host,
            script_time_ms: Cell::new(default_time_ms),
            may_decline: Cell::new(false),
            abandonment: RefCell::default(),
            remote_writes: RefCell::default(),
        }
    }

    /// Runs a command, but no script, wherever its keys are. After an error, the caller replaces what
    /// it has written.
    pub(crate) fn run(
        &self,
        local: &mut impl LocalKeys,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let uses = self.keys_of(local.view(|cx| cx.db), command, &args);
        // No key has expired at the earliest of their times.
        let time_ms = self.times_of(&uses).min().unwrap_or(self.default_time_ms);
        if uses.iter().any(|(at, _)| self.is_remote(*at)) {
            self.run_with_remote_keys(local, (&uses, time_ms), command, args, reply)
        } else {
            local.run(time_ms, command, args, reply)
        }
    }

    /// Prepares for a client's command. In a script, `TIME` returns the latest time of its keys.
    pub(crate) fn begin_command(&self, db: u16, command: &Command, args: &Args<'_>) {
        let uses = self.keys_of(db, command, args);
        uses.iter().for_each(|(at, _)| self.keys[*at].call_count.set(0));
        self.script_time_ms.set(self.times_of(&uses).max().unwrap_or(self.default_time_ms));
    }

    pub(crate) fn script_time_ms(&self) -> u64 {
        self.script_time_ms.get()
    }

    pub(crate) fn is_remote(&self, index: usize) -> bool {
        self.keys[index].is_remote.get()
    }

    /// The memory of a key on its shard, once that has executed the remote writes.
    pub(crate) fn stored_bytes(&self, index: usize) -> usize {
        self.keys[index].bytes.get()
    }

    /// Records a change of the engine's entry, which may have been a placeholder.
    pub(crate) fn on_touched(&self, db: u16, name: &[u8]) {
        self.find(db, name).inspect(|at| self.keys[*at].is_remote.set(false));
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandonment.borrow().is_some()
    }

    /// Called for a command that needs more than the declared keys.
    ///
    /// # Errors
    /// Fails if its script is declined, so that it can run on its shard.
    pub(crate) fn decline_if_possible(&self) -> Result {
        if !self.may_decline.get() {
            return Ok(());
        }
        self.abandon(Abandonment::Declined);
        Err(NOT_ALLOWED)
    }

    fn abandon(&self, reason: Abandonment) {
        self.abandonment.borrow_mut().get_or_insert(reason);
        self.host.iter().for_each(|host| host.stop_script());
    }

    fn find(&self, db: u16, name: &[u8]) -> Option<usize> {
        self.keys.binary_search_by(|it| (it.db, &it.name[..]).cmp(&(db, name))).ok()
    }

    fn keys_of(&self, db: u16, command: &Command, args: &Args<'_>) -> Vec<KeyUse> {
        let (mut uses, mut last) = (Vec::new(), None);
        command.find_key(args, |index, access| {
            uses.extend(self.find(db, args.get(index)).map(|at| (at, access)));
            last = Some(args.get(index));
            false
        });
        let target =
            command.target_database(args).zip(last).and_then(|(db, key)| self.find(db, key));
        uses.extend(target.map(|at| (at, KeyAccess::UPDATE)));
        uses
    }

    fn times_of(&self, uses: &[KeyUse]) -> impl Iterator<Item = u64> {
        uses.iter().map(|(at, _)| self.keys[*at].time_ms)
    }
}
