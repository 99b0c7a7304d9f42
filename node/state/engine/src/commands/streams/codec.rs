//! Parsers for stream IDs and ID ranges, and writers for entries.

use quoris_resp::Writer;

use crate::commands::elements;
use crate::error::{CommandError, Result};
use crate::types::stream::{Entry, StreamId};

const INVALID_ID: CommandError =
    CommandError::fixed("ERR Invalid stream ID specified as stream command argument");
const INVALID_START: CommandError = CommandError::fixed("ERR invalid start ID for the interval");
const INVALID_END: CommandError = CommandError::fixed("ERR invalid end ID for the interval");

/// Maximum length of a stream ID argument.
const ID_TEXT_BYTES_MAX: usize = 127;

/// Parses `ms-seq`, or `ms` alone with the sequence number `default_seq`.
///
/// # Errors
/// `ERR Invalid stream ID …`.
pub(super) fn parse_id(text: &[u8], default_seq: u64) -> Result<StreamId> {
    if text.len() > ID_TEXT_BYTES_MAX {
        return Err(INVALID_ID);
    }
    let (ms, seq) = match memchr::memchr(b'-', text) {
        Some(dash) => (&text[..dash], Some(&text[dash + 1..])),
        None => (text, None),
    };
    let ms = parse_u64(ms).ok_or(INVALID_ID)?;
    let seq = seq.map_or(Some(default_seq), parse_u64).ok_or(INVALID_ID)?;
    Ok(StreamId { ms, seq })
}

/// Parses `ms-*` and returns its timestamp.
pub(super) fn parse_auto_sequence_id(text: &[u8]) -> Option<u64> {
    parse_u64(text.strip_suffix(b"-*")?).filter(|_| text.len() <= ID_TEXT_BYTES_MAX)
}

/// Parses a number like C's `strtoull`, allowing leading whitespace, a plus sign and leading zeros.
fn parse_u64(text: &[u8]) -> Option<u64> {
    let text = text.trim_ascii_start();
    let digits = text.strip_prefix(b"+").unwrap_or(text);
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0_u64, |value, digit| match digit {
        b'0'..=b'9' => value.checked_mul(10)?.checked_add(u64::from(digit - b'0')),
        _ => None,
    })
}

/// Parses an ID, or `-` and `+` for the minimum and maximum ID.
///
/// # Errors
/// `ERR Invalid stream ID …`.
pub(super) fn parse_id_or_min_max(text: &[u8], default_seq: u64) -> Result<StreamId> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => parse_id(text, default_seq),
    }
}

/// Parses the start of a range. A `(` prefix makes it exclusive.
///
/// # Errors
/// Fails if the ID is invalid, or is exclusive and has no successor.
pub(super) fn parse_range_start(text: &[u8]) -> Result<StreamId> {
    match text {
        [b'(', text @ ..] if !text.is_empty() => parse_id(text, 0)?.next().ok_or(INVALID_START),
        _ => parse_id_or_min_max(text, 0),
    }
}

/// Parses the end of a range. A `(` prefix makes it exclusive.
///
/// # Errors
/// Fails if the ID is invalid, or is exclusive and has no predecessor.
pub(super) fn parse_range_end(text: &[u8]) -> Result<StreamId> {
    match text {
        [b'(', text @ ..] if !text.is_empty() => {
            parse_id(text, u64::MAX)?.previous().ok_or(INVALID_END)
        }
        _ => parse_id_or_min_max(text, u64::MAX),
    }
}

#[inline]
pub(super) fn write_id(reply: &mut Writer<'_>, id: StreamId) {
    id.with_text(|text| reply.bulk(text));
}

/// Writes an entry as its ID and its field-value pairs.
#[inline]
pub(super) fn write_entry(reply: &mut Writer<'_>, entry: &Entry<'_>) {
    reply.array(2);
    write_id_and_pairs(reply, entry);
}

/// Writes an entry followed by its idle time in milliseconds and its delivery count.
pub(super) fn write_entry_with_delivery(
    reply: &mut Writer<'_>,
    entry: &Entry<'_>,
    (idle_ms, deliveries): (i64, u64),
) {
    reply.array(4);
    write_id_and_pairs(reply, entry);
    reply.integer(idle_ms);
    reply.integer(deliveries as i64);
}

fn write_id_and_pairs(reply: &mut Writer<'_>, entry: &Entry<'_>) {
    write_id(reply, entry.id);
    let pairs = entry.pairs();
    reply.array(2 * pairs.len());
    for (field, value) in pairs {
        elements::write(reply, field);
        elements::write(reply, value);
    }
}

/// Writes an array of entries.
pub(super) fn write_entries<'a>(reply: &mut Writer<'_>, entries: impl Iterator<Item = Entry<'a>>) {
    let array = reply.open();
    let mut count = 0;
    for entry in entries {
        write_entry(reply, &entry);
        count += 1;
    }
    reply.close_array(array, count);
}

/// Approximate bytes of the reply that [`write_entry`] writes.
pub(super) fn entry_reply_bytes(entry: &Entry<'_>) -> usize {
    32 + entry.pairs().map(|(field, value)| field.len() + value.len() + 16).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ids_like_redis() {
        let max = u64::MAX;
        for (text, expected) in [
            ("5", Some(StreamId::new(5, 9))),
            ("5-7", Some(StreamId::new(5, 7))),
            ("0", Some(StreamId::new(0, 9))),
            ("+5-007", Some(StreamId::new(5, 7))),
            ("18446744073709551615-18446744073709551615", Some(StreamId::new(max, max))),
            ("18446744073709551616", None),
            ("5-", None),
            ("-5", None),
            ("-", None),
            ("+", None),
            ("5-x", None),
            ("5-7-8", None),
            ("", None),
            ("$", None),
        ] {
            assert_eq!(parse_id(text.as_bytes(), 9).ok(), expected, "{text}");
        }
        assert!(
            parse_id(&[b'0'; 128], 0).is_err(),
            "an ID over the length limit should be rejected"
        );
        assert_eq!(parse_auto_sequence_id(b"5-*"), Some(5));
        assert_eq!(parse_auto_sequence_id(b"*"), None);
        assert_eq!(parse_auto_sequence_id(b"5-7"), None);
    }

    #[test]
    fn parses_exclusive_ranges() {
        assert_eq!(parse_range_start(b"(5-7").ok(), Some(StreamId::new(5, 8)));
        assert_eq!(parse_range_start(b"(5").ok(), Some(StreamId::new(5, 1)));
        assert_eq!(parse_range_end(b"(5-0").ok(), Some(StreamId::new(4, u64::MAX)));
        assert_eq!(parse_range_end(b"5").ok(), Some(StreamId::new(5, u64::MAX)));
        assert_eq!(parse_range_start(b"(+").ok(), None);
        assert_eq!(parse_range_end(b"(0-0").ok(), None);
        assert_eq!(parse_range_start(b"(").ok(), None);
    }
}
