//! Sets of the documents of one segment, or of the vectors of one field.
#![expect(clippy::inline_always, reason = "only inlined code uses the selected CPU features")]

use fearless_simd::{Level, dispatch};

/// A bit for each number up to the greatest member. The empty set has no allocation.
#[derive(Clone, Debug, Default)]
pub(crate) struct BitSet {
    words: Vec<u64>,
}

/// Iterates over the positions of the set bits, from the lowest.
#[inline]
pub(crate) fn bits_of(mut word: u64) -> impl Iterator<Item = u32> {
    std::iter::from_fn(move || {
        let bit = (word != 0).then(|| word.trailing_zeros())?;
        word &= word - 1;
        Some(bit)
    })
}

#[inline]
pub(crate) fn has_bit(words: &[u64], bit: u32) -> bool {
    words.get(bit as usize / 64).is_some_and(|word| word >> (bit % 64) & 1 == 1)
}

/// Runs code that counts bits, which is much faster with an instruction that not every CPU has. The
/// code must be inlined.
#[inline(always)]
pub(crate) fn counting_bits<T>(run: impl FnOnce() -> T) -> T {
    dispatch!(Level::new(), _ => run())
}

impl BitSet {
    /// Member `n` is bit `n % 64` of word `n / 64`.
    pub fn words(&self) -> &[u64] {
        &self.words
    }

    /// Returns the first `len` words.
    #[inline]
    pub fn words_mut(&mut self, len: usize) -> &mut [u64] {
        if self.words.len() < len {
            self.words.resize(len, 0);
        }
        &mut self.words[..len]
    }

    #[inline]
    pub fn contains(&self, member: u32) -> bool {
        has_bit(&self.words, member)
    }

    #[inline]
    pub fn insert(&mut self, member: u32) {
        self.insert_if(member, true);
    }

    #[inline]
    pub fn insert_if(&mut self, member: u32, condition: bool) {
        let (index, bit) = (member as usize / 64, u64::from(condition) << (member % 64));
        match self.words.get_mut(index) {
            Some(word) => *word |= bit,
            None => self.words_mut(index + 1)[index] |= bit,
        }
    }

    /// Returns whether it was a member.
    pub fn remove(&mut self, member: u32) -> bool {
        let was_member = self.contains(member);
        if was_member {
            self.words[member as usize / 64] &= !(1 << (member % 64));
        }
        was_member
    }

    pub fn len(&self) -> usize {
        counting_bits(
            #[inline(always)]
            || {
                let mut len = 0;
                for word in &self.words {
                    len += word.count_ones() as usize;
                }
                len
            },
        )
    }

    pub fn is_empty(&self) -> bool {
        self.words.iter().all(|word| *word == 0)
    }

    /// Iterates over the members in ascending order.
    #[inline]
    pub fn iter(&self) -> Members<'_> {
        self.iter_from(0)
    }

    /// Like [`BitSet::iter`], without the members below `start`.
    #[inline]
    pub fn iter_from(&self, start: u32) -> Members<'_> {
        let index = start as usize / 64;
        let word = self.words.get(index).map_or(0, |word| word & u64::MAX << (start % 64));
        Members { words: &self.words, index, word }
    }

    /// The least number from `start` on that is not a member.
    pub fn first_absent(&self, start: u32) -> u32 {
        (start..=u32::MAX).find(|number| !self.contains(*number)).expect("the set is finite")
    }

    pub fn add(&mut self, other: &BitSet) {
        let words = self.words_mut(other.words.len());
        words.iter_mut().zip(&other.words).for_each(|(word, other)| *word |= other);
    }

    pub fn subtract(&mut self, other: &BitSet) {
        self.words.iter_mut().zip(&other.words).for_each(|(word, other)| *word &= !other);
    }

    pub fn intersection(&self, other: &BitSet) -> BitSet {
        BitSet {
            words: self.words.iter().zip(&other.words).map(|(left, right)| left & right).collect(),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        size_of_val(&*self.words)
    }

    /// The estimated duration of an operation on the whole set.
    pub fn cost_ns(&self) -> usize {
        20 + self.words.len() / 2
    }
}

impl FromIterator<u32> for BitSet {
    fn from_iter<I: IntoIterator<Item = u32>>(members: I) -> Self {
        let mut set = BitSet::default();
        members.into_iter().for_each(|member| set.insert(member));
        set
    }
}

pub(crate) struct Members<'a> {
    words: &'a [u64],
    index: usize,
    /// The remaining bits of word `index`.
    word: u64,
}

impl Members<'_> {
    /// Takes the next members, of which there must be enough.
    pub fn fill(&mut self, out: &mut [u32]) {
        // A local copy stays in registers.
        let mut members = Members { ..*self };
        out.fill_with(|| members.next().expect("there are enough"));
        *self = members;
    }
}

impl Iterator for Members<'_> {
    type Item = u32;

    #[inline]
    fn next(&mut self) -> Option<u32> {
        while self.word == 0 {
            self.index += 1;
            self.word = *self.words.get(self.index)?;
        }
        let bit = self.word.trailing_zeros();
        self.word &= self.word - 1;
        Some(self.index as u32 * 64 + bit)
    }
}

/// Numbers the members of a set from zero, so that an array can have an element for each.
pub(crate) struct Ranks {
    /// Each word of the set, with the number of members before it.
    words: Vec<(u64, usize)>,
    len: usize,
}

impl Ranks {
    pub fn new(set: &BitSet) -> Self {
        // The allocator would clear a large block by returning its pages, which would then fault.
        let (mut words, mut len) = (Vec::with_capacity(set.words.len()), 0);
        counting_bits(
            #[inline(always)]
            || {
                for word in &set.words {
                    words.push((*word, len));
                    len += word.count_ones() as usize;
                }
            },
        );
        Ranks { words, len }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns a function for the number of members below a member.
    #[inline(always)]
    pub fn ranker(&self) -> impl Fn(u32) -> usize + Copy {
        let words = &self.words[..];
        #[inline(always)]
        move |member| {
            let (word, before) = words[member as usize / 64];
            before + (word & !(u64::MAX << (member % 64))).count_ones() as usize
        }
    }

    /// The number of members below a member.
    #[inline]
    pub fn of(&self, member: u32) -> usize {
        self.ranker()(member)
    }

    /// The inverse of [`Ranks::of`].
    pub fn member(&self, rank: usize) -> u32 {
        let index = self.words.partition_point(|(_, before)| *before <= rank) - 1;
        let (word, before) = self.words[index];
        index as u32 * 64 + bits_of(word).nth(rank - before).expect("the rank is that of a member")
    }
}
