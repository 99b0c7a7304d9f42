//! The state of an engine that holds only copies of keys, for a transaction across shards.

use alloc::vec::Vec;
use core::cell::Cell;

use super::rules::rejections::NOT_ALLOWED;
use crate::command::{Args, Command};
use crate::error::Result;

/// Each key expires by the clock of its shard. A command therefore runs at the time at which that
/// shard has locked its key, so that a TTL starts on the clock that ends it.
#[derive(Default)]
pub(crate) struct Copies {
    /// The database, the name and the time of each key, in ascending order.
    keys: Vec<(u16, Vec<u8>, u64)>,
    /// The time of commands without keys.
    default_time_ms: u64,
    /// The reply to `TIME` in the current script.
    pub(crate) script_time_ms: u64,
    /// The current script could also run on the leader of its shard.
    pub(crate) may_decline: bool,
    pub(crate) has_declined: Cell<bool>,
}

impl Copies {
    pub(crate) fn new(mut keys: Vec<(u16, Vec<u8>, u64)>, default_time_ms: u64) -> Self {
        keys.sort_unstable();
        Copies { keys, default_time_ms, ..Copies::default() }
    }

    /// The earliest time of a command's keys, at which none of them has expired.
    #[cold]
    pub(crate) fn time_of(&self, db: u16, command: &Command, args: &Args<'_>) -> u64 {
        self.combine_times(db, command, args, u64::min)
    }

    /// The latest time of a command's keys.
    pub(crate) fn latest_time_of(&self, db: u16, command: &Command, args: &Args<'_>) -> u64 {
        self.combine_times(db, command, args, u64::max)
    }

    fn combine_times(
        &self,
        db: u16,
        command: &Command,
        args: &Args<'_>,
        combine: fn(u64, u64) -> u64,
    ) -> u64 {
        let mut result = None;
        command.find_key(args, |index, _| {
            let key = (db, args.get(index));
            if let Ok(at) = self.keys.binary_search_by(|(db, name, _)| (*db, &name[..]).cmp(&key)) {
                let time_ms = self.keys[at].2;
                result = Some(combine(result.unwrap_or(time_ms), time_ms));
            }
            false
        });
        result.unwrap_or(self.default_time_ms)
    }

    /// Called for a command that needs more than the copies.
    ///
    /// # Errors
    /// Fails if the script's result will be discarded, so that it can run on its shard.
    pub(super) fn decline(&self) -> Result {
        self.has_declined.set(self.may_decline);
        if self.may_decline { Err(NOT_ALLOWED) } else { Ok(()) }
    }
}
