//! The locks that ordinary requests need.

use quoris_engine::Args;
use quoris_shard_api::{ClientId, CommandInfo, Frontend, Keys, LockSubject};
use quoris_transactions::locks::{Access, LockId, Mode, Owner, Target, lock_id};

use crate::service::Service;

impl<F: Frontend> Service<F> {
    #[inline]
    pub(in crate::service) fn lock_id(&self, db: u16, key: &[u8]) -> LockId {
        lock_id(self.engine.metadata().colocation().slot_of(db, key), key)
    }

    /// Calls `visit` with everything that a command may access. Reads of a whole database are not
    /// atomic across shards, and need no lock.
    pub(super) fn for_each_target(
        &self,
        info: &CommandInfo,
        args: &Args<'_>,
        db: u16,
        mut visit: impl FnMut(Target),
    ) {
        let (engine, command) = (self.engine.metadata(), info.command);
        let is_script = info.uses_interpreter && info.keys != Keys::None;
        let has_unnamed_keys = is_script || command.has_unnamed_keys(args);
        if info.keys == Keys::None {
            return (has_unnamed_keys && command.is_write())
                .then_some(Target::Shard)
                .into_iter()
                .for_each(visit);
        }
        if has_unnamed_keys && !engine.settings().multi_shard {
            return visit(Target::Shard);
        }
        if is_script && let Some(slot) = engine.colocation().database_slot(db) {
            return visit(Target::Slot(slot));
        }
        command.find_key(args, |index, _| {
            let (key, slot) = (args.get(index), engine.colocation().slot_of(db, args.get(index)));
            visit(if has_unnamed_keys {
                Target::Slot(slot)
            } else {
                Target::Key(lock_id(slot, key))
            });
            false
        });
    }

    pub(in crate::service) fn lock_for_client(
        &self,
        client: ClientId,
        subject: LockSubject<'_>,
        may_queue: bool,
    ) -> Access {
        let mut locks = Vec::new();
        let mut add = |info: &CommandInfo, args: Args<'_>, db| {
            let mode = Mode::exclusive_if(info.command.is_write() || info.deletes_keys());
            self.for_each_target(info, &args, db, |target| locks.push((target, mode)));
        };
        match subject {
            LockSubject::Command { command, args, db } => add(command, args, db),
            LockSubject::Transaction(transaction, conditions) => {
                transaction
                    .requests()
                    .for_each(|(_, it)| add(self.command(it.command_index), it.args, it.db));
                let table = self.watches.borrow();
                let watched = table.keys_of(client).map(|it| (it.db, it.name));
                let checked = watched.chain(conditions.iter().map(|it| (it.db, &it.key[..])));
                locks.extend(
                    checked.map(|(db, key)| (Target::Key(self.lock_id(db, key)), Mode::Shared)),
                );
            }
        }
        let locks = locks.into_iter().collect();
        if self.transactions.participant.borrow().is_available(client, &locks) {
            return Access::Granted;
        }
        if !may_queue {
            return Access::Queued;
        }
        self.transactions.lock_waits.update(|count| count + 1);
        self.with_participant(|it, now| it.request(Owner::Client(client), locks, now))
    }
}
