//! The sparse encoding: run-length encoded registers.
//!
//! ```text
//! 00llllll            1 to 64 registers are zero
//! 01llllll llllllll   1 to 16384 registers are zero
//! 1vvvvvll            1 to 4 registers have a value of 1 to 32
//! ```

use alloc::vec::Vec;

use super::estimate::Histogram;
use super::{Corrupted, REGISTERS};

const SHORT_ZERO_RUN_MAX: usize = 64;
const VALUE_MAX: u8 = 32;
const VALUE_RUN_MAX: usize = 4;
/// Number of runs scanned for merging after a change, as in Redis.
const MERGE_SCAN_RUNS: usize = 5;

pub(super) const ALL_ZERO: [u8; 2] = [0x40 | ((REGISTERS - 1) >> 8) as u8, 0xff];

/// Registers in a row that have the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub value: u8,
    /// Number of registers.
    pub len: usize,
    /// Encoded size in bytes.
    pub bytes: usize,
}

impl Run {
    fn decode(bytes: &[u8]) -> Result<Self, Corrupted> {
        let (first_register, rest) = bytes.split_first().ok_or(Corrupted)?;
        let low = usize::from(first_register & 0x3f);
        Ok(match first_register >> 6 {
            0 => Run { value: 0, len: low + 1, bytes: 1 },
            1 => {
                let second = usize::from(*rest.first().ok_or(Corrupted)?);
                Run { value: 0, len: (low << 8 | second) + 1, bytes: 2 }
            }
            _ => Run {
                value: (first_register >> 2 & 0x1f) + 1,
                len: usize::from(first_register & 3) + 1,
                bytes: 1,
            },
        })
    }
}

/// Iterates over the runs of sparse registers. Stops after the first error.
pub(super) fn runs(mut rest: &[u8]) -> impl Iterator<Item = Result<Run, Corrupted>> {
    core::iter::from_fn(move || {
        let run = (!rest.is_empty()).then(|| Run::decode(rest))?;
        rest = run.map_or(&[], |run| &rest[run.bytes..]);
        Some(run)
    })
}

/// Calls `visit` with each run and its first register. Fails unless the runs cover exactly all
/// registers.
fn for_each_run(registers: &[u8], mut visit: impl FnMut(usize, Run)) -> Result<(), Corrupted> {
    let mut first_register = 0;
    for run in runs(registers) {
        let run = run?;
        if first_register + run.len > REGISTERS {
            return Err(Corrupted);
        }
        visit(first_register, run);
        first_register += run.len;
    }
    if first_register == REGISTERS { Ok(()) } else { Err(Corrupted) }
}

/// Calls `visit` with every register that is not zero.
pub(super) fn unpack(registers: &[u8], mut visit: impl FnMut(usize, u8)) -> Result<(), Corrupted> {
    for_each_run(registers, |first_register, run| {
        if run.value > 0 {
            (first_register..first_register + run.len).for_each(|index| visit(index, run.value));
        }
    })
}

/// Estimates the cardinality.
pub(super) fn count(registers: &[u8]) -> Result<u64, Corrupted> {
    let mut histogram = Histogram::default();
    for_each_run(registers, |_, run| histogram.add(run.value, run.len as u32))?;
    Ok(histogram.estimate())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RaiseOutcome {
    /// The register already has at least this value.
    Unchanged,
    Changed,
    /// The value or the resulting size requires the dense encoding.
    DoesNotFit,
}

/// Raises register `index`. The registers start at byte `start`, and the string may grow to
/// `bytes_max`.
///
/// As in Redis, only the run that holds the register is rewritten and merged with its neighbors, so
/// the same additions produce the same bytes.
pub(super) fn raise(
    bytes: &mut Vec<u8>,
    start: usize,
    index: usize,
    value: u8,
    bytes_max: usize,
) -> Result<RaiseOutcome, Corrupted> {
    if value > VALUE_MAX {
        return Ok(RaiseOutcome::DoesNotFit);
    }
    // The byte offsets of the run that holds the register and of the one before it.
    let (mut offset, mut previous) = (start, start);
    let (mut first, mut run) = (0, Run::decode(&bytes[start..])?);
    while index >= first + run.len {
        previous = offset;
        offset += run.bytes;
        first += run.len;
        run = Run::decode(&bytes[offset..])?;
    }
    if run.value >= value {
        return Ok(RaiseOutcome::Unchanged);
    }
    let mut replacement = ReplacementRuns::default();
    replacement.push(run.value, index - first);
    replacement.push(value, 1);
    replacement.push(run.value, first + run.len - 1 - index);
    if replacement.len > run.bytes && bytes.len() - run.bytes + replacement.len > bytes_max {
        return Ok(RaiseOutcome::DoesNotFit);
    }
    bytes.splice(offset..offset + run.bytes, replacement.as_slice().iter().copied());
    merge_runs(bytes, previous);
    Ok(RaiseOutcome::Changed)
}

/// Merges adjacent runs with the same value, starting at byte `offset`.
fn merge_runs(bytes: &mut Vec<u8>, mut offset: usize) {
    for _ in 0..MERGE_SCAN_RUNS {
        let Some(Ok(run)) = bytes.get(offset..).map(Run::decode) else { return };
        let next = bytes.get(offset + 1..).map(Run::decode);
        match next {
            Some(Ok(next))
                if run.value > 0
                    && next.value == run.value
                    && run.len + next.len <= VALUE_RUN_MAX =>
            {
                bytes[offset] = value_byte(run.value, run.len + next.len);
                bytes.remove(offset + 1);
            }
            _ => offset += run.bytes,
        }
    }
}

fn value_byte(value: u8, len: usize) -> u8 {
    0x80 | (value - 1) << 2 | (len - 1) as u8
}

/// The runs that replace a split run: the part before the register, the register, and the part
/// after.
#[derive(Default)]
struct ReplacementRuns {
    bytes: [u8; 5],
    len: usize,
}

impl ReplacementRuns {
    fn push(&mut self, value: u8, len: usize) {
        match (value, len) {
            (_, 0) => {}
            (0, 1..=SHORT_ZERO_RUN_MAX) => self.push_byte((len - 1) as u8),
            (0, _) => {
                self.push_byte(0x40 | ((len - 1) >> 8) as u8);
                self.push_byte((len - 1) as u8);
            }
            _ => self.push_byte(value_byte(value, len)),
        }
    }

    fn push_byte(&mut self, byte: u8) {
        self.bytes[self.len] = byte;
        self.len += 1;
    }

    fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}
