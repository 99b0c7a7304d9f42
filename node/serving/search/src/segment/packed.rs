//! Arrays of integers that all take the same number of bits, and tables of sorted byte strings.

use std::ops::Range;

/// An integer is read as one word, so this many bytes follow the last array of a buffer.
pub(super) const PADDING_BYTES: usize = 8;

/// The bits that integers up to `max` need.
pub(super) fn width_of(max: usize) -> u8 {
    (usize::BITS - max.leading_zeros()) as u8
}

/// Appends integers of at most 56 bits, least significant bit first, and fills up the last byte.
pub(super) fn pack(out: &mut Vec<u8>, width: u8, values: impl Iterator<Item = usize>) {
    let (mut pending, mut bits) = (0_u128, 0);
    for value in values {
        pending |= (value as u128) << bits;
        bits += width;
        if bits >= 64 {
            out.extend_from_slice(&(pending as u64).to_le_bytes());
            (pending, bits) = (pending >> 64, bits - 64);
        }
    }
    out.extend_from_slice(&pending.to_le_bytes()[..usize::from(bits.div_ceil(8))]);
}

/// Reads what [`pack`] has written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Integers<'a> {
    bytes: &'a [u8],
    width: u8,
}

impl<'a> Integers<'a> {
    /// Takes an array of `len` integers from the start of `bytes`.
    #[inline]
    pub fn take(bytes: &mut &'a [u8], width: u8, len: usize) -> Self {
        let integers = Integers { bytes, width };
        *bytes = &bytes[(len * usize::from(width)).div_ceil(8)..];
        integers
    }

    #[inline]
    pub fn get(self, index: usize) -> usize {
        let bit = index * usize::from(self.width);
        let word = self.bytes[bit / 8..bit / 8 + 8].try_into().expect("it has eight bytes");
        (u64::from_le_bytes(word) >> (bit % 8) & ((1 << self.width) - 1)) as usize
    }
}

/// An array of integers with its own buffer.
#[derive(Debug)]
pub(super) struct Packed {
    pub(super) bytes: Box<[u8]>,
    pub(super) width: u8,
}

impl Packed {
    pub fn new(values: impl ExactSizeIterator<Item = usize> + Clone) -> Self {
        let width = width_of(values.clone().max().unwrap_or(0));
        let len = (values.len() * usize::from(width)).div_ceil(8) + PADDING_BYTES;
        let mut bytes = Vec::with_capacity(len);
        pack(&mut bytes, width, values);
        bytes.resize(len, 0);
        Packed { bytes: bytes.into(), width }
    }

    #[inline]
    pub fn integers(&self) -> Integers<'_> {
        Integers { bytes: &self.bytes, width: self.width }
    }

    #[inline]
    pub fn get(&self, index: usize) -> usize {
        self.integers().get(index)
    }

    /// The range from one integer to the next.
    #[inline]
    pub fn span(&self, index: usize) -> Range<usize> {
        self.get(index)..self.get(index + 1)
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// Byte strings in ascending order.
#[derive(Debug)]
pub(crate) struct Strings {
    pub(super) bytes: Box<[u8]>,
    /// The start of each string, and the end of the last.
    pub(super) bounds: Packed,
    pub(super) len: usize,
}

/// Collects byte strings in one buffer.
pub(super) struct StringList {
    bytes: Vec<u8>,
    bounds: Vec<usize>,
}

impl Default for StringList {
    fn default() -> Self {
        StringList { bytes: Vec::new(), bounds: vec![0] }
    }
}

impl StringList {
    /// Adds the concatenation of `parts`.
    pub fn push(&mut self, parts: &[&[u8]]) {
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.bounds.push(self.bytes.len());
    }

    pub fn len(&self) -> usize {
        self.bounds.len() - 1
    }

    #[inline]
    pub fn get(&self, index: usize) -> &[u8] {
        &self.bytes[self.bounds[index]..self.bounds[index + 1]]
    }

    /// The indexes of the strings, in ascending order of the strings.
    pub fn order(&self) -> impl Iterator<Item = usize> + use<> {
        let mut heads: Vec<_> = (0..self.len()).map(|at| (head(self.get(at)), at)).collect();
        heads.sort_unstable_by_key(|(head, _)| *head);
        for equal in heads.chunk_by_mut(|left, right| left.0 == right.0) {
            equal.sort_unstable_by_key(|(_, index)| self.get(*index));
        }
        heads.into_iter().map(|(_, index)| index)
    }

    /// The strings must have been added in ascending order.
    pub fn finish(self) -> Strings {
        debug_assert!((1..self.len()).all(|index| self.get(index - 1) < self.get(index)));
        Strings {
            len: self.len(),
            bounds: Packed::new(self.bounds.iter().copied()),
            bytes: self.bytes.into(),
        }
    }
}

impl Strings {
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn get(&self, index: usize) -> &[u8] {
        &self.bytes[self.bounds.span(index)]
    }

    /// Returns a test of whether the string with an index is less than `sought`.
    #[inline]
    fn precedes(&self, sought: &[u8]) -> impl Fn(usize) -> bool {
        let sought_head = head(sought);
        move |index| {
            let Range { start, end } = self.bounds.span(index);
            let mask = !u64::MAX.unbounded_shr(8 * (end - start).min(8) as u32);
            match self.bytes[start..].first_chunk().map(|it| u64::from_be_bytes(*it) & mask) {
                Some(head) if head != sought_head => head < sought_head,
                _ => self.bytes[start..end] < *sought,
            }
        }
    }

    pub fn find(&self, string: &[u8]) -> Option<usize> {
        let index = bisect(0..self.len, self.precedes(string));
        (index < self.len && self.get(index) == string).then_some(index)
    }

    /// The index of the first string from `start` on that is not less than `string`. It is fast if
    /// that is near.
    pub fn seek(&self, start: usize, string: &[u8]) -> usize {
        gallop(start..self.len, self.precedes(string))
    }

    /// The indexes of the strings that start with `prefix`.
    pub fn with_prefix(&self, prefix: &[u8]) -> Range<usize> {
        let start = bisect(0..self.len, self.precedes(prefix));
        start..gallop(start..self.len, |index| self.get(index).starts_with(prefix))
    }

    /// Iterates over the indexes in `range` of the strings in which an occurrence of `needle` starts.
    pub fn containing(
        &self,
        mut range: Range<usize>,
        needle: &[u8],
    ) -> impl Iterator<Item = usize> {
        let finder = memchr::memmem::Finder::new(needle);
        std::iter::from_fn(move || {
            let (start, end) = (self.bounds.get(range.start), self.bounds.get(range.end));
            if !needle.is_empty() {
                let found = start + finder.find(&self.bytes[start..end])?;
                range.start = gallop(range.clone(), |index| self.bounds.get(index + 1) <= found);
            }
            range.next()
        })
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes.len() + self.bounds.heap_bytes()
    }
}

/// The first eight bytes, filled up with zeros. Strings whose heads differ have the order of those.
#[inline]
fn head(string: &[u8]) -> u64 {
    (0..8).fold(0, |head, at| head << 8 | u64::from(*string.get(at).unwrap_or(&0)))
}

/// The first index for which `is_before` does not hold, or the end of the range.
#[inline]
fn bisect(Range { mut start, mut end }: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    while start < end {
        let middle = start + (end - start) / 2;
        if is_before(middle) { start = middle + 1 } else { end = middle }
    }
    start
}

/// Like [`bisect`], in time that depends on the distance from the start.
#[inline]
fn gallop(Range { mut start, end }: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    let mut step = 1;
    while start + step <= end && is_before(start + step - 1) {
        start += step;
        step *= 2;
    }
    bisect(start..end.min(start + step - 1), is_before)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_of_every_width_are_read_back() {
        let mut random = fastrand::Rng::with_seed(1);
        for width in 0..=56 {
            let values: Vec<_> =
                (0..random.usize(..70)).map(|_| random.usize(..1 << width)).collect();
            let packed = Packed::new(values.iter().copied());
            assert_eq!(
                (0..values.len()).map(|index| packed.get(index)).collect::<Vec<_>>(),
                values
            );
        }
    }

    #[test]
    fn lookups_agree_with_a_scan() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut string =
            |len_max| (0..random.usize(..=len_max)).map(|_| random.u8(..3)).collect::<Vec<_>>();
        let sorted =
            Vec::from_iter((0..200).map(|_| string(11)).collect::<std::collections::BTreeSet<_>>());
        let (mut reversed, mut list) = (StringList::default(), StringList::default());
        sorted.iter().rev().for_each(|string| reversed.push(&[string]));
        reversed.order().for_each(|index| list.push(&[reversed.get(index)]));
        let (strings, all) = (list.finish(), 0..sorted.len());
        for probe in (0..300).map(|_| string(4)) {
            assert_eq!(strings.find(&probe), sorted.binary_search(&probe).ok());
            assert_eq!(strings.seek(7, &probe), sorted.partition_point(|it| *it < probe).max(7));
            let prefixed = all.clone().filter(|index| sorted[*index].starts_with(&probe));
            assert!(strings.with_prefix(&probe).eq(prefixed));
            let found: Vec<_> = strings.containing(all.clone(), &probe).collect();
            let contains = |index: &usize| memchr::memmem::find(&sorted[*index], &probe).is_some();
            assert!(found.iter().copied().filter(contains).eq(all.clone().filter(contains)));
        }
    }
}
