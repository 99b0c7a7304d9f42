//! Fault injection for the in-memory disk.

use std::io;

use super::Fault;

/// The pending injected errors, and a count of those returned.
#[derive(Debug, Default)]
pub(super) struct Faults {
    pub writes: Countdown,
    pub syncs: Countdown,
    /// Creations, renames, removals, and syncs of directories.
    pub names: Countdown,
    /// Files cannot grow, and none can be created.
    pub is_full: bool,
    /// Files report that writes may block.
    pub is_slow: bool,
    pub returned: u64,
}

/// A fault and the number of times that it will still occur.
#[derive(Debug, Default)]
pub(super) struct Countdown(Option<(Fault, u32)>);

impl Countdown {
    pub fn set(&mut self, fault: Fault, count: u32) {
        self.0 = (count > 0).then_some((fault, count));
    }

    fn next(&mut self) -> Option<Fault> {
        let (fault, count) = self.0?;
        self.0 = (count > 1).then_some((fault, count - 1));
        Some(fault)
    }
}

impl Faults {
    pub fn clear(&mut self) {
        *self = Faults { returned: self.returned, ..Faults::default() };
    }

    /// Returns the error, if any, for a write that extends its file by `beyond` bytes.
    pub fn write(&mut self, beyond: u64) -> Option<io::Error> {
        let full = (self.is_full && beyond > 0).then_some(Fault::NoSpace);
        let fault = self.writes.next().or(full);
        self.returning(fault)
    }

    pub fn sync(&mut self) -> Option<io::Error> {
        let fault = self.syncs.next();
        self.returning(fault)
    }

    /// Returns the error, if any, for a directory operation. `is_new` means that it needs space.
    pub fn name(&mut self, is_new: bool) -> io::Result<()> {
        let full = (self.is_full && is_new).then_some(Fault::NoSpace);
        let fault = self.names.next().or(full);
        self.returning(fault).map_or(Ok(()), Err)
    }

    fn returning(&mut self, fault: Option<Fault>) -> Option<io::Error> {
        self.returned += u64::from(fault.is_some());
        fault.map(Fault::error)
    }
}
