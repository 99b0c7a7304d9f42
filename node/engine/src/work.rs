//! Work that is counted instead of timed.
//!
//! What a node does on its own account (looking for expired keys, saving, digesting) must not keep
//! its clients waiting. So such work is a cursor that is moved on in small steps, and whoever moves
//! it says how much a step may do. The engine has no clock; it counts. What is counted does not
//! depend on the machine, so a test can say that a step has done more than its share.
//!
//! A *unit* is one entry or one element that is looked at in memory, or sixty-four bytes that are
//! copied: something between ten and a hundred nanoseconds.

/// How many bytes are copied in about the time that one entry takes.
const BYTES_PER_UNIT: usize = 64;

/// What a step may do, and what it has done.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    done: usize,
    most: usize,
}

impl Work {
    /// A step of `most` units. It begins nothing new once they are used up, and finishes what it has
    /// begun.
    pub const fn of(most: usize) -> Self {
        Work { done: 0, most }
    }

    /// Counts entries or elements.
    #[inline]
    pub fn count(&mut self, units: usize) {
        self.done += units;
    }

    /// Counts bytes that were copied, up to the end of the step's share. Clients choose the size of an
    /// element and it cannot be split, so exceeding the share with one is not a fault.
    #[inline]
    pub fn count_bytes(&mut self, bytes: usize) {
        self.done += (bytes / BYTES_PER_UNIT).min(self.most.saturating_sub(self.done));
    }

    /// Whether the step has to end.
    #[inline]
    pub fn is_over(&self) -> bool {
        self.done >= self.most
    }

    /// The units that were used.
    pub fn done(&self) -> usize {
        self.done
    }
}
