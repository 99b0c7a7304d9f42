//! Fault injection for the in-memory disk.

use std::io;

use super::Fault;

/// The pending injected errors, and a count of those returned.
#[derive(Debug, Default)]
pub(super) struct Faults {
    pub writes: Countdown,
    pub syncs: Countdown,
    /// Creations, renames, removals, and syncs of directories.
    pub directory_ops: Countdown,
    /// Files cannot grow, and none can be created.
    pub is_full: bool,
    /// Files report that writes may block.
    pub is_slow: bool,
    pub injected_count: u64,
}

/// The faults that will still occur.
type Countdown = Option<std::iter::RepeatN<Fault>>;

impl Faults {
    pub fn clear(&mut self) {
        *self = Faults { injected_count: self.injected_count, ..Faults::default() };
    }

    /// Returns the error, if any, for a write that extends its file by `growth` bytes.
    pub fn write_error(&mut self, growth: u64, exceeds_capacity: bool) -> Option<io::Error> {
        let no_space = (self.is_full && growth > 0 || exceeds_capacity).then_some(Fault::NoSpace);
        let fault = self.writes.as_mut().and_then(Iterator::next).or(no_space);
        self.inject(fault)
    }

    pub fn sync_error(&mut self) -> Option<io::Error> {
        let fault = self.syncs.as_mut().and_then(Iterator::next);
        self.inject(fault)
    }

    /// Returns the error, if any, for a directory operation. `is_new` means that it needs space.
    pub fn check_directory_op(&mut self, is_new: bool) -> io::Result<()> {
        let no_space = (self.is_full && is_new).then_some(Fault::NoSpace);
        let fault = self.directory_ops.as_mut().and_then(Iterator::next).or(no_space);
        self.inject(fault).map_or(Ok(()), Err)
    }

    fn inject(&mut self, fault: Option<Fault>) -> Option<io::Error> {
        self.injected_count += u64::from(fault.is_some());
        fault.map(Fault::error)
    }
}
