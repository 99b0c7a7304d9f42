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
use crate::keyspace::{StringRef, ValueRef};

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
    // The dynamic programming table has one 4-byte cell for each pair of prefixes.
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
        Some(ValueRef::String(StringRef::Bytes(bytes))) => Ok(bytes.into()),
        Some(ValueRef::String(integer)) => Ok(integer.to_vec().into()),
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
    let lengths = length_table(left, right);
    let width = right.len() + 1;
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
        } else if lengths[(i - 1) * width + j] > lengths[i * width + j - 1] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    subsequence.text.reverse();
    subsequence
}

/// Returns the LCS length of every pair of prefixes, in rows of `right.len() + 1` cells.
fn length_table(left: &[u8], right: &[u8]) -> Vec<u32> {
    let width = right.len() + 1;
    let mut lengths = vec![0u32; (left.len() + 1) * width];
    for i in 1..=left.len() {
        for j in 1..=right.len() {
            lengths[i * width + j] = if left[i - 1] == right[j - 1] {
                lengths[(i - 1) * width + j - 1] + 1
            } else {
                lengths[(i - 1) * width + j].max(lengths[i * width + j - 1])
            };
        }
    }
    lengths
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
