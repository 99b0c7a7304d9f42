//! Dispatch of read-only scripts, and of other commands while such a script runs.

use quoris_engine::{Args, Run};
use tokio::time::Instant;

use super::chunk::Found;
use super::run::{Runner, Step, Verdict};
use super::silence;
use crate::observe::Ran;
use crate::registry::Entry;
use crate::scripts::{AsRead, Call, Said, Started};
use crate::session::Hold;

impl Runner<'_> {
    /// Runs a read-only script. Parks the connection if the script needs more than one time slice.
    pub(super) fn script(
        &mut self,
        entry: &Entry,
        as_read: AsRead,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) -> Step {
        let db = self.session.db.get();
        let at = self.gateway.read_at(self.session, entry, db, self.now_ms);
        self.tally.before(entry);
        let call = Call::new(&args, entry, as_read, at);
        self.gateway.observed_ahead(self.session, entry, args, db);
        match self.gateway.start_script(self.session, call, Instant::now()) {
            Started::Ended(Said { reply, result, told, keys }) => {
                let time = self.tally.after(entry);
                self.gateway.count_script(entry.number, &result, told);
                self.gateway.remember_script_reads(self.session, &keys);
                self.gateway.observed(&Ran { session: self.session, entry, args, db, time });
                let mark = output.len();
                output.extend_from_slice(&reply);
                silence(self.session, output, mark);
                Step::Next
            }
            Started::GoesOn(later) => {
                *self.session.later.borrow_mut() = Some(later);
                Step::Done(Hold::Later)
            }
        }
    }

    /// Handles a command while a script is running. Routing errors are returned immediately;
    /// otherwise the command waits, or gets `BUSY` after the threshold.
    #[cold]
    pub(super) fn while_script_runs(
        &mut self,
        found: &Found,
        entry: &Entry,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) -> Option<Step> {
        if self.has_batch {
            return Some(Step::Stop(Hold::Batch));
        }
        if let Run::Read(_) | Run::Write(_) = entry.command.run
            && !self.session.is_in_multi()
        {
            let first = found.prepared.map(|ready| ready.slot);
            match self.verdict(entry, &args, first, entry.command.writes()) {
                Verdict::Refuse(error) => return Some(self.refuse(entry, &error, output)),
                Verdict::Wait(Hold::Leader) => return Some(Step::Stop(Hold::Leader)),
                // No entries are applied while the script runs, so do not wait for the lease.
                Verdict::Here | Verdict::Wait(_) => {}
            }
        }
        Some(match self.gateway.busy(self.now) {
            Some(error) => self.refuse(entry, &error, output),
            None => Step::Stop(Hold::Script),
        })
    }
}
