//! Bit counting, searching and bitwise operations on byte slices, one machine word at a time.
//!
//! Bit 0 is the most significant bit of the first byte. Bit ranges must lie within the slice.

use alloc::vec::Vec;
use core::ops::Range;

use crate::types::vectorized;

/// `BITOP` combines this many bytes of all inputs at a time, which stay in the first-level cache.
const BLOCK_BYTES: usize = 4096;

/// Counts the set bits in a range.
pub(super) fn count_ones_in_range(bytes: &[u8], bits: Range<u64>) -> u64 {
    if bits.is_empty() {
        return 0;
    }
    let (first, last) = ((bits.start / 8) as usize, ((bits.end - 1) / 8) as usize);
    let bits_before = bytes[first] & !(0xff >> (bits.start % 8));
    let bits_after = bytes[last] & (0x7f >> ((bits.end - 1) % 8));
    count_ones(&bytes[first..=last]) - u64::from(bits_before.count_ones() + bits_after.count_ones())
}

fn count_ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let in_words = vectorized(
        #[inline(always)]
        || {
            let mut count = 0;
            for word in words {
                count += u64::from(u64::from_le_bytes(*word).count_ones());
            }
            count
        },
    );
    in_words + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

/// Returns the position of the first bit in the range that equals `bit_value`.
pub(super) fn find_bit(bytes: &[u8], bits: Range<u64>, bit_value: bool) -> Option<u64> {
    if bits.is_empty() {
        return None;
    }
    // The byte value that contains no matching bit.
    let filler = if bit_value { 0x00 } else { 0xff };
    let first = (bits.start / 8) as usize;
    let head = (bytes[first] ^ filler) & (0xff >> (bits.start % 8));
    let (byte_index, matching_bits) = if head != 0 {
        (first, head)
    } else {
        let last = ((bits.end - 1) / 8) as usize;
        let index = first + 1 + find_other_than(&bytes[first + 1..=last], filler)?;
        (index, bytes[index] ^ filler)
    };
    let bit = byte_index as u64 * 8 + u64::from(matching_bits.leading_zeros());
    (bit < bits.end).then_some(bit)
}

/// Returns the index of the first byte that differs from `filler`.
fn find_other_than(bytes: &[u8], filler: u8) -> Option<usize> {
    let (words, _) = bytes.as_chunks::<8>();
    let skipped = words.iter().take_while(|word| **word == [filler; 8]).count() * 8;
    bytes[skipped..].iter().position(|byte| *byte != filler).map(|index| skipped + index)
}

/// A `BITOP` operation. Shorter inputs are padded with zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    And,
    Or,
    Xor,
    /// The complement of the only input.
    Not,
    /// Bits set in the first input and in no other.
    Diff,
    /// Bits set in any other input but not in the first.
    Diff1,
    /// Bits set in the first input and in at least one other.
    AndOr,
    /// Bits set in exactly one input.
    One,
}

impl Operation {
    /// Returns the result for at least one input. `len` is the length of the longest.
    pub fn apply(self, inputs: &[impl AsRef<[u8]>], len: usize) -> Vec<u8> {
        // A zeroed allocation of this size would consist of new pages.
        let mut result = Vec::with_capacity(len);
        // For `One`: the bits that are set in more than one input.
        let mut repeated = Vec::new();
        for start in (0..len).step_by(BLOCK_BYTES) {
            let end = len.min(start + BLOCK_BYTES);
            let mut blocks = inputs.iter().map(|input| {
                let input = input.as_ref();
                &input[start.min(input.len())..end.min(input.len())]
            });
            let first = blocks.next().expect("there is an input");
            if !matches!(self, Operation::Diff1 | Operation::AndOr) {
                result.extend_from_slice(first);
            }
            result.resize(end, 0);
            let block = &mut result[start..];
            vectorized(
                #[inline(always)]
                || self.apply_to_block(block, first, blocks, &mut repeated),
            );
        }
        result
    }

    /// `block` starts as zero for the operations that apply `first` last, and otherwise as `first`.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it must be compiled for each instruction set")]
    fn apply_to_block<'a>(
        self,
        block: &mut [u8],
        first: &[u8],
        others: impl Iterator<Item = &'a [u8]>,
        repeated: &mut Vec<u8>,
    ) {
        repeated.clear();
        for other in others {
            match self {
                Operation::And => combine_bytes(block, other, |a, b| a & b),
                Operation::Diff => combine_bytes(block, other, |a, b| a & !b),
                Operation::Xor => combine_bytes(block, other, |a, b| a ^ b),
                Operation::One => {
                    repeated.resize(block.len(), 0);
                    for ((once, twice), byte) in block.iter_mut().zip(&mut *repeated).zip(other) {
                        *twice |= *once & byte;
                        *once |= byte;
                    }
                }
                _ => combine_bytes(block, other, |a, b| a | b),
            }
        }
        match self {
            Operation::Not => combine_bytes(block, &[], |a, _| !a),
            Operation::Diff1 => combine_bytes(block, first, |a, b| a & !b),
            Operation::AndOr => combine_bytes(block, first, |a, b| a & b),
            Operation::One => combine_bytes(block, repeated, |a, b| a & !b),
            _ => {}
        }
    }
}

/// Combines each byte of `result` with the corresponding byte of `bytes`, or with zero past its
/// end. The compiler vectorizes these loops.
#[inline(always)]
#[expect(clippy::inline_always, reason = "it must be compiled for each instruction set")]
fn combine_bytes(result: &mut [u8], bytes: &[u8], op: impl Fn(u8, u8) -> u8) {
    let (covered, rest) = result.split_at_mut(bytes.len());
    covered.iter_mut().zip(bytes).for_each(|(a, b)| *a = op(*a, *b));
    rest.iter_mut().for_each(|a| *a = op(*a, 0));
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec as vec_of;
    use proptest::prelude::*;

    use super::*;

    fn bit(bytes: &[u8], index: u64) -> bool {
        bytes.get((index / 8) as usize).is_some_and(|byte| byte & (0x80 >> (index % 8)) != 0)
    }

    /// Generates bytes with frequent long runs of equal bits, and a bit range within them.
    fn bytes_and_bits() -> impl Strategy<Value = (Vec<u8>, Range<u64>)> {
        let byte = prop_oneof![3 => Just(0_u8), 3 => Just(0xff), 1 => any::<u8>()];
        vec_of(byte, 1..40).prop_flat_map(|bytes| {
            let end = bytes.len() as u64 * 8;
            (Just(bytes), 0..end, 0..=end).prop_map(|(bytes, from, to)| (bytes, from..to))
        })
    }

    proptest! {
        #[test]
        fn count_and_find_match_naive_loop((bytes, bits) in bytes_and_bits()) {
            let ones = bits.clone().filter(|index| bit(&bytes, *index)).count() as u64;
            prop_assert_eq!(count_ones_in_range(&bytes, bits.clone()), ones);
            for bit_value in [false, true] {
                let found = bits.clone().find(|index| bit(&bytes, *index) == bit_value);
                prop_assert_eq!(find_bit(&bytes, bits.clone(), bit_value), found);
            }
        }

        #[test]
        fn operations_match_bitwise_model(
            strings in vec_of(vec_of(any::<u8>(), 0..20), 1..5),
            repeats in prop_oneof![9 => Just(1), 1 => Just(BLOCK_BYTES / 10)],
        ) {
            let strings: Vec<_> = strings.iter().map(|string| string.repeat(repeats)).collect();
            let len = strings.iter().map(Vec::len).max().unwrap_or(0);
            for operation in [
                Operation::And, Operation::Or, Operation::Xor, Operation::Diff, Operation::Diff1,
                Operation::AndOr, Operation::One,
            ] {
                let result = operation.apply(&strings, len);
                prop_assert_eq!(result.len(), len);
                for index in 0..len as u64 * 8 {
                    let first = bit(&strings[0], index);
                    let set_count = strings.iter().filter(|string| bit(string, index)).count();
                    let others = set_count - usize::from(first);
                    let expected = match operation {
                        Operation::And => set_count == strings.len(),
                        Operation::Or => set_count > 0,
                        Operation::Xor => set_count % 2 == 1,
                        Operation::Diff => first && others == 0,
                        Operation::Diff1 => !first && others > 0,
                        Operation::AndOr => first && others > 0,
                        _ => set_count == 1,
                    };
                    prop_assert_eq!(bit(&result, index), expected, "{:?} at {}", operation, index);
                }
            }
            let inverted: Vec<u8> = strings[0].iter().map(|byte| !byte).collect();
            prop_assert_eq!(Operation::Not.apply(&strings[..1], strings[0].len()), inverted);
        }
    }
}
