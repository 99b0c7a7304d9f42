//! The compression of `LibLZF`, both ways.
//!
//! ```text
//! 000nnnnn, n + 1 bytes                 these bytes
//! nnndddddd dddddddd                    n + 2 bytes again from d + 1 back
//! 111ddddd nnnnnnnn dddddddd            n + 9 bytes again from d + 1 back
//! ```

use alloc::boxed::Box;
use alloc::vec::Vec;

/// The most bytes that one step stands for.
const LITERAL_MAX: usize = 32;
const REPEATED_MAX: usize = 264;
/// The highest compression ratio: a repetition takes three bytes.
pub(super) const RATIO_MAX: usize = REPEATED_MAX / 3;
/// How far back a repetition may be.
const BACK_MAX: usize = 8192;

/// The `whole` bytes that `packed` stands for; `None` if it stands for anything else.
pub(super) fn expand(packed: &[u8], whole: usize) -> Option<Vec<u8>> {
    // Three bytes stand for 264 at most: more memory than that is not taken.
    if whole > packed.len().checked_mul(RATIO_MAX)? {
        return None;
    }
    let mut out = Vec::with_capacity(whole);
    let mut rest = packed;
    while let [control, tail @ ..] = rest {
        let control = usize::from(*control);
        if control < LITERAL_MAX {
            let (literal, tail) = tail.split_at_checked(control + 1)?;
            if out.len() + literal.len() > whole {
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
            let back = ((control & 31) << 8 | usize::from(*low)) + 1;
            let len = (control >> 5) + extra + 2;
            if out.len() + len > whole {
                return None;
            }
            repeat(&mut out, back, len)?;
            rest = tail;
        }
    }
    (out.len() == whole).then_some(out)
}

/// Appends `len` bytes that stand `back` bytes before them, some of which may just be written.
fn repeat(out: &mut Vec<u8>, back: usize, len: usize) -> Option<()> {
    let from = out.len().checked_sub(back)?;
    let mut left = len;
    while left > 0 {
        // What is there repeats itself every `back` bytes, so each round can copy all of it.
        let part = left.min(out.len() - from);
        out.extend_from_within(from..from + part);
        left -= part;
    }
    Some(())
}

/// As a power of two, how many places in the text are remembered by what stands there.
const PLACES_BITS: u32 = 13;

/// Compresses texts, one after the other.
#[derive(Debug)]
pub(crate) struct Compressor {
    /// Where three bytes with this hash stood last, counted from the first text on.
    places: Box<[u32; 1 << PLACES_BITS]>,
    /// Where the present text begins in that count. What was remembered of earlier ones is below.
    base: u32,
    packed: Vec<u8>,
}

impl Default for Compressor {
    fn default() -> Self {
        let places = alloc::vec![0; 1 << PLACES_BITS].try_into().expect("they are so many");
        Compressor { places, base: 1, packed: Vec::new() }
    }
}

impl Compressor {
    /// The text compressed; `None` if that would not save four bytes at least. It depends on the text
    /// alone.
    pub(super) fn compress(&mut self, text: &[u8]) -> Option<&[u8]> {
        let most = text.len().checked_sub(4)?;
        let len = u32::try_from(text.len()).ok().filter(|len| *len < 1 << 30)?;
        if self.base.checked_add(len).is_none() {
            *self = Compressor { packed: core::mem::take(&mut self.packed), ..Self::default() };
        }
        let base = self.base;
        self.base += len;
        self.packed.clear();
        let (mut at, mut written, mut misses) = (0, 0, 0);
        while let Some(four) = text.get(at..).and_then(<[u8]>::first_chunk::<4>) {
            let three = u32::from_le_bytes(*four) << 8;
            let place =
                &mut self.places[(three.wrapping_mul(0x9e37_79b1) >> (32 - PLACES_BITS)) as usize];
            let before = core::mem::replace(place, base + at as u32).checked_sub(base);
            let found = before.map(|before| before as usize).filter(|before| {
                at - before <= BACK_MAX && text[*before..*before + 3] == four[..3]
            });
            let Some(before) = found else {
                // Where nothing repeats itself, less and less is looked at.
                misses += 1;
                at += 1 + misses / 32;
                continue;
            };
            misses = 0;
            let repeated = common(&text[before..], &text[at..]).min(REPEATED_MAX);
            self.push_literal(&text[written..at]);
            self.push_repetition(at - before, repeated);
            if self.packed.len() > most {
                return None;
            }
            at += repeated;
            written = at;
        }
        if self.packed.len() + (text.len() - written) > most {
            return None;
        }
        self.push_literal(&text[written..]);
        (self.packed.len() <= most).then_some(&self.packed)
    }

    fn push_literal(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(LITERAL_MAX) {
            self.packed.push((part.len() - 1) as u8);
            self.packed.extend_from_slice(part);
        }
    }

    fn push_repetition(&mut self, back: usize, len: usize) {
        let [.., high, low] = (back - 1).to_be_bytes();
        match len - 2 {
            len @ 0..7 => self.packed.extend_from_slice(&[(len as u8) << 5 | high, low]),
            len => self.packed.extend_from_slice(&[7 << 5 | high, (len - 7) as u8, low]),
        }
    }
}

/// How many bytes two texts have in common at their beginning.
fn common(one: &[u8], other: &[u8]) -> usize {
    let (words, _) = other.as_chunks::<8>();
    for (nth, (a, b)) in one.as_chunks::<8>().0.iter().zip(words).enumerate() {
        let differing = u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b);
        if differing != 0 {
            return 8 * nth + differing.trailing_zeros() as usize / 8;
        }
    }
    let start = one.len().min(other.len()) / 8 * 8;
    let rest = one[start..].iter().zip(&other[start..]);
    start + rest.take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn literals_and_repetitions() {
        assert_eq!(expand(&[2, b'a', b'b', b'c'], 3).expect("literal"), b"abc");
        assert_eq!(expand(&[0, b'a', 0xe0, 1, 0], 11).expect("a run"), [b'a'; 11]);
        assert_eq!(expand(&[1, b'a', b'b', 0x20, 1], 5).expect("overlapping"), b"ababa");
    }

    #[test]
    fn what_does_not_add_up_is_refused() {
        for (packed, whole) in [
            (&[2, b'a'][..], 3),
            (&[0x20, 0], 3),
            (&[0, b'a', 0xe0], 3),
            (&[0, b'a'], 2),
            (&[1, b'a', b'b'], 1),
            (&[], 1 << 40),
        ] {
            assert_eq!(expand(packed, whole), None, "{packed:?}");
        }
    }

    #[test]
    fn nothing_is_remembered_of_earlier_texts() {
        let mut used = Compressor::default();
        let text = b"one text and one text and one text";
        let first = used.compress(text).expect("it repeats itself").to_vec();
        assert_eq!(used.compress(b"and one text that is another"), None);
        assert_eq!(used.compress(text), Some(&*first));
        used.base = u32::MAX - 3;
        assert_eq!(used.compress(text), Some(&*first));
    }

    proptest! {
        #[test]
        fn texts_come_back(
            words in prop::collection::vec(prop::collection::vec(0..4_u8, 1..20), 1..8),
            order in prop::collection::vec(any::<prop::sample::Index>(), 0..3000),
            noise in prop::collection::vec(any::<u8>(), 0..300),
        ) {
            let mut text = noise;
            order.iter().for_each(|word| text.extend(word.get(&words)));
            let mut compressor = Compressor::default();
            for text in [&text[..], &text[text.len() / 2..]] {
                if let Some(packed) = compressor.compress(text) {
                    prop_assert!(packed.len() + 4 <= text.len());
                    prop_assert_eq!(&expand(packed, text.len()).expect("our own"), text);
                }
            }
        }
    }
}
