//! Iterates over the keys of a command that has many, and hides the cache misses of their lookups.

use core::iter::StepBy;
use core::ops::Range;

use super::{ReadCx, WriteCx};
use crate::command::Args;
use crate::keyspace::{Database, Key};
use crate::types::PREFETCH_BATCH;

/// A context in which keys are looked up.
pub(crate) trait Lookup {
    fn key<'a>(&self, args: &Args<'a>, index: usize) -> Key<'a>;
    fn database(&self) -> &Database;
}

impl Lookup for ReadCx<'_> {
    #[inline]
    fn key<'a>(&self, args: &Args<'a>, index: usize) -> Key<'a> {
        self.key(args, index)
    }

    fn database(&self) -> &Database {
        self.database()
    }
}

impl Lookup for WriteCx<'_> {
    #[inline]
    fn key<'a>(&self, args: &Args<'a>, index: usize) -> Key<'a> {
        self.key(args, index)
    }

    fn database(&self) -> &Database {
        self.keyspace.database(self.db)
    }
}

/// The keys among the arguments. They are hashed and prefetched in batches.
pub(crate) struct Keys<'a> {
    args: Args<'a>,
    /// The argument indexes of the remaining keys.
    indexes: StepBy<Range<usize>>,
    batch: Option<[Key<'a>; PREFETCH_BATCH]>,
    /// The positions in `batch` that have not been returned.
    pending: Range<usize>,
}

impl<'a> Keys<'a> {
    /// All arguments are keys.
    #[inline]
    pub(crate) fn all(args: Args<'a>) -> Self {
        Keys::at(args, (1..args.len()).step_by(1))
    }

    #[inline]
    pub(crate) fn at(args: Args<'a>, indexes: StepBy<Range<usize>>) -> Self {
        Keys { args, indexes, batch: None, pending: 0..0 }
    }

    /// Returns the next key with its argument index. It borrows `cx` only during the call.
    #[inline]
    pub(crate) fn next(&mut self, cx: &impl Lookup) -> Option<(usize, Key<'a>)> {
        let index = self.indexes.next()?;
        if let Some((position, batch)) = self.pending.next().zip(self.batch.as_ref()) {
            return Some((index, batch[position]));
        }
        let key = cx.key(&self.args, index);
        if self.indexes.len() > 0 {
            self.prefetch(cx, key);
        }
        Some((index, key))
    }

    /// Begins a batch with `first`, which is being returned.
    fn prefetch(&mut self, cx: &impl Lookup, first: Key<'a>) {
        let batch = self.batch.insert([first; PREFETCH_BATCH]);
        for (key, index) in batch[1..].iter_mut().zip(self.indexes.clone()) {
            *key = cx.key(&self.args, index);
        }
        self.pending = 1..PREFETCH_BATCH.min(1 + self.indexes.len());
        cx.database().prefetch_keys(&batch[..self.pending.end]);
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::vec::Vec;

    use quoris_resp::split_words;

    use super::*;
    use crate::keyspace::{KeyHasher, Keyspace};

    impl Lookup for Keyspace {
        fn key<'a>(&self, args: &Args<'a>, index: usize) -> Key<'a> {
            self.key(args.get(index))
        }

        fn database(&self) -> &Database {
            self.database(0)
        }
    }

    #[test]
    fn each_key_is_returned_once_with_its_index() {
        let keyspace = Keyspace::new(1, KeyHasher::new([1; 16]));
        let (mut spans, mut bytes) = (Vec::new(), Vec::new());
        let line = (0..80).map(|it| format!("{it}")).collect::<Vec<_>>().join(" ");
        split_words(line.as_bytes(), &mut spans, &mut bytes).expect("the line has no quotes");
        let args = Args::new(&bytes, &spans);
        for (end, step) in (1..args.len()).flat_map(|end| [(end, 1), (end, 2)]) {
            let mut keys = Keys::at(args, (1..end).step_by(step));
            let found = core::iter::from_fn(|| keys.next(&keyspace)).map(|it| (it.0, it.1.bytes));
            assert!(found.eq((1..end).step_by(step).map(|it| (it, args.get(it)))), "{end} {step}");
        }
    }
}
