//! The time and the memory of one job: a request on a shard, an update or a task.

use quoris_engine::DocumentRef;
use quoris_engine::meter::STEP_NS;

use crate::error::{Error, Interrupted, Result};
use crate::value::DocumentMeter;

/// The estimated work between two checkpoints.
const INTERVAL_NS: usize = 50_000;
/// The time to find an attribute, in addition to what the meter counts.
const LOOKUP_NS: usize = 150;

/// Called regularly during a job, and before each large piece of it. The argument estimates the
/// nanoseconds from the start of the job to the end of that piece. The caller may stop the job.
pub type Checkpoint<'a> = &'a mut dyn FnMut(usize) -> Result<(), Interrupted>;

/// Calls the checkpoint as work accumulates, and limits the memory of results.
pub(crate) struct Work<'a> {
    checkpoint: Checkpoint<'a>,
    /// Up to the last checkpoint, and since then.
    reported_ns: usize,
    spent_ns: usize,
    bytes_left: usize,
    /// Present if the work is part of indexing a document.
    meter: Option<&'a DocumentMeter>,
}

impl<'a> Work<'a> {
    pub fn new(checkpoint: Checkpoint<'a>, max_result_bytes: usize) -> Self {
        Work { checkpoint, reported_ns: 0, spent_ns: 0, bytes_left: max_result_bytes, meter: None }
    }

    /// Makes all work draw on the meter of one document.
    pub fn with_meter(self, meter: &'a DocumentMeter) -> Self {
        Work { meter: Some(meter), ..self }
    }

    /// Calls `read` with a meter for `document`, and accounts for what it charges.
    pub fn read<T>(
        &mut self,
        document: DocumentRef<'_>,
        read: impl FnOnce(&DocumentMeter) -> Result<T>,
    ) -> Result<T> {
        if let Some(meter) = self.meter {
            return read(meter);
        }
        let meter = DocumentMeter::new(document);
        let result = read(&meter);
        self.spend(LOOKUP_NS + meter.into_steps() * STEP_NS)?;
        result
    }

    /// Accounts for work of about this duration. Every loop over documents or terms calls it.
    #[inline]
    pub fn spend(&mut self, estimate_ns: usize) -> Result {
        self.spent_ns += estimate_ns;
        if self.spent_ns >= INTERVAL_NS { self.report(0) } else { Ok(()) }
    }

    /// Announces work that is spent later, so that a job which is too long for its thread stops
    /// before it has wasted that time.
    #[inline]
    pub fn expect(&mut self, estimate_ns: usize) -> Result {
        if estimate_ns >= INTERVAL_NS { self.report(estimate_ns) } else { Ok(()) }
    }

    #[cold]
    fn report(&mut self, expected_ns: usize) -> Result {
        let spent_ns = std::mem::take(&mut self.spent_ns);
        self.reported_ns += spent_ns;
        self.meter.map_or(Ok(()), |meter| meter.spend(spent_ns / STEP_NS))?;
        (self.checkpoint)(self.reported_ns.saturating_add(expected_ns))
            .map_err(|Interrupted| Error::Interrupted)
    }

    /// Accounts for copying `bytes` into the result.
    #[inline]
    pub fn reserve(&mut self, bytes: usize) -> Result {
        self.hold(bytes)?;
        self.spend(bytes / 4)
    }

    /// Like [`Work::reserve`], for memory that is already filled.
    #[inline]
    pub fn hold(&mut self, bytes: usize) -> Result {
        let Some(left) = self.bytes_left.checked_sub(bytes) else { return Err(Error::TooLarge) };
        self.bytes_left = left;
        Ok(())
    }

    /// Runs `task`, and fails with `error` if its estimated duration exceeds `limit_ns`.
    pub fn limited<T>(
        &mut self,
        limit_ns: usize,
        error: impl FnOnce() -> Error,
        task: impl FnOnce(&mut Work<'_>) -> Result<T>,
    ) -> Result<T> {
        let (mut total_ns, mut outer) = (0, Ok(()));
        let checkpoint = &mut |estimate_ns: usize| {
            outer = self.spend(estimate_ns.saturating_sub(total_ns));
            total_ns = total_ns.max(estimate_ns);
            if outer.is_ok() && total_ns <= limit_ns { Ok(()) } else { Err(Interrupted) }
        };
        let result = task(&mut Work::new(checkpoint, usize::MAX));
        outer?;
        if total_ns > limit_ns { Err(error()) } else { result }
    }

    /// Runs `task`, and then releases what it has reserved.
    pub fn temporarily<T>(&mut self, task: impl FnOnce(&mut Self) -> T) -> T {
        let bytes_left = self.bytes_left;
        let result = task(self);
        self.bytes_left = bytes_left;
        result
    }

    pub fn release(&mut self, bytes: usize) {
        self.bytes_left += bytes;
    }
}
