//! RDB encoding of sorted sets.

use super::duplicate_filter::DuplicateFilter;
use super::input::Input;
use super::listpack::{self, Listpack};
use super::load::{UNSORTED_LEN_MAX, groups, require_non_empty, require_unique};
use super::output::Output;
use super::{RdbError, kind, ziplist};
use crate::keyspace::ValueBuilder;
use crate::types::{Element, SortedSet};

const BAD_SCORE: RdbError = RdbError::Corrupt("score");
/// 2^53. A double represents every smaller integer exactly.
const EXACT_INTEGER_MAX: f64 = 9_007_199_254_740_992.0;

/// The type byte of a sorted set.
pub(super) fn type_of(set: &SortedSet) -> u8 {
    if set.is_listpack() { kind::SORTED_SET_LISTPACK } else { kind::SORTED_SET }
}

/// Appends a sorted set in the format of its type byte.
pub(super) fn save(set: &SortedSet, out: &mut Output<'_>) {
    if set.is_listpack() {
        return out.string_with(|bytes| {
            let mut listpack = Listpack::new(bytes);
            set.ascend(0, set.len(), |member, score| {
                listpack.push_text(member);
                push_score(score, &mut listpack);
            });
            listpack.finish();
        });
    }
    out.length(set.len() as u64);
    // Redis writes the last one first, because it is cheapest for it to load in that order.
    set.descend(0, set.len(), |member, score| save_member(member, score, out));
}

pub(super) fn save_member(member: &[u8], score: f64, out: &mut Output<'_>) {
    out.string(member);
    out.bytes.extend_from_slice(&score.to_le_bytes());
}

/// The shortest text that reads back as the same double, negative zero included.
fn push_score(score: f64, listpack: &mut Listpack<'_>) {
    let integer = score as i64;
    if score == 0.0 && score.is_sign_negative() {
        listpack.push_text(b"-0");
    } else if score.abs() < EXACT_INTEGER_MAX && integer as f64 == score {
        listpack.push(Element::Integer(integer));
    } else {
        listpack.push_text(quoris_resp::format_double(score).as_bytes());
    }
}

/// Reads a sorted set with type byte `kind`.
///
/// # Errors
/// Fails if the input is truncated or is not a valid, non-empty sorted set.
pub(super) fn load(
    kind: u8,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<SortedSet, RdbError> {
    let set = match kind {
        kind::SORTED_SET_LISTPACK => {
            let bytes = input.string()?;
            let elements = listpack::Elements::new(&bytes)?;
            let len = elements.len();
            load_listpack(groups(elements), len, builder)?
        }
        kind::SORTED_SET_ZIPLIST => {
            let bytes = input.string()?;
            let elements = ziplist::Elements::new(&bytes)?;
            let len = elements.len();
            load_listpack(groups(elements), len, builder)?
        }
        _ => {
            let mut set = SortedSet::default();
            load_members(kind, input.count()?, &mut set, input, builder)?;
            set
        }
    };
    require_non_empty(set)
}

/// Builds a listpack sorted set from member-score pairs. `len` is the number of elements, if known.
fn load_listpack<'a>(
    pairs: impl Iterator<Item = Result<[Element<'a>; 2], RdbError>> + Clone,
    len: Option<usize>,
    builder: &ValueBuilder,
) -> Result<SortedSet, RdbError> {
    let mut set = SortedSet::default();
    let sizes = pairs.clone().map_while(Result::ok).map(|[member, _]| member.len());
    let (members, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
    set.reserve(members, bytes);
    let mut filter = DuplicateFilter::new(len.map(|len| len / 2), builder);
    let mut last: Option<(f64, Element<'_>)> = None;
    for pair in pairs {
        let [member, score] = pair?;
        let score = score_of(score)?;
        let is_new = filter.insert_if_certainly_new(member);
        let is_last = last.is_none_or(|last| precedes(last, (score, member)));
        if is_last {
            last = Some((score, member));
        }
        require_unique(member.with_bytes(|bytes| {
            if is_new && is_last {
                return Ok(builder.zset_append_unchecked(&mut set, bytes, score));
            }
            if set.len() > UNSORTED_LEN_MAX {
                return Err(RdbError::Corrupt("order of a sorted set"));
            }
            Ok(builder.zset_insert(&mut set, true, bytes, score))
        })?)?;
    }
    Ok(set)
}

fn precedes((first_score, first): (f64, Element<'_>), (score, member): (f64, Element<'_>)) -> bool {
    if first_score == score {
        return first.with_bytes(|first| member.with_bytes(|member| first < member));
    }
    first_score < score
}

fn score_of(element: Element<'_>) -> Result<f64, RdbError> {
    match element {
        Element::Integer(value) => Ok(value as f64),
        Element::Bytes(text) => parse_score(text),
    }
}

fn parse_score(text: &[u8]) -> Result<f64, RdbError> {
    let score = core::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    score.filter(|score| !score.is_nan()).ok_or(BAD_SCORE)
}

/// Reads `count` members and scores into a large sorted set.
pub(super) fn load_members(
    kind: u8,
    count: usize,
    set: &mut SortedSet,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<(), RdbError> {
    for _ in 0..count {
        let member = input.string()?;
        let score = if kind == kind::SORTED_SET {
            f64::from_le_bytes(input.array()?)
        } else {
            read_text_score(input)?
        };
        if score.is_nan() {
            return Err(BAD_SCORE);
        }
        require_unique(builder.zset_insert(set, false, &member, score))?;
    }
    Ok(())
}

/// Reads a score in the pre-4.0 format: a length byte and text, or a tag for NaN or an infinity.
fn read_text_score(input: &mut Input<'_>) -> Result<f64, RdbError> {
    match input.byte()? {
        253 => Ok(f64::NAN),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        len => parse_score(input.take(len.into())?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::KeyHasher;

    /// The first two members have the same fingerprint.
    #[test]
    fn unsorted_listpack_is_sorted_after_a_suspected_duplicate() {
        let members: [(&[u8], i64); 3] = [(b"a:session", 1), (b"b:session", 3), (b"c", 2)];
        let pairs = members
            .into_iter()
            .map(|(member, score)| Ok([Element::from_bytes(member), Element::Integer(score)]));
        let builder = ValueBuilder::new(&KeyHasher::new([3; 16]));
        let set = load_listpack(pairs, Some(6), &builder).unwrap();
        assert!(set.iter_ranks(0, 3).map(|it| it.score).eq([1.0, 2.0, 3.0]));
    }
}
