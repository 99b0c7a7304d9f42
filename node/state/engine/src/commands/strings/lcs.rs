//! `LCS`: the longest common subsequence of two strings.

use alloc::borrow::Cow;
use alloc::vec;
use alloc::vec::Vec;

use quoris_resp::Writer;

use crate::command::context::ReadCx;
use crate::command::spec::{
    AcrossShards, FindKeys, Group, KeyAccess, KeySpec, Spec, integer, key, token,
};
use crate::command::{Args, Command, Run};
use crate::error::{CommandError, Result, SYNTAX};
use crate::keyspace::ValueRef;

pub(super) const COMMANDS: &[Command] = &[LCS];

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]`
const LCS: Command = Command {
    spec: Spec::new("lcs", Group::String, "7.0.0", "Finds the longest common subsequence.")
        .args(&[
            key("key1"),
            key("key2"),
            token("len", "LEN").optional(),
            token("idx", "IDX").optional(),
            integer("min-match-len").after("MINMATCHLEN").optional(),
            token("withmatchlen", "WITHMATCHLEN").optional(),
        ])
        .keys([Some(BOTH_KEYS), None, None])
        .superlinear()
        .complexity("O(N*M) where N and M are the lengths of s1 and s2, respectively")
        .across_shards(AcrossShards::Copy),
    run: Run::Read(lcs),
};

/// One key spec covers both keys, as in Redis.
const BOTH_KEYS: KeySpec = KeySpec {
    find: FindKeys::Range { last: 1, step: 1, limit: 0 },
    ..KeySpec::single(1).access(KeyAccess::READ)
};

const NOT_STRINGS: CommandError =
    CommandError::fixed("ERR The specified keys must contain string values");
const LEN_AND_IDX: CommandError =
    CommandError::fixed("ERR If you want both the length and indexes, please just use IDX.");
const TOO_LONG: CommandError = CommandError::fixed(
    "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
);

const NO_MEMORY: CommandError =
    CommandError::fixed("ERR Insufficient memory, failed allocating transient memory for LCS");

#[derive(Default)]
struct Options {
    len: bool,
    idx: bool,
    with_match_len: bool,
    match_len_min: usize,
}

impl Options {
    fn parse(args: &Args<'_>) -> Result<Options> {
        let mut options = Options::default();
        let mut parser = args.options(3);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"idx" => options.idx = true,
                b"len" => options.len = true,
                b"withmatchlen" => options.with_match_len = true,
                b"minmatchlen" => options.match_len_min = parser.integer()?.max(0) as usize,
                _ => return Err(SYNTAX),
            }
        }
        if options.idx && options.len { Err(LEN_AND_IDX) } else { Ok(options) }
    }
}

fn lcs(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let left = string_at(cx, &args, 1)?;
    let right = string_at(cx, &args, 2)?;
    let options = Options::parse(&args)?;
    // The limits are those of Redis's table, which has one 4-byte cell for each pair of prefixes.
    let table_cells = (left.len() as u64 + 1) * (right.len() as u64 + 1);
    if table_cells.saturating_mul(4) > cx.settings().string_bytes_max {
        return Err(TOO_LONG);
    }
    if table_cells * 4 > reply.remaining() as u64 {
        return Err(NO_MEMORY);
    }
    let subsequence = longest_common_subsequence(&left, &right);
    if options.idx {
        write_matches(&subsequence, &options, reply);
    } else if options.len {
        reply.count(subsequence.text.len());
    } else {
        reply.bulk(&subsequence.text);
    }
    Ok(())
}

fn string_at<'e>(cx: &ReadCx<'e>, args: &Args<'_>, index: usize) -> Result<Cow<'e, [u8]>> {
    match cx.value(&cx.key(args, index)) {
        None => Ok(Cow::default()),
        Some(ValueRef::String(string)) => Ok(string.to_cow()),
        Some(_) => Err(NOT_STRINGS),
    }
}

/// A run of equal bytes: its start in each string, and its length.
struct Match {
    left_start: usize,
    right_start: usize,
    len: usize,
}

struct Subsequence {
    text: Vec<u8>,
    /// Ordered from the end of the strings to the start, as Redis reports them.
    matches: Vec<Match>,
}

/// Computes the LCS by dynamic programming. Backtracks the same way as Redis, so that ties are
/// broken identically.
fn longest_common_subsequence(left: &[u8], right: &[u8]) -> Subsequence {
    let table = LengthTable::new(left, right);
    let mut subsequence = Subsequence { text: Vec::new(), matches: Vec::new() };
    let (mut i, mut j) = (left.len(), right.len());
    while i > 0 && j > 0 {
        if left[i - 1] == right[j - 1] {
            (i, j) = (i - 1, j - 1);
            subsequence.text.push(left[i]);
            match subsequence.matches.last_mut() {
                Some(run) if run.left_start == i + 1 && run.right_start == j + 1 => {
                    *run = Match { left_start: i, right_start: j, len: run.len + 1 };
                }
                _ => subsequence.matches.push(Match { left_start: i, right_start: j, len: 1 }),
            }
        } else if table.grows_with_right_byte(i, j) {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    subsequence.text.reverse();
    subsequence
}

/// The LCS length of every pair of prefixes, as one bit for the difference between neighbors.
///
/// Source: Heikki Hyyrö, "Bit-parallel LCS-length computation revisited", AWOCA 2004.
struct LengthTable {
    /// One row for each prefix of the left string, with one bit for each byte of the right.
    rows: Vec<u64>,
    row_words: usize,
}

impl LengthTable {
    fn new(left: &[u8], right: &[u8]) -> Self {
        let row_words = right.len().div_ceil(64);
        // For each byte value of `left`, a row with its positions in `right`.
        let (mut positions, mut offsets) = (Vec::new(), [None; 256]);
        for byte in left {
            offsets[usize::from(*byte)].get_or_insert_with(|| {
                positions.resize(positions.len() + row_words, 0_u64);
                positions.len() - row_words
            });
        }
        for (j, byte) in right.iter().enumerate() {
            if let Some(offset) = offsets[usize::from(*byte)] {
                positions[offset + j / 64] |= 1 << (j % 64);
            }
        }
        let mut rows = vec![u64::MAX; (left.len() + 1) * row_words];
        for (i, byte) in left.iter().enumerate() {
            let offset = offsets[usize::from(*byte)].expect("every byte has a row");
            let mut carry = false;
            for (word, matches) in (i * row_words..).zip(&positions[offset..offset + row_words]) {
                let above = rows[word];
                let (sum, carry_out) = above.carrying_add(above & matches, carry);
                carry = carry_out;
                rows[word + row_words] = sum | above & !matches;
            }
        }
        LengthTable { rows, row_words }
    }

    /// Whether the prefixes of lengths `i` and `j` have a longer LCS than those of `i` and `j - 1`.
    fn grows_with_right_byte(&self, i: usize, j: usize) -> bool {
        self.rows[i * self.row_words + (j - 1) / 64] & 1 << ((j - 1) % 64) == 0
    }
}

fn write_matches(subsequence: &Subsequence, options: &Options, reply: &mut Writer<'_>) {
    reply.map(2);
    reply.bulk(b"matches");
    let reported =
        || subsequence.matches.iter().filter(|run| run.len >= options.match_len_min.max(1));
    reply.array(reported().count());
    for run in reported() {
        reply.array(if options.with_match_len { 3 } else { 2 });
        for start in [run.left_start, run.right_start] {
            reply.array(2);
            reply.count(start);
            reply.count(start + run.len - 1);
        }
        if options.with_match_len {
            reply.count(run.len);
        }
    }
    reply.bulk(b"len");
    reply.count(subsequence.text.len());
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec as vec_of;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn table_matches_the_recurrence(left in vec_of(0..4_u8, 0..80), right in vec_of(0..5_u8, 0..200)) {
            let (table, mut above) = (LengthTable::new(&left, &right), vec![0; right.len() + 1]);
            for i in 1..=left.len() {
                let mut row = vec![0; right.len() + 1];
                for j in 1..=right.len() {
                    let is_match = left[i - 1] == right[j - 1];
                    row[j] = if is_match { above[j - 1] + 1 } else { above[j].max(row[j - 1]) };
                    prop_assert_eq!(table.grows_with_right_byte(i, j), row[j] > row[j - 1]);
                }
                above = row;
            }
        }
    }
}
