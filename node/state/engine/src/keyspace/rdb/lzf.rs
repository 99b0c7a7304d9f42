//! LZF compression and decompression (the `LibLZF` format).
//!
//! Compressed data is a sequence of these instructions. Each letter is one bit of `n` or `d`, and a
//! copy repeats earlier output.
//!
//! ```text
//! 000nnnnn                      a literal: the next n + 1 bytes
//! nnnddddd dddddddd             copy n + 2 bytes, starting d + 1 bytes back (n is 1 to 6)
//! 111ddddd nnnnnnnn dddddddd    copy n + 9 bytes, starting d + 1 bytes back
//! ```

use alloc::boxed::Box;
use alloc::vec::Vec;

/// Maximum length of a literal run, and of a back-reference.
const LITERAL_MAX: usize = 32;
const MATCH_MAX: usize = 264;
/// The highest compression ratio: a repetition takes three bytes.
pub(super) const RATIO_MAX: usize = MATCH_MAX / 3;
/// Maximum distance of a back-reference.
const DISTANCE_MAX: usize = 8192;

/// Decompresses `compressed`. Returns `None` unless it is valid and yields exactly `expanded_len`
/// bytes.
pub(super) fn decompress(compressed: &[u8], expanded_len: usize) -> Option<Vec<u8>> {
    // Three input bytes yield at most 264, so never allocate more than that.
    if expanded_len > compressed.len().checked_mul(RATIO_MAX)? {
        return None;
    }
    let mut out = Vec::with_capacity(expanded_len);
    let mut rest = compressed;
    while let [control, tail @ ..] = rest {
        let control = usize::from(*control);
        if control < LITERAL_MAX {
            let (literal, tail) = tail.split_at_checked(control + 1)?;
            if out.len() + literal.len() > expanded_len {
                return None;
            }
            out.extend_from_slice(literal);
            rest = tail;
        } else {
            let (extra, tail) = match (control >> 5, tail) {
                (7, [extra, tail @ ..]) => (usize::from(*extra), tail),
                (7, []) => return None,
                _ => (0, tail),
            };
            let (low, tail) = tail.split_first()?;
            let distance = ((control & 31) << 8 | usize::from(*low)) + 1;
            let len = (control >> 5) + extra + 2;
            if out.len() + len > expanded_len {
                return None;
            }
            copy_match(&mut out, distance, len)?;
            rest = tail;
        }
    }
    (out.len() == expanded_len).then_some(out)
}

/// Copies `len` bytes from `distance` bytes back. The source may overlap the output.
fn copy_match(out: &mut Vec<u8>, distance: usize, len: usize) -> Option<()> {
    let from = out.len().checked_sub(distance)?;
    let mut remaining = len;
    while remaining > 0 {
        // The data has period `distance`, so each round can copy everything written since `from`.
        let part = remaining.min(out.len() - from);
        out.extend_from_within(from..from + part);
        remaining -= part;
    }
    Some(())
}

/// Base-2 logarithm of the size of the match table.
const TABLE_BITS: u32 = 13;

/// A reusable LZF compressor.
#[derive(Debug)]
pub(crate) struct Compressor {
    /// Last position of each three-byte hash, counted across all inputs.
    positions: Box<[u32; 1 << TABLE_BITS]>,
    /// Position of the current input. Smaller table entries are from earlier inputs and are
    /// ignored.
    base: u32,
    output: Vec<u8>,
}

impl Default for Compressor {
    fn default() -> Self {
        let positions = alloc::vec![0; 1 << TABLE_BITS]
            .try_into()
            .expect("the vector has the length of the array");
        Compressor { positions, base: 1, output: Vec::new() }
    }
}

impl Compressor {
    /// Compresses `text`, or returns `None` if that saves fewer than four bytes. The output does
    /// not depend on earlier inputs.
    pub(super) fn compress(&mut self, text: &[u8]) -> Option<&[u8]> {
        let max_len = text.len().checked_sub(4)?;
        let len = u32::try_from(text.len()).ok().filter(|len| *len < 1 << 30)?;
        if self.base.checked_add(len).is_none() {
            *self = Compressor { output: core::mem::take(&mut self.output), ..Self::default() };
        }
        let base = self.base;
        self.base += len;
        self.output.clear();
        let (mut offset, mut written, mut misses) = (0, 0, 0);
        while let Some(window) = text.get(offset..).and_then(<[u8]>::first_chunk::<4>) {
            let trigram = u32::from_le_bytes(*window) << 8;
            let position = &mut self.positions
                [(trigram.wrapping_mul(0x9e37_79b1) >> (32 - TABLE_BITS)) as usize];
            let match_start = core::mem::replace(position, base + offset as u32).checked_sub(base);
            let found = match_start.map(|match_start| match_start as usize).filter(|match_start| {
                offset - match_start <= DISTANCE_MAX
                    && text[*match_start..*match_start + 3] == window[..3]
            });
            let Some(match_start) = found else {
                // Skip ahead faster in incompressible data.
                misses += 1;
                offset += 1 + misses / 32;
                continue;
            };
            misses = 0;
            let match_len = common_prefix_len(&text[match_start..], &text[offset..]).min(MATCH_MAX);
            self.push_literal(&text[written..offset]);
            self.push_match(offset - match_start, match_len);
            if self.output.len() > max_len {
                return None;
            }
            offset += match_len;
            written = offset;
        }
        if self.output.len() + (text.len() - written) > max_len {
            return None;
        }
        self.push_literal(&text[written..]);
        (self.output.len() <= max_len).then_some(&self.output)
    }

    fn push_literal(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(LITERAL_MAX) {
            self.output.push((part.len() - 1) as u8);
            self.output.extend_from_slice(part);
        }
    }

    fn push_match(&mut self, distance: usize, len: usize) {
        let [.., high, low] = (distance - 1).to_be_bytes();
        match len - 2 {
            len @ 0..7 => self.output.extend_from_slice(&[(len as u8) << 5 | high, low]),
            len => self.output.extend_from_slice(&[7 << 5 | high, (len - 7) as u8, low]),
        }
    }
}

fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    let (words, _) = right.as_chunks::<8>();
    for (index, (a, b)) in left.as_chunks::<8>().0.iter().zip(words).enumerate() {
        let differing = u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b);
        if differing != 0 {
            return 8 * index + differing.trailing_zeros() as usize / 8;
        }
    }
    let start = left.len().min(right.len()) / 8 * 8;
    let rest = left[start..].iter().zip(&right[start..]);
    start + rest.take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn literals_and_repetitions() {
        assert_eq!(
            decompress(&[2, b'a', b'b', b'c'], 3).expect("a literal run decompresses"),
            b"abc"
        );
        assert_eq!(decompress(&[0, b'a', 0xe0, 1, 0], 11).expect("a run decompresses"), [b'a'; 11]);
        assert_eq!(
            decompress(&[1, b'a', b'b', 0x20, 1], 5).expect("an overlapping match decompresses"),
            b"ababa"
        );
    }

    #[test]
    fn invalid_input_is_rejected() {
        for (compressed, expanded_len) in [
            (&[2, b'a'][..], 3),
            (&[0x20, 0], 3),
            (&[0, b'a', 0xe0], 3),
            (&[0, b'a'], 2),
            (&[1, b'a', b'b'], 1),
            (&[], 1 << 40),
        ] {
            assert_eq!(decompress(compressed, expanded_len), None, "{compressed:?}");
        }
    }

    #[test]
    fn output_is_independent_of_earlier_inputs() {
        let mut compressor = Compressor::default();
        let text = b"one text and one text and one text";
        let first = compressor.compress(text).expect("the text is compressible").to_vec();
        assert_eq!(compressor.compress(b"and one text that is another"), None);
        assert_eq!(compressor.compress(text), Some(&*first));
        compressor.base = u32::MAX - 3;
        assert_eq!(compressor.compress(text), Some(&*first));
    }

    proptest! {
        #[test]
        fn compression_round_trips(
            words in prop::collection::vec(prop::collection::vec(0..4_u8, 1..20), 1..8),
            order in prop::collection::vec(any::<prop::sample::Index>(), 0..3000),
            noise in prop::collection::vec(any::<u8>(), 0..300),
        ) {
            let mut text = noise;
            order.iter().for_each(|word| text.extend(word.get(&words)));
            let mut compressor = Compressor::default();
            for text in [&text[..], &text[text.len() / 2..]] {
                if let Some(compressed) = compressor.compress(text) {
                    prop_assert!(compressed.len() + 4 <= text.len());
                    prop_assert_eq!(&decompress(compressed, text.len()).expect("the output decompresses"), text);
                }
            }
        }
    }
}
