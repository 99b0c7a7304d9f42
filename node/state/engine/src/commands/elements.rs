//! Helpers shared by hash, list and set commands: element replies, random sampling, reply size
//! limits and scan cursors.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use quoris_resp::Writer;

use crate::command::Args;
use crate::command::context::ReadCx;
use crate::command::options;
use crate::error::{OUT_OF_RANGE, REPLY_TOO_LARGE, Result};
use crate::settings::Settings;
use crate::types::Element;

/// Writes an element as a bulk string.
#[inline]
pub fn write(reply: &mut Writer<'_>, element: Element<'_>) {
    match element {
        Element::Integer(value) => reply.bulk_integer(value),
        Element::Bytes(bytes) => reply.bulk(bytes),
    }
}

/// Writes an element, or null.
pub fn write_or_null(reply: &mut Writer<'_>, element: Option<Element<'_>>) {
    match element {
        Some(element) => write(reply, element),
        None => reply.null(),
    }
}

/// Parses `count [flag]` of `HRANDFIELD` and `ZRANDMEMBER`.
pub fn parse_sample_options(args: &Args<'_>, flag: &str) -> Result<(i64, bool)> {
    let count = options::negatable_integer(args.get(2))?;
    let with_values = args.options(3).final_flag(flag)?;
    let overflows = with_values && count.unsigned_abs() > i64::MAX as u64 / 2;
    if overflows { Err(OUT_OF_RANGE) } else { Ok((count, with_values)) }
}

/// Converts a negative count to the number of samples to return, which is limited to bound memory
/// use.
pub fn sample_count(negative_count: i64) -> Result<usize> {
    const SAMPLES_MAX: u64 = 1 << 24;
    let count = negative_count.unsigned_abs();
    if count > SAMPLES_MAX { Err(OUT_OF_RANGE) } else { Ok(count as usize) }
}

/// Returns `count` random indexes below `len`, and the size limit of their reply in bytes. A
/// negative count allows repetition, and a positive one must not exceed `len`.
pub fn random_indexes(
    cx: &ReadCx<'_>,
    len: usize,
    count: i64,
    working_memory: usize,
) -> Result<(Vec<usize>, usize)> {
    if let Ok(count) = usize::try_from(count) {
        check_sample_size(count, working_memory)?;
        return Ok((sample_indexes(len, count, |bound| cx.random_below(bound)), usize::MAX));
    }
    let count = sample_count(count)?;
    if count * size_of::<usize>() > working_memory {
        return Err(REPLY_TOO_LARGE);
    }
    let indexes = (0..count).map(|_| cx.random_below(len)).collect();
    Ok((indexes, repeating_reply_bytes_max(cx.settings())))
}

/// Samples `count` distinct indexes below `len`, which must be at least `count`. `random_below(n)`
/// must return a random number below `n`.
///
/// This is a partial Fisher-Yates shuffle. Only swapped positions are stored, so the cost depends
/// on `count` and not on `len`.
fn sample_indexes(
    len: usize,
    count: usize,
    mut random_below: impl FnMut(usize) -> usize,
) -> Vec<usize> {
    let mut swapped = BTreeMap::new();
    (0..count)
        .map(|index| {
            let chosen = index + random_below(len - index);
            let current = swapped.get(&index).copied().unwrap_or(index);
            swapped.insert(chosen, current).unwrap_or(chosen)
        })
        .collect()
}

/// Checks that a sample of `count` distinct indexes fits into `working_memory` bytes.
///
/// # Errors
/// `REPLY_TOO_LARGE` if it does not.
pub fn check_sample_size(count: usize, working_memory: usize) -> Result {
    const BYTES_PER_INDEX: usize = 32;
    if count > working_memory / BYTES_PER_INDEX { Err(REPLY_TOO_LARGE) } else { Ok(()) }
}

/// Returns the size limit of a reply that may repeat elements, which equals the maximum string
/// length. Without it, a small request for many copies of a long element could exhaust the node's
/// memory.
pub fn repeating_reply_bytes_max(settings: &Settings) -> usize {
    usize::try_from(settings.string_bytes_max).unwrap_or(usize::MAX)
}

/// Returns whether the reply that began at `start` exceeds `max_bytes` or the writer's own limit.
pub fn exceeds_size_limit(reply: &Writer<'_>, start: usize, max_bytes: usize) -> bool {
    reply.is_truncated() || reply.mark() - start > max_bytes
}

/// The compatibility note for commands that use [`RepeatGuard`].
pub const REPEAT_NOTE: &str =
    "Fails if an argument is repeated and the reply would exceed the maximum string length.";

/// Limits the size of a reply when the request names the same key or element repeatedly.
pub struct RepeatGuard {
    /// Offset in the output buffer at which the reply begins.
    start: usize,
    max_bytes: usize,
}

impl RepeatGuard {
    /// Starts measuring at the writer's current position.
    pub fn new(reply: &Writer<'_>, settings: &Settings) -> Self {
        RepeatGuard { start: reply.mark(), max_bytes: repeating_reply_bytes_max(settings) }
    }

    /// Checks the size of the reply so far. The limit applies only if `names` contains duplicates.
    ///
    /// # Errors
    /// Returns `ERR value is out of range` over the limit, or `REPLY_TOO_LARGE` if the writer is
    /// full.
    #[inline]
    pub fn check<'a>(
        &mut self,
        reply: &Writer<'_>,
        names: impl ExactSizeIterator<Item = &'a [u8]>,
    ) -> Result {
        if reply.is_truncated() {
            return Err(REPLY_TOO_LARGE);
        }
        if reply.mark() - self.start <= self.max_bytes {
            Ok(())
        } else {
            self.reject_duplicates(names)
        }
    }

    /// Fails if `names` contains duplicates. Lifts the limit, so that this runs at most once per
    /// reply.
    #[cold]
    fn reject_duplicates<'a>(&mut self, names: impl ExactSizeIterator<Item = &'a [u8]>) -> Result {
        let count = names.len();
        self.max_bytes = usize::MAX;
        let distinct: BTreeSet<&[u8]> = names.collect();
        if distinct.len() < count { Err(OUT_OF_RANGE) } else { Ok(()) }
    }
}

/// Returns the indexes that one scan call visits, and the next cursor.
///
/// The cursor is the number of elements still to visit, which are those with the lowest indexes.
/// Cursor 0 starts a scan and also marks its end. Each call visits the last `count` of the
/// remaining elements.
///
/// This provides the `SCAN` guarantee that an element present for the whole scan is returned. New
/// elements are appended, and an element moves only when it is last and fills the gap left by a
/// removal. It then moves to a lower index, so an unvisited element stays unvisited. At worst a
/// visited element is returned again, which Redis also allows. All replicas have the same order, so
/// a scan can continue after a failover.
///
/// As in Redis, a collection with a compact encoding (listpack or intset) is returned in one call.
pub fn scan_range(cursor: u64, count: usize, len: usize, is_compact: bool) -> (Range<usize>, u64) {
    if is_compact {
        return (0..len, 0);
    }
    let remaining = match usize::try_from(cursor) {
        Ok(1..) => len.min(cursor as usize),
        _ => len,
    };
    let next = remaining.saturating_sub(count);
    (next..remaining, next as u64)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::rng::Rng;

    #[test]
    fn sampling_is_uniform_and_distinct() {
        let mut rng = Rng::new(1);
        let mut seen = vec![0; 10];
        for _ in 0..10_000 {
            let mut sampled = sample_indexes(10, 4, |bound| rng.below(bound));
            sampled.iter().for_each(|&index| seen[index] += 1);
            sampled.sort_unstable();
            sampled.dedup();
            assert_eq!(sampled.len(), 4);
        }
        // 4000 each is expected; 300 is six standard deviations.
        assert!(seen.iter().all(|&count| (3700..4300).contains(&count)), "{seen:?}");
        let mut all = sample_indexes(5, 5, |bound| rng.below(bound));
        all.sort_unstable();
        assert_eq!(all, [0, 1, 2, 3, 4]);
    }

    /// Elements are added and removed between calls. Every element that remains must be visited.
    #[test]
    fn scan_returns_all_stable_elements() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut elements: Vec<u32> = (0..50).collect();
            let (mut seen, mut cursor, mut next_element) = (vec![], 0, 1000);
            loop {
                let (range, next) = scan_range(cursor, 7, elements.len(), false);
                seen.extend_from_slice(&elements[range]);
                cursor = next;
                if cursor == 0 {
                    break;
                }
                for _ in 0..rng.below(6) {
                    let index = rng.below(elements.len());
                    // Elements below 20 are never removed.
                    if elements[index] >= 20 {
                        elements.swap_remove(index);
                    }
                }
                for _ in 0..rng.below(4) {
                    elements.push(next_element);
                    next_element += 1;
                }
            }
            assert!((0..20).all(|element| seen.contains(&element)), "seed {seed}");
        }
    }

    #[test]
    fn scan_visits_indexes_in_descending_ranges() {
        for (cursor, len, is_compact, expected) in [
            (0, 25, false, (15..25, 15)),
            (15, 25, false, (5..15, 5)),
            (5, 25, false, (0..5, 0)),
            (15, 8, false, (0..8, 0)),
            (u64::MAX, 25, false, (15..25, 15)),
            (0, 0, false, (0..0, 0)),
            (3, 25, true, (0..25, 0)),
        ] {
            assert_eq!(scan_range(cursor, 10, len, is_compact), expected, "{cursor} of {len}");
        }
    }
}
