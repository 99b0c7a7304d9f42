//! The keys of a transaction across shards, as its gateway runs commands on them.
//!
//! The gateway's engine has a copy of each small value. A large value stays on its shard, and is
//! *remote*: the engine has only a placeholder, and its commands are [sent to the shard](remote).
//! A remote key always exists. It becomes an ordinary copy when it is deleted or overwritten.
//!
//! A script can also access keys that it has not declared. The transaction then locks and copies them,
//! and the script continues. Commands such as `KEYS` [ask all shards](database).
//!
//! Each key expires by the clock of its shard. A command therefore runs at the time at which that
//! shard has locked its key, so that a TTL starts on the clock that ends it.

mod database;
mod remote;

use alloc::collections::BTreeMap;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};

use quoris_resp::Writer;

pub(crate) use self::database::reads_all_shards;
use crate::command::context::ReadCx;
use crate::command::scripting::rejections::NOT_ALLOWED;
use crate::command::spec::{KeyAccess, ShardMerge};
use crate::command::{Args, Command};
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

impl<B: AsRef<[u8]>> CopiedKey<B> {
    pub(crate) fn as_slices(&self) -> CopiedKey<&[u8]> {
        let CopiedKey { db, remote_bytes, may_change, shard, time_ms, .. } = *self;
        let (name, copy) = (self.name.as_ref(), self.copy.as_ref());
        CopiedKey { db, name, copy, remote_bytes, may_change, shard, time_ms }
    }
}

/// A command that reproduces an effect of the commands that have run.
#[derive(Debug)]
pub struct Change {
    /// The index of a key that it writes, or `None` if it publishes a message. Undeclared keys follow
    /// the others, in the order of the [responses](ShardResponse).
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

/// A key that the running script has not declared.
#[derive(Clone, Debug)]
pub struct UndeclaredKey {
    pub db: u16,
    pub name: Vec<u8>,
    /// The gateway already has it, because of another command of the transaction.
    pub is_loaded: bool,
}

/// A request of a command on copies to the shards.
#[derive(Debug)]
pub enum ShardRequest {
    Call(RemoteCall),
    /// Locks the keys, and copies those that are not loaded.
    Lock(Vec<UndeclaredKey>),
    /// Runs an encoded command without keys on all shards, and merges their replies.
    ReadDatabase {
        db: u16,
        merge: ShardMerge,
        command: Vec<u8>,
    },
}

/// The result of a [`ShardRequest`]: the new `keys` for a lock, and otherwise the `reply`.
#[derive(Debug, Default)]
pub struct ShardResponse {
    pub reply: Vec<u8>,
    pub keys: Vec<CopiedKey<Vec<u8>>>,
}

/// The node on which commands run on copies.
pub trait CopyHost {
    /// Waits for the response. Returns `None` if the transaction has ended.
    fn request(&self, request: ShardRequest) -> Option<ShardResponse>;

    /// Waits until the node's own engine has no uncommitted writes. Returns false after a timeout.
    fn await_committed(&self) -> bool;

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

    /// Adds a copy or a placeholder, which does not count as a change. Returns its memory.
    fn load(&mut self, key: &CopiedKey<impl AsRef<[u8]>>) -> usize;
}

struct Key {
    db: u16,
    name: Vec<u8>,
    shard: usize,
    time_ms: u64,
    may_change: bool,
    /// Its type on its shard, which is empty for a remote key, or `None` if it is missing there.
    stored_type: Option<&'static str>,
    is_remote: Cell<bool>,
    /// A command may have replaced its remote value with one of another type.
    may_be_retyped: Cell<bool>,
    /// Its memory on its shard, after the remote writes.
    bytes: Cell<usize>,
    /// The [number](Copies::command_number) of the last command that has declared or locked it.
    last_user: Cell<u64>,
    /// The calls of that command.
    call_count: Cell<usize>,
}

/// A key of a command: its index in [`Copies::keys`], and how it is used.
type KeyUse = (usize, KeyAccess);

#[derive(Default)]
pub(crate) struct Copies {
    /// In the order in which they were loaded.
    keys: RefCell<Vec<Rc<Key>>>,
    /// Their indexes, by database and name.
    indexes: RefCell<BTreeMap<u16, BTreeMap<Vec<u8>, usize>>>,
    /// The last of the keys, which scripts have added.
    pub(crate) undeclared: RefCell<Vec<CopiedKey<Vec<u8>>>>,
    /// The time of commands without keys.
    default_time_ms: u64,
    /// The most that a remote value may have for a script with many calls to get a copy instead.
    spare_bytes: Cell<usize>,
    host: Option<Rc<dyn CopyHost>>,
    /// Counts the commands of clients.
    command_number: Cell<u64>,
    is_write: Cell<bool>,
    script_time_ms: Cell<u64>,
    pub(crate) fallback: Cell<Fallback>,
    pub(crate) abandonment: RefCell<Option<Abandonment>>,
    pub(crate) remote_writes: RefCell<Vec<Change>>,
}

/// Whether the current commands could also run on the leader of their shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fallback {
    #[default]
    None,
    /// They are declined if the gateway would have to refuse them.
    Possible,
    /// They are also declined if they need a remote value.
    Preferred,
}

impl Copies {
    /// The commands may allocate `budget_bytes`.
    pub(crate) fn new(
        default_time_ms: u64,
        budget_bytes: usize,
        host: Option<Rc<dyn CopyHost>>,
    ) -> Self {
        Copies {
            default_time_ms,
            spare_bytes: (budget_bytes / 8).into(),
            host,
            ..Copies::default()
        }
    }

    pub(crate) fn load(&self, local: &mut impl LocalKeys, key: &CopiedKey<impl AsRef<[u8]>>) {
        let (name, copy_bytes) = (key.name.as_ref(), key.copy.as_ref().len());
        let existed = key.remote_bytes.is_some() || copy_bytes > 0;
        let bytes = if existed { local.load(key) } else { 0 };
        let (mut keys, mut indexes) = (self.keys.borrow_mut(), self.indexes.borrow_mut());
        let earlier = indexes.entry(key.db).or_default().insert(name.to_vec(), keys.len());
        assert!(earlier.is_none(), "a key is loaded once");
        self.spare_bytes.update(|spare| spare.saturating_sub(copy_bytes));
        keys.push(Rc::new(Key {
            db: key.db,
            name: name.to_vec(),
            shard: key.shard,
            time_ms: key.time_ms,
            may_change: key.may_change,
            stored_type: if key.remote_bytes.is_some() {
                Some("")
            } else {
                type_of(local, key.db, name)
            },
            is_remote: key.remote_bytes.is_some().into(),
            may_be_retyped: false.into(),
            bytes: key.remote_bytes.unwrap_or(bytes).into(),
            last_user: self.command_number.clone(),
            call_count: 0.into(),
        }));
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
        if let Some(merge) = reads_all_shards(command, &args) {
            return self.read_database(local, merge, command, args, reply);
        }
        let names = local.view(|cx| keys_of(cx, command, &args));
        if self.lock_undeclared(local, &names).is_none() {
            return self.abandon_command(Abandonment::Declined, reply);
        }
        let index_of = |db, name| self.find(db, name).expect("all keys are loaded");
        let uses: Vec<_> =
            names.iter().map(|&(db, it, access)| (index_of(db, it), access)).collect();
        // No key has expired at the earliest of their times.
        let time_ms = uses.iter().map(|(at, _)| self.key(*at).time_ms).min();
        let time_ms = time_ms.unwrap_or(self.default_time_ms);
        if uses.iter().any(|(at, _)| self.is_remote(*at)) {
            self.run_with_remote_keys(local, (&uses, time_ms), command, args, reply)
        } else {
            local.run(time_ms, command, args, reply)
        }
    }

    /// Reports the keys that the client's command has not used before, even if they are loaded: the
    /// coordinator must know all keys of each request. Returns `None` if the transaction has ended.
    fn lock_undeclared(&self, local: &mut impl LocalKeys, names: &[NamedKey<'_>]) -> Option<()> {
        let mut undeclared = BTreeMap::new();
        for &(db, name, _) in names {
            let key = self.find(db, name).map(|at| self.key(at));
            if key.as_ref().is_none_or(|it| !self.begin_use(it)) {
                let is_loaded = key.is_some_and(|it| it.may_change || !self.is_write.get());
                undeclared.insert((db, name), UndeclaredKey { db, name: name.to_vec(), is_loaded });
            }
        }
        if !undeclared.is_empty() {
            for key in self.request(ShardRequest::Lock(undeclared.into_values().collect()))?.keys {
                self.load(local, &key);
                self.undeclared.borrow_mut().push(key);
            }
        }
        Some(())
    }

    /// Returns whether the client's command has used the key before.
    fn begin_use(&self, key: &Key) -> bool {
        let is_known =
            key.last_user.replace(self.command_number.get()) == self.command_number.get();
        key.call_count.update(|count| if is_known { count } else { 0 });
        is_known
    }

    fn request(&self, request: ShardRequest) -> Option<ShardResponse> {
        self.host.as_ref().filter(|_| !self.is_abandoned())?.request(request)
    }

    /// Prepares for a client's command. In a script, `TIME` returns the latest time of its keys.
    pub(crate) fn begin_command(&self, cx: &ReadCx<'_>, command: &Command, args: &Args<'_>) {
        self.command_number.update(|number| number + 1);
        self.is_write.set(command.is_write());
        let names = keys_of(cx, command, args);
        let keys = names.iter().filter_map(|(db, name, _)| self.find(*db, name));
        let keys = keys.map(|at| self.key(at)).inspect(|key| _ = self.begin_use(key));
        self.script_time_ms.set(keys.map(|it| it.time_ms).max().unwrap_or(self.default_time_ms));
    }

    pub(crate) fn script_time_ms(&self) -> u64 {
        self.script_time_ms.get()
    }

    pub(crate) fn is_remote(&self, index: usize) -> bool {
        self.key(index).is_remote.get()
    }

    /// The memory of a key on its shard, once that has executed the remote writes.
    pub(crate) fn stored_bytes(&self, index: usize) -> usize {
        self.key(index).bytes.get()
    }

    /// Records a change of the engine's entry, which may have been a placeholder.
    pub(crate) fn on_touched(&self, db: u16, name: &[u8]) {
        self.find(db, name).inspect(|at| self.key(*at).is_remote.set(false));
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandonment.borrow().is_some()
    }

    /// Called for a command that the gateway would have to refuse.
    ///
    /// # Errors
    /// Fails if its script is declined, so that it can run on its shard.
    pub(crate) fn decline_if_possible(&self) -> Result {
        self.decline_if(self.fallback.get() > Fallback::None)
    }

    /// Like [`Copies::decline_if_possible`], for a command that observes the gateway's own node.
    pub(crate) fn prepare_node_command(&self) -> Result {
        self.decline_if_possible()?;
        self.decline_if(self.host.as_ref().is_some_and(|host| !host.await_committed()))
    }

    fn decline_if(&self, condition: bool) -> Result {
        if !condition {
            return Ok(());
        }
        self.abandon(Abandonment::Declined);
        Err(NOT_ALLOWED)
    }

    fn abandon(&self, reason: Abandonment) {
        self.abandonment.borrow_mut().get_or_insert(reason);
        self.host.iter().for_each(|host| host.stop_script());
    }

    fn key(&self, index: usize) -> Rc<Key> {
        Rc::clone(&self.keys.borrow()[index])
    }

    fn find(&self, db: u16, name: &[u8]) -> Option<usize> {
        self.indexes.borrow().get(&db)?.get(name).copied()
    }
}

/// The database and the name of a key of a command, and how it is used.
type NamedKey<'a> = (u16, &'a [u8], KeyAccess);

fn keys_of<'a>(cx: &ReadCx<'_>, command: &Command, args: &Args<'a>) -> Vec<NamedKey<'a>> {
    let mut keys = Vec::new();
    command.find_key(args, |index, access| {
        keys.push((cx.db, args.get(index), access));
        false
    });
    let target = command
        .target_database(args)
        .filter(|it| *it < cx.keyspace.database_count())
        .zip(keys.last());
    keys.extend(target.map(|(db, last)| (db, last.1, KeyAccess::UPDATE)));
    keys
}

fn type_of(local: &impl LocalKeys, db: u16, name: &[u8]) -> Option<&'static str> {
    local.view(|cx| Some(cx.keyspace.find(db, name)?.value().type_name()))
}
