//! Commands on lists.

mod blocking;
mod modify;
mod move_many;
mod move_one;
mod pop;
mod position;
mod push;
mod range;

use crate::command::Command;
use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::options::Keyword;
use crate::error::{Result, SYNTAX};
use crate::keyspace::Key;
use crate::types::{End, List, ListLimits};

pub(super) const FILES: &[&[Command]] = &[
    blocking::COMMANDS,
    modify::COMMANDS,
    move_many::COMMANDS,
    move_one::COMMANDS,
    pop::COMMANDS,
    position::COMMANDS,
    push::COMMANDS,
    range::COMMANDS,
];

/// Parses `LEFT` or `RIGHT`.
fn parse_end(arg: &[u8]) -> Result<End> {
    match &*Keyword::new(arg) {
        b"left" => Ok(End::Front),
        b"right" => Ok(End::Back),
        _ => Err(SYNTAX),
    }
}

/// Converts a possibly negative index to an offset from the head. Returns `None` if it is out of
/// range.
fn resolve_index(index: i64, len: usize) -> Option<usize> {
    let index = if index < 0 { index.checked_add(len as i64)? } else { index };
    usize::try_from(index).ok().filter(|&index| index < len)
}

/// Converts an inclusive index range to a start offset and a length, clamped to the list.
fn resolve_range(start: i64, stop: i64, len: usize) -> (usize, usize) {
    let from_end = |index: i64| if index < 0 { index.saturating_add(len as i64) } else { index };
    let start = from_end(start).max(0) as usize;
    let end = from_end(stop).saturating_add(1).clamp(0, len as i64) as usize;
    (start.min(len), end.saturating_sub(start))
}

const fn pop_event(end: End) -> &'static str {
    match end {
        End::Front => "lpop",
        End::Back => "rpop",
    }
}

const fn push_event(end: End) -> &'static str {
    match end {
        End::Front => "lpush",
        End::Back => "rpush",
    }
}

/// Pushes elements onto one end of a list, creating it if necessary. Returns the new length.
fn push<'a>(
    cx: &mut WriteCx<'_>,
    key: &Key<'_>,
    end: End,
    elements: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<usize> {
    let limits = ListLimits::new(cx.settings());
    let list = cx.get_or_new::<List>(key)?;
    list.convert_for_elements(elements.clone(), limits);
    elements.for_each(|element| list.push(end, element));
    let len = list.len();
    cx.record_change(key, EventClass::List, push_event(end));
    Ok(len)
}

/// Finishes a removal: updates the encoding, publishes `event`, and deletes the key if the list is
/// empty.
fn finish_removal(cx: &mut WriteCx<'_>, key: &Key<'_>, event: &'static str) -> Result {
    let limits = ListLimits::new(cx.settings());
    let emptied = cx.get_mut::<List>(key)?.is_some_and(|list| {
        list.convert_to_listpack_if_small(limits);
        list.is_empty()
    });
    notify_removal(cx, key, event, emptied);
    Ok(())
}

/// Publishes `event`, and deletes the key if the list is now empty.
fn notify_removal(cx: &mut WriteCx<'_>, key: &Key<'_>, event: &'static str, emptied: bool) {
    cx.record_change(key, EventClass::List, event);
    if emptied {
        cx.remove_emptied(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_count_from_either_end() {
        for (index, expected) in [
            (0, Some(0)),
            (4, Some(4)),
            (5, None),
            (-1, Some(4)),
            (-5, Some(0)),
            (-6, None),
            (i64::MIN, None),
            (i64::MAX, None),
        ] {
            assert_eq!(resolve_index(index, 5), expected, "{index}");
        }
    }

    #[test]
    fn ranges_are_clipped_to_the_list() {
        for (start, stop, expected) in [
            (0, -1, (0, 5)),
            (1, 2, (1, 2)),
            (-2, -1, (3, 2)),
            (-100, 100, (0, 5)),
            (3, 2, (3, 0)),
            (5, 10, (5, 0)),
            (0, -6, (0, 0)),
            (i64::MIN, i64::MAX, (0, 5)),
            (i64::MAX, i64::MIN, (5, 0)),
        ] {
            assert_eq!(resolve_range(start, stop, 5), expected, "{start} {stop}");
        }
    }
}
