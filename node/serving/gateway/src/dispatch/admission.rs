//! Waits for memory, or rejects a request that does not fit.

use std::time::Duration;

use quoris_engine::{Args, CommandError, error};
use quoris_shard_api::Admission;
use quoris_shard_api::error::NO_DISK_SPACE;

use super::checks::{Checked, Refusal};
use super::run::Runner;
use crate::clients::OUTPUT_PAUSE_BYTES;
use crate::registry::CommandEntry;
use crate::session::ConnectionState;

/// The pause between two attempts of a read whose reply did not fit. Each builds most of the reply.
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The assumed size of the reply to a read-only script, which cannot be estimated.
const SCRIPT_REPLY_BYTES: usize = 16 << 10;

impl Runner<'_> {
    /// Decides whether a write may join the batch. `admit` asks the shard; its argument tells
    /// whether the write has waited too long. A write can pass through this check more than once,
    /// and its timeout covers all of them.
    #[inline(never)]
    pub(super) fn admit(&self, admit: impl Fn(bool) -> Admission) -> Checked {
        let is_overdue = &self.session.waits.is_admission_overdue;
        let admission = match admit(false) {
            Admission::Wait if self.has_joined_batch => {
                return Err(Refusal::Wait(ConnectionState::Batch));
            }
            Admission::Wait if is_overdue.get() || self.wait_timed_out() => {
                let admission = admit(true);
                is_overdue.set(admission == Admission::Admit);
                admission
            }
            admission => admission,
        };
        match admission {
            Admission::Admit => Ok(()),
            Admission::Wait => Err(Refusal::Wait(ConnectionState::InFlight)),
            Admission::Reject if self.waits_for_other_clients() => {
                Err(Refusal::Wait(ConnectionState::InFlight))
            }
            Admission::Reject => Err(self.reject_write()),
        }
    }

    /// Delays a script that may write until eviction has caught up.
    #[inline(never)]
    pub(super) fn admit_script(&self) -> Checked {
        self.admit(|is_overdue| {
            let should_wait = !is_overdue && self.gateway.service.has_eviction_backlog();
            if should_wait { Admission::Wait } else { Admission::Admit }
        })
    }

    /// Decides about a write while the shard is out of memory. Waiting slows the clients down to
    /// the rate at which memory is freed.
    #[cold]
    pub(super) fn wait_for_eviction_or_reject(&self) -> Refusal {
        if self.waits_for_other_clients()
            || self.gateway.service.is_freeing_memory() && !self.wait_timed_out()
        {
            Refusal::Wait(ConnectionState::InFlight)
        } else {
            self.reject_write()
        }
    }

    #[cold]
    fn reject_write(&self) -> Refusal {
        let is_disk = self.gateway.service.is_limited_by_disk();
        Refusal::Reject(if is_disk { NO_DISK_SPACE } else { error::OUT_OF_MEMORY })
    }

    /// Whether a request that does not fit should be retried because other clients hold the memory.
    /// Once it has waited too long, the largest of them are closed.
    fn waits_for_other_clients(&self) -> bool {
        let is_contended = self.gateway.clients.is_contended(self.session);
        if is_contended && self.wait_timed_out() {
            self.gateway.clients.end_contention(self.session);
        }
        is_contended
    }

    /// Schedules another attempt of a read that has failed with `error`, if that may succeed.
    #[cold]
    pub(super) fn postpone_read(&self, error: &CommandError) -> bool {
        let backlog_bytes = self.session.proxy().map_or(0, |it| it.stream.borrow().backlog_bytes());
        let waits = *error == error::REPLY_TOO_LARGE
            && (self.waits_for_other_clients()
                || backlog_bytes > OUTPUT_PAUSE_BYTES && !self.wait_timed_out());
        self.session.waits.read_retry_at.set(waits.then(|| self.now + READ_RETRY_INTERVAL));
        waits
    }

    /// Delays a read until there is memory for its reply.
    pub(super) fn admit_read(&mut self, entry: &CommandEntry, args: &Args<'_>) -> Checked {
        if self.has_joined_batch {
            let fits = if entry.uses_interpreter {
                self.reserve_batched_output(SCRIPT_REPLY_BYTES)
            } else {
                self.admit_batched_read(entry, args)
            };
            return if fits { Ok(()) } else { Err(Refusal::Wait(ConnectionState::Batch)) };
        }
        let retry_at = &self.session.waits.read_retry_at;
        retry_at.update(|retry_at| retry_at.filter(|at| *at > self.now));
        retry_at.get().map_or(Ok(()), |_| Err(Refusal::Wait(ConnectionState::InFlight)))
    }

    /// Whether a read may follow the client's writes into their batch. A batch produces all its
    /// replies at once, so large ones are left until after it, where the client's reading paces them.
    fn admit_batched_read(&mut self, entry: &CommandEntry, args: &Args<'_>) -> bool {
        let db = self.session.options.db.get();
        let bytes_max = OUTPUT_PAUSE_BYTES - self.batched_reply_bytes;
        let reserved = self.gateway.service.reserve_reply(entry, args, db, bytes_max);
        self.batched_reply_bytes += reserved.unwrap_or(0);
        reserved.is_some()
    }

    /// Like [`Runner::admit_batched_read`], for a command that produces `bytes` of output.
    pub(super) fn reserve_batched_output(&mut self, bytes: usize) -> bool {
        let fits = bytes <= OUTPUT_PAUSE_BYTES - self.batched_reply_bytes;
        if fits {
            self.batched_reply_bytes += bytes;
        }
        fits
    }
}
