//! Sets of the documents of one segment, or of the vectors of one field.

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
        self.words.get(member as usize / 64).is_some_and(|word| word >> (member % 64) & 1 == 1)
    }

    #[inline]
    pub fn insert(&mut self, member: u32) {
        self.insert_if(member, true);
    }

    #[inline]
    pub fn insert_if(&mut self, member: u32, condition: bool) {
        let index = member as usize / 64;
        self.words_mut(index + 1)[index] |= u64::from(condition) << (member % 64);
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
        self.words.iter().map(|word| word.count_ones() as usize).sum()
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

    /// Iterates over the members that have these [ranks](Ranks), which must ascend.
    pub fn select(&self, ranks: &[usize]) -> impl Iterator<Item = u32> {
        let (mut index, mut before) = (0, 0);
        ranks.iter().map(move |rank| {
            while before + self.words[index].count_ones() as usize <= *rank {
                before += self.words[index].count_ones() as usize;
                index += 1;
            }
            index as u32 * 64
                + bits_of(self.words[index]).nth(rank - before).expect("it was counted")
        })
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
pub(crate) struct Ranks<'a> {
    words: &'a [u64],
    /// The number of members before each word.
    starts: Vec<u32>,
    len: usize,
}

impl<'a> Ranks<'a> {
    pub fn new(set: &'a BitSet) -> Self {
        let mut len = 0;
        let count = |word: &u64| {
            let start = len;
            len += word.count_ones();
            start
        };
        Ranks {
            words: &set.words,
            starts: set.words.iter().map(count).collect(),
            len: len as usize,
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// The number of members below a member.
    #[inline]
    pub fn of(&self, member: u32) -> usize {
        let index = member as usize / 64;
        (self.starts[index] + (self.words[index] & !(u64::MAX << (member % 64))).count_ones())
            as usize
    }
}
