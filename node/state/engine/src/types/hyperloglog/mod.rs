//! `HyperLogLog` sketches in Redis's format: a string that clients can read, write and copy between
//! servers.
//!
//! ```text
//! offset size
//!  0     4   "HYLL"
//!  4     1   encoding
//!  5     3   unused
//!  8     8   cardinality
//! 16     ..  registers
//! ```
//!
//! There are 16384 registers. The low 14 bits of an element's hash select one, which keeps the
//! longest run of zeros (plus one) seen in the remaining bits. The encoding is 0 for [`dense`] (6
//! bits per register) and 1 for [`sparse`] (run-length encoded). The cardinality is the cached
//! estimate, little-endian; its highest bit marks it as stale.
//!
//! All input is validated, because clients can store arbitrary bytes under the key.

mod dense;
mod estimate;
mod hash;
mod self_test;
mod sparse;

use alloc::vec;
use alloc::vec::Vec;

pub use self_test::self_test;
pub use sparse::Run;

/// How many registers there are.
pub const REGISTERS: usize = 1 << INDEX_BITS;

const INDEX_BITS: u32 = 14;
/// Number of hash bits that do not select the register. A register's value is at most one more.
const ZERO_RUN_BITS: u32 = 64 - INDEX_BITS;
const HEADER_BYTES: usize = 16;
const MAGIC: &[u8; 4] = b"HYLL";
const ENCODING_OFFSET: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The highest bit of the cardinality's last byte. Set if the cached estimate is stale.
const STALE_FLAG: u8 = 0x80;

/// The register data is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupted;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterEncoding {
    /// 6 bits each.
    Dense,
    /// Run lengths.
    Sparse,
}

/// A string with a valid `HyperLogLog` header. Its registers may still be corrupted.
#[derive(Clone, Copy, Debug)]
pub struct HyperLogLogRef<'a> {
    bytes: &'a [u8],
}

impl<'a> HyperLogLogRef<'a> {
    /// Validates the header, and the length if the encoding is dense.
    pub fn new(bytes: &'a [u8]) -> Option<Self> {
        let (header, _) = bytes.split_at_checked(HEADER_BYTES)?;
        let is_valid = match header[ENCODING_OFFSET] {
            DENSE => bytes.len() == dense::BYTES,
            SPARSE => true,
            _ => false,
        };
        (is_valid && header.starts_with(MAGIC)).then_some(HyperLogLogRef { bytes })
    }

    pub fn encoding(self) -> RegisterEncoding {
        match self.bytes[ENCODING_OFFSET] {
            DENSE => RegisterEncoding::Dense,
            _ => RegisterEncoding::Sparse,
        }
    }

    /// Iterates over the runs of a sparse sketch.
    pub fn runs(self) -> impl Iterator<Item = Result<Run, Corrupted>> {
        sparse::runs(&self.bytes[HEADER_BYTES..])
    }

    /// Returns the estimated cardinality, from the cache unless that is stale.
    ///
    /// # Errors
    /// Returns [`Corrupted`] if the sparse registers are malformed.
    pub fn count(self) -> Result<u64, Corrupted> {
        let cached = u64::from_le_bytes(
            self.bytes[8..HEADER_BYTES].try_into().expect("the cached cardinality has eight bytes"),
        );
        if cached >> 63 == 0 {
            return Ok(cached);
        }
        match self.encoding() {
            RegisterEncoding::Dense => Ok(dense::count(&self.bytes[HEADER_BYTES..])),
            RegisterEncoding::Sparse => sparse::count(&self.bytes[HEADER_BYTES..]),
        }
    }
}

/// The union of several sketches.
#[derive(Debug)]
pub struct Union {
    /// In the dense encoding.
    registers: Vec<u8>,
    has_member: bool,
    has_dense_member: bool,
}

impl Default for Union {
    fn default() -> Self {
        Union {
            registers: vec![0; dense::BYTES - HEADER_BYTES],
            has_member: false,
            has_dense_member: false,
        }
    }
}

impl Union {
    /// Merges `other` into the union.
    ///
    /// # Errors
    /// Returns [`Corrupted`] if `other` is malformed. The union must be discarded then.
    pub fn merge(&mut self, other: HyperLogLogRef<'_>) -> Result<(), Corrupted> {
        let (theirs, ours) = (&other.bytes[HEADER_BYTES..], &mut self.registers[..]);
        let is_first = !core::mem::replace(&mut self.has_member, true);
        if other.encoding() == RegisterEncoding::Sparse {
            return sparse::unpack(theirs, |index, value| {
                dense::set(ours, index, value.max(dense::get(ours, index)));
            });
        }
        self.has_dense_member = true;
        if is_first {
            ours.copy_from_slice(theirs);
        } else {
            dense::merge(theirs, ours);
        }
        Ok(())
    }

    /// Returns the estimated cardinality.
    pub fn count(&self) -> u64 {
        dense::count(&self.registers)
    }

    /// Raises the registers of `member`, which has been merged or is empty, to those of the union. It
    /// stays sparse if all members are, up to `sparse_bytes_max` bytes.
    ///
    /// # Errors
    /// Returns [`Corrupted`] if its sparse registers are malformed.
    pub fn store(
        &self,
        member: &mut HyperLogLog,
        sparse_bytes_max: usize,
    ) -> Result<(), Corrupted> {
        if !self.has_dense_member {
            return dense::try_for_each_nonzero(&self.registers, |index, value| {
                member.raise_register(index, value, sparse_bytes_max).map(drop)
            });
        }
        member.bytes.truncate(HEADER_BYTES);
        member.bytes[ENCODING_OFFSET] = DENSE;
        member.bytes.extend_from_slice(&self.registers);
        Ok(())
    }
}

/// An owned, mutable `HyperLogLog`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HyperLogLog {
    bytes: Vec<u8>,
}

impl Default for HyperLogLog {
    fn default() -> Self {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes[..MAGIC.len()].copy_from_slice(MAGIC);
        bytes[ENCODING_OFFSET] = SPARSE;
        bytes.extend_from_slice(&sparse::ALL_ZERO);
        HyperLogLog { bytes }
    }
}

impl HyperLogLog {
    pub fn copy_of(original: HyperLogLogRef<'_>) -> Self {
        HyperLogLog { bytes: original.bytes.to_vec() }
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn as_ref(&self) -> HyperLogLogRef<'_> {
        HyperLogLogRef { bytes: &self.bytes }
    }

    /// Adds an element; true if a register changed. Stays sparse up to `sparse_bytes_max` bytes.
    ///
    /// # Errors
    /// Returns [`Corrupted`] if the sparse registers are malformed.
    pub fn add(&mut self, element: &[u8], sparse_bytes_max: usize) -> Result<bool, Corrupted> {
        let (index, value) = hash::register_of(element);
        self.raise_register(index, value, sparse_bytes_max)
    }

    /// Raises a register to `value`; true if it was less. Stays sparse up to `sparse_bytes_max`
    /// bytes.
    ///
    /// # Errors
    /// Returns [`Corrupted`] if the sparse registers are malformed.
    pub fn raise_register(
        &mut self,
        index: usize,
        value: u8,
        sparse_bytes_max: usize,
    ) -> Result<bool, Corrupted> {
        if self.as_ref().encoding() == RegisterEncoding::Sparse {
            match sparse::raise(&mut self.bytes, HEADER_BYTES, index, value, sparse_bytes_max)? {
                sparse::RaiseOutcome::Unchanged => return Ok(false),
                sparse::RaiseOutcome::Changed => {
                    self.mark_stale();
                    return Ok(true);
                }
                sparse::RaiseOutcome::DoesNotFit => self.convert_to_dense()?,
            }
        }
        Ok(raise_dense(&mut self.bytes, index, value))
    }

    /// Changes the encoding to dense.
    ///
    /// # Errors
    /// Returns [`Corrupted`] if the sparse registers are malformed.
    pub fn convert_to_dense(&mut self) -> Result<(), Corrupted> {
        if self.as_ref().encoding() == RegisterEncoding::Sparse {
            let mut bytes = vec![0; dense::BYTES];
            sparse::unpack(&self.bytes[HEADER_BYTES..], |index, value| {
                dense::set(&mut bytes[HEADER_BYTES..], index, value);
            })?;
            bytes[..HEADER_BYTES].copy_from_slice(&self.bytes[..HEADER_BYTES]);
            bytes[ENCODING_OFFSET] = DENSE;
            self.bytes = bytes;
        }
        Ok(())
    }

    /// Invalidates the cached estimate.
    pub fn mark_stale(&mut self) {
        self.bytes[HEADER_BYTES - 1] |= STALE_FLAG;
    }
}

/// Stores the estimate in the header of a `HyperLogLog`, and marks it as current.
pub fn cache_count(bytes: &mut [u8], count: u64) {
    bytes[8..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
}

/// Adds an element to the bytes of a dense `HyperLogLog`, in place; true if a register changed.
pub fn add_dense(bytes: &mut [u8], element: &[u8]) -> bool {
    let (index, value) = hash::register_of(element);
    raise_dense(bytes, index, value)
}

fn raise_dense(bytes: &mut [u8], index: usize, value: u8) -> bool {
    let registers = &mut bytes[HEADER_BYTES..];
    if dense::get(registers, index) >= value {
        return false;
    }
    dense::set(registers, index, value);
    bytes[HEADER_BYTES - 1] |= STALE_FLAG;
    true
}

/// The values of all registers of a dense `HyperLogLog`, in order.
pub fn dense_registers(bytes: &[u8]) -> impl Iterator<Item = u8> {
    (0..REGISTERS).map(|index| dense::get(&bytes[HEADER_BYTES..], index))
}

#[cfg(test)]
mod tests;
