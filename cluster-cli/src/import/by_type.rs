//! The fallback for values whose `DUMP` payload the target cannot decode, such as those of a newer
//! Redis. They are read with the ordinary commands of their type and encoded again ([`payload`]), so
//! that one `RESTORE` still replaces the key atomically.
//!
//! The reads of one key are not atomic. A write in between marks the key dirty, so a torn value is
//! replaced before the copy can finish.

use quoris_resp::Reply;

use super::{
    key_types::{BITMAP_TYPE, BLOOM_TYPE, JSON_TYPE, SUGGESTIONS_TYPE},
    payload::{self, Element},
    values::{SourceReader, is_retryable},
};
use crate::{
    connect::{ReplyExt as _, connection::is_unknown_command},
    error::{CliError, CliResult},
};

/// The number of elements whose TTLs one command reads.
const TTL_BATCH: usize = 1000;
/// The number of 64-bit words of a bitmap that one command reads.
const BITMAP_BATCH_WORDS: usize = 1024;
/// The length of the longest string.
const BITMAP_BYTES_MAX: usize = 512 << 20;

/// The result of reading one key by its type.
pub enum Reading {
    Payload(Vec<u8>),
    Missing,
    /// The key is changing or moving, and has to be read again.
    Unavailable,
    /// The value cannot be copied, for this reason.
    Unsupported(String),
}

/// The command that reads the value of a key, or for a bitmap one that checks its type.
fn read_command<'a>(type_name: &str, key: &'a [u8]) -> Option<Vec<&'a [u8]>> {
    Some(match type_name {
        "string" => vec![b"GET", key],
        "list" => vec![b"LRANGE", key, b"0", b"-1"],
        "set" => vec![b"SMEMBERS", key],
        "zset" => vec![b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
        "hash" => vec![b"HGETALL", key],
        "stream" => vec![b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"],
        JSON_TYPE => vec![b"JSON.GET", key],
        BLOOM_TYPE | SUGGESTIONS_TYPE => vec![b"DUMP", key],
        BITMAP_TYPE => vec![b"GETBIT", key, b"0"],
        _ => return None,
    })
}

/// The commands that read the expiration times of the elements of a hash or a set.
fn ttl_commands(type_name: &str, key: &[u8], value: &Reply) -> Vec<Vec<Vec<u8>>> {
    let (command, keyword, step) = match type_name {
        "hash" => ("HPEXPIRETIME", "FIELDS", 2),
        "set" => ("SPEXPIRETIME", "MEMBERS", 1),
        _ => return Vec::new(),
    };
    let to_command = |elements: &[Reply]| {
        let count = (elements.len() / step).to_string();
        let names = elements.iter().step_by(step).filter_map(Reply::as_bytes);
        let start = [command.as_bytes(), key, keyword.as_bytes(), count.as_bytes()];
        start.into_iter().chain(names).map(<[u8]>::to_vec).collect()
    };
    value.items().chunks(step * TTL_BATCH).map(to_command).collect()
}

/// Combines elements of `width` strings each with the replies to [`ttl_commands`], and leaves out
/// those that have expired in between. A server that lacks the command has no such TTLs.
fn with_ttls<'a>(value: &'a Reply, width: usize, ttls: &[Reply]) -> Vec<Element<'a>> {
    let mut times = ttls.iter().flat_map(Reply::items).map(Reply::as_integer);
    let elements = value.items().chunks(width).filter_map(|strings| match times.next().flatten() {
        Some(-2) => None,
        time => Some((strings, time.and_then(|unix_ms| unix_ms.try_into().ok()))),
    });
    elements.collect()
}

fn encode(type_name: &str, value: &Reply, ttls: &[Reply]) -> Reading {
    let payload = match type_name {
        _ if value.is_null() || value.as_slice().is_some_and(<[_]>::is_empty) => {
            return Reading::Missing;
        }
        "string" => value.as_bytes().map(payload::string),
        "list" => payload::list(value.items()),
        "zset" => payload::sorted_set(value.items()),
        "set" | "hash" => {
            let is_hash = type_name == "hash";
            match &with_ttls(value, 1 + usize::from(is_hash), ttls)[..] {
                [] => return Reading::Missing,
                fields if is_hash => payload::hash(fields),
                members => payload::set(members),
            }
        }
        "stream" => payload::stream(value),
        JSON_TYPE => value.as_bytes().map(payload::document),
        _ => value.as_bytes().and_then(payload::module_value),
    };
    let reason =
        || format!("the target cannot decode this {type_name}, and no command reads all of it");
    payload.map_or_else(|| Reading::Unsupported(reason()), Reading::Payload)
}

impl SourceReader {
    /// Reads keys of one database in three pipelines: their types, their values, and the TTLs of
    /// their elements.
    pub(super) async fn read_by_type(
        &mut self,
        db: u16,
        keys: &[&[u8]],
    ) -> CliResult<Vec<Reading>> {
        let type_commands: Vec<_> = keys.iter().map(|key| vec![&b"TYPE"[..], *key]).collect();
        let types = self.run(db, &type_commands).await?.unwrap_or_default();
        let type_names: Vec<&str> =
            types.iter().map(|it| it.as_str().unwrap_or_default()).collect();
        // The type is read again, because not every command reports a wrong one with an error code.
        let mut commands = Vec::new();
        for ((key, name), type_command) in keys.iter().zip(&type_names).zip(&type_commands) {
            commands.push(read_command(name, key).unwrap_or_else(|| type_command.clone()));
            commands.push(type_command.clone());
        }
        let replies = self.run(db, &commands).await?.unwrap_or_default();
        let values = replies.as_chunks::<2>().0;
        let ttl_commands: Vec<_> = (keys.iter().zip(&type_names).zip(values))
            .map(|((key, name), [value, _])| ttl_commands(name, key, value))
            .collect();
        let commands: Vec<Vec<&[u8]>> = (ttl_commands.iter().flatten())
            .map(|args| args.iter().map(Vec::as_slice).collect())
            .collect();
        let mut ttl_replies = self.run(db, &commands).await?.unwrap_or_default().into_iter();
        let mut readings = Vec::new();
        for (position, [value, later_type]) in values.iter().enumerate() {
            let (key, type_name) = (keys[position], type_names[position]);
            let mut ttls: Vec<_> =
                ttl_replies.by_ref().take(ttl_commands[position].len()).collect();
            ttls.retain(|reply| !reply.as_error().is_some_and(is_unknown_command));
            let replies = [later_type, value].into_iter().chain(&ttls);
            readings.push(match type_name {
                _ if *later_type != types[position] || self.must_retry(key, replies)? => {
                    Reading::Unavailable
                }
                "none" => Reading::Missing,
                BITMAP_TYPE => self.read_bitmap(db, key).await?,
                _ if read_command(type_name, key).is_some() => encode(type_name, value, &ttls),
                _ => Reading::Unsupported(format!(
                    "the target does not support the type {type_name}"
                )),
            });
        }
        Ok(readings)
    }

    /// Reads a compressed bitmap, which accepts only bit commands, as a string.
    async fn read_bitmap(&mut self, db: u16, key: &[u8]) -> CliResult<Reading> {
        // The last byte has a 0 or a 1, whose position gives the length.
        let commands = [b"0", b"1"].map(|bit| vec![&b"BITPOS"[..], key, bit, b"-1", b"-1"]);
        let replies = self.run(db, &commands).await?.unwrap_or_default();
        if self.must_retry(key, &replies)? {
            return Ok(Reading::Unavailable);
        }
        let length = replies.iter().filter_map(byte_position).max().map_or(0, |last| last + 1);
        if length > BITMAP_BYTES_MAX {
            return Ok(Reading::Unsupported("the bitmap is longer than a string can be".into()));
        }
        let mut bytes = Vec::new();
        while bytes.len() < length {
            let word_count = (length - bytes.len()).div_ceil(8).min(BITMAP_BATCH_WORDS);
            let offsets = (0..word_count).map(|word| (8 * (bytes.len() + 8 * word)).to_string());
            let offsets: Vec<String> = offsets.collect();
            let mut read_words = vec![&b"BITFIELD_RO"[..], key];
            read_words.extend(offsets.iter().flat_map(|it| [&b"GET"[..], b"i64", it.as_bytes()]));
            let end = (bytes.len() + 8 * word_count).to_string();
            let commands = [read_words, vec![&b"BITPOS"[..], key, b"1", end.as_bytes()]];
            let replies = self.run(db, &commands).await?.unwrap_or_default();
            let (false, [words, next_bit]) = (self.must_retry(key, &replies)?, &replies[..]) else {
                return Ok(Reading::Unavailable);
            };
            let words = words.items().iter().filter_map(Reply::as_integer);
            bytes.extend(words.flat_map(i64::to_be_bytes));
            // Zeros are skipped. Some releases move a start beyond the end to the last byte.
            let next_byte = byte_position(next_bit).filter(|next| *next >= bytes.len());
            bytes.resize(next_byte.unwrap_or(length).min(length), 0);
        }
        Ok(Reading::Payload(payload::string(&bytes)))
    }

    /// Whether one of the replies about `key` is an error that a later read can overcome. Fails for
    /// any other error.
    fn must_retry<'a>(
        &self,
        key: &[u8],
        replies: impl IntoIterator<Item = &'a Reply>,
    ) -> CliResult<bool> {
        match replies.into_iter().find_map(Reply::as_error) {
            Some(error) if !is_retryable(error) && !error.starts_with("WRONGTYPE") => {
                let (source, key) = (self.source.endpoint(), key.escape_ascii());
                Err(CliError::aborted(format!("{source} refused to read {key}: {error}")))
            }
            error => Ok(error.is_some()),
        }
    }
}

/// The byte that has the bit which `BITPOS` has found.
fn byte_position(reply: &Reply) -> Option<usize> {
    Some(usize::try_from(reply.as_integer()?).ok()? / 8)
}
