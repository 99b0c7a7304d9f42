//! The options of `SORT`.

use alloc::vec::Vec;
use core::ops::Range;

use super::pattern::Pattern;
use crate::command::Args;
use crate::error::{Result, SYNTAX};

/// The parsed options. If an option other than `GET` is repeated, the last one wins.
#[derive(Debug, Default)]
pub(super) struct Query<'a> {
    /// The pattern of the keys to sort by.
    pub by: Option<&'a [u8]>,
    /// The `GET` patterns. If empty, the elements themselves are returned.
    pub gets: Vec<&'a [u8]>,
    pub descending: bool,
    /// Compares bytes instead of numbers.
    pub alpha: bool,
    /// Argument index of the `STORE` destination.
    pub store: Option<usize>,
    /// Whether the command is called from a script.
    pub in_script: bool,
    /// The `LIMIT` offset. A negative value counts as 0.
    offset: i64,
    /// The `LIMIT` count. A negative value means no limit.
    count: i64,
}

impl<'a> Query<'a> {
    /// Parses the options after the key. `can_store` allows `STORE`.
    ///
    /// # Errors
    /// Returns a syntax error, or an integer error for an invalid `LIMIT`.
    pub fn parse(args: &Args<'a>, can_store: bool) -> Result<Query<'a>> {
        let mut query = Query { count: -1, ..Query::default() };
        let mut parser = args.options(2);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"asc" => query.descending = false,
                b"desc" => query.descending = true,
                b"alpha" => query.alpha = true,
                b"limit" if parser.remaining() >= 2 => {
                    (query.offset, query.count) = (parser.integer()?, parser.integer()?);
                }
                b"store" if can_store => query.store = Some(parser.values(1)?.start),
                b"by" => query.by = Some(parser.value()?),
                b"get" => query.gets.push(parser.value()?),
                _ => return Err(SYNTAX),
            }
        }
        Ok(query)
    }

    /// Returns whether the `BY` pattern has no `*`, which disables sorting.
    pub fn keeps_order(&self) -> bool {
        self.by.is_some_and(|pattern| !pattern.contains(&b'*'))
    }

    /// Returns the range of `len` elements that `LIMIT` selects.
    pub fn limit_range(&self, len: usize) -> Range<usize> {
        let start = usize::try_from(self.offset).map_or(0, |offset| offset.min(len));
        let end = usize::try_from(self.count).map_or(len, |count| count.min(len - start) + start);
        start..end
    }

    /// The patterns of `GET`.
    pub fn get_patterns(&self) -> Vec<Pattern<'a>> {
        self.gets.iter().map(|text| Pattern::new(text)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_clamped_to_length() {
        for (offset, count, expected) in [
            (0, -1, 0..5),
            (1, 2, 1..3),
            (-3, 2, 0..2),
            (4, 100, 4..5),
            (5, 1, 5..5),
            (100, -1, 5..5),
            (2, 0, 2..2),
            (i64::MAX, i64::MAX, 5..5),
            (i64::MIN, i64::MIN, 0..5),
        ] {
            let empty = Args::new(&[], &[]);
            let query = Query {
                offset,
                count,
                ..Query::parse(&empty, true).expect("an empty option list should parse")
            };
            assert_eq!(query.limit_range(5), expected, "{offset} {count}");
        }
    }
}
