//! The model of a replica, as used by its participant.

use super::*;

impl State {
    pub(super) fn run_reads(&self, commands: &[u8]) -> Vec<u8> {
        let mut replies = Vec::new();
        CommandList::for_each(commands, |PartCommand { db, protocol, args }| {
            let params =
                ReadParams { db, now_ms: 0, expiry_cutoff_ms: 0, seed: 0, updates_access: false };
            let command = self.engine.resolve(&args).unwrap();
            self.engine
                .read(params, command, args, &mut Writer::new(&mut replies, protocol))
                .unwrap();
        });
        replies
    }
}

impl Replica for State {
    fn lock_set(&self, keys: &[u8]) -> LockSet {
        LockedKey::decode_all(keys).map(|it| (Target::Key(key_lock(it.name)), it.mode)).collect()
    }

    fn read(
        &self,
        (_, id): (Origin, TransactionId),
        lock: &Lock,
        locks: &LockSet,
        _is_extension: bool,
        follows_barrier: bool,
    ) -> Checked<Option<Reading>> {
        if !self.writes_in_flight.is_empty() && !follows_barrier {
            return Ok(None);
        }
        assert!(!self.writes_in_flight.iter().any(|it| locks.covers(*it)), "{id} misses a write");
        let is_stale = LockedKey::decode_all(&lock.keys).any(|it| it.mode == Mode::Shared)
            && self.rng.borrow_mut().u8(..20) == 0;
        let mut expired = self.expired.borrow_mut();
        let _ = if is_stale { expired.insert(id) } else { expired.remove(&id) };
        Ok(Some(Reading {
            replies: self.run_reads(&lock.reads).into(),
            time_ms: self.applied_time_ms(),
            valid_until_ms: if is_stale { 0 } else { u64::MAX },
        }))
    }

    fn call(
        &self,
        _: (Origin, TransactionId),
        _: &Lock,
        _: &RemoteCall,
        _: &mut Clones,
    ) -> Checked<bytes::Bytes> {
        unreachable!("all values are small");
    }

    fn has_lease(&self) -> bool {
        self.is_leader && self.rng.borrow_mut().u8(..8) > 0
    }

    fn applied_time_ms(&self) -> u64 {
        self.engine.last_stamp().now_ms
    }

    fn admit(&self, _: &Lock, _: &PartRequest, _: u64, _: bool) -> Checked<Option<u64>> {
        match self.rng.borrow_mut().u8(..40) {
            0 => Err(reply(Status::Unavailable)),
            number => Ok((number > 3).then_some(1)),
        }
    }

    fn inherited_bytes(&self, _: &[u8]) -> u64 {
        1
    }

    fn outcome(&self, session: u64, id: TransactionId) -> StepReply {
        match self.engine.sessions().find(session, id) {
            Some(it) => {
                StepReply { data: it.replies.clone().map(Into::into), ..reply(Status::Executed) }
            }
            None if self.engine.transactions().prepared().contains_key(&id) => {
                reply(Status::Prepared)
            }
            None => reply(Status::Aborted),
        }
    }
}
