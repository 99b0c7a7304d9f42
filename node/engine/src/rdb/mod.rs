//! Values as Redis and Valkey write them into `dump.rdb` and into the payload of `DUMP`.
//!
//! ```text
//! length   00xxxxxx │ 01xxxxxx x8 │ 0x80 u32 big-endian │ 0x81 u64 big-endian
//! string   length, bytes │ 0xC0 i8 │ 0xC1 i16 │ 0xC2 i32 │ 0xC3 compressed by LZF
//! value    by its type byte:
//!    0 string
//!    2 set           11 set of sorted integers    20 set as a listpack
//!    4 hash          16 hash as a listpack        13 as a ziplist, 9 as a zipmap
//!   24 hash with deadlines: the earliest of them in ms as u64, how many fields, and for each
//!      0 or 1 more than its deadline is later than the earliest, field, value
//!   25 hash with deadlines: the earliest or 0, a listpack of field, value, deadline in ms or 0
//!   35 set with deadlines: the same without values
//!   34 set with deadlines: the earliest or 0, a listpack of member, deadline in ms or 0
//!    5 sorted set    17 sorted set as a listpack  12 as a ziplist, 3 with scores as text
//!   18 list of nodes: 1 and a plain element, or 2 and a listpack
//!    1 list of elements, 10 one ziplist, 14 several of them
//!   19 stream, others for earlier and later versions: see `stream`
//! ```
//!
//! All of them are read; the first column is written. That is what Redis 7.0 can load, but for types
//! 24 and 25, which came with Redis 7.4: a file in which a hash has deadlines cannot be loaded by an
//! older server, nor by Valkey. So it is with sets of which members expire, of Redis 8.12, and with
//! streams that know their producers or have entries which were given back, of Redis 8.6 and 8.8.
//!
//! A snapshot has to bring back more than Redis cares for: the order of elements, and whatever
//! `OBJECT ENCODING` could tell. Where the format leaves no place for that, a length is written
//! longer than needed, which every reader of the format accepts:
//!
//! * a string in the 32-bit form was changed in place (`raw`);
//! * a string in the 64-bit form is the text of an integer that is not kept as one;
//! * a set whose number of members is in the 32-bit form is packed (`listpack`), and one in the
//!   64-bit form has integers only (`intset`), in insertion order;
//! * a list of one plain node, or of one listpack in the 64-bit form, is a long list (`quicklist`).
//!
//! Reading trusts nothing: any bytes give a value or an error, memory is taken only for bytes that
//! are there, and a value is refused if it is empty, repeats a member or has a score that is not a
//! number. [`RdbError::Truncated`] means that more bytes could mend it, and nothing else.
//! Source: <https://github.com/redis/redis/blob/7.2/src/rdb.h>.

mod crc64;
mod distinct;
mod downgrade;
mod format;
mod hash;
mod input;
mod list;
mod listpack;
mod load;
mod lzf;
mod module;
mod output;
mod parts;
#[allow(dead_code, reason = "the writer of files is about to use it")]
mod pieces;
#[allow(dead_code, reason = "the reader of files is about to use it")]
mod record;
mod save;
mod set;
mod sorted_set;
mod stream;
mod timed_set;
mod ziplist;
mod zipmap;

#[cfg(test)]
mod tests;

pub(crate) use crc64::crc64;
pub use downgrade::{Downgraded, downgrade};
pub(crate) use format::Format;
pub(crate) use input::Input;
pub(crate) use load::{load_entry, load_value};
pub(crate) use lzf::Compressor;
pub use module::ModuleName;
pub(crate) use output::{Dialect, Style, save_length, save_string};
pub(crate) use parts::{
    Parts, has_parts, load_bytes, load_first_part, load_next_part, type_of_part,
};
pub(crate) use pieces::{Pieces, is_big};
pub(crate) use record::{
    AUXILIARY, DATABASE, END, EXPIRY_MS, FREQUENCY, Head, IDLE, NOT_EVICTED, Record, SIZES,
};
pub(crate) use save::{save_value, save_value_with, type_in, type_of};

use alloc::vec::Vec;
use core::fmt;

use crate::keyspace::{Entry, Rebuild, ValueRef};

/// The version that brought libraries of functions: that of Redis 7.0.
const VERSION_OF_FUNCTIONS: u16 = 10;
/// What comes before the text of a library.
pub(crate) const FUNCTION: u8 = 0xf5;
/// The same in the releases that led to Redis 7.0, with other fields behind it.
pub(crate) const FUNCTION_BEFORE_RELEASE: u8 = 0xf6;

/// Types of values, as numbered on disk.
pub(crate) mod kind {
    pub const STRING: u8 = 0;
    /// Redis before 3.2: the elements one by one.
    pub const LIST_ELEMENTS: u8 = 1;
    pub const SET: u8 = 2;
    /// Redis before 4.0: scores as text.
    pub const SORTED_SET_PRINTED: u8 = 3;
    pub const HASH: u8 = 4;
    pub const SORTED_SET: u8 = 5;
    /// Candidates of Redis 4.0.
    pub const MODULE_EARLY: u8 = 6;
    pub const MODULE: u8 = 7;
    /// Redis before 2.6.
    pub const HASH_ZIPMAP: u8 = 9;
    /// Redis before 3.2.
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTEGERS: u8 = 11;
    /// Redis before 7.0, as the next two.
    pub const SORTED_SET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const LIST_ZIPLISTS: u8 = 14;
    /// Redis 5 and 6: without what follows the last id.
    pub const STREAM_OF_5: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const SORTED_SET_LISTPACK: u8 = 17;
    pub const LIST: u8 = 18;
    /// Redis 7.0: without the time when a consumer last got an entry.
    pub const STREAM_OF_7_0: u8 = 19;
    /// Redis 7.2 and later, as the next.
    pub const SET_LISTPACK: u8 = 20;
    pub const STREAM: u8 = 21;
    /// Candidates of Redis 7.4: each deadline in full.
    pub const HASH_DEADLINES_EARLY: u8 = 22;
    /// The same: without the earliest deadline in front.
    pub const HASH_LISTPACK_DEADLINES_EARLY: u8 = 23;
    pub const HASH_DEADLINES: u8 = 24;
    pub const HASH_LISTPACK_DEADLINES: u8 = 25;
    /// Redis 8.6: with what producers sent.
    pub const STREAM_OF_8_6: u8 = 26;
    /// Redis 8.8: with entries that consumers gave back.
    pub const STREAM_OF_8_8: u8 = 27;
    /// Redis 8.12, as the next.
    pub const SET_LISTPACK_DEADLINES: u8 = 34;
    pub const SET_DEADLINES: u8 = 35;
    /// Valkey's own type 22. What is beyond the types of Redis never stands in a file.
    pub const HASH_OF_VALKEY: u8 = 128 + 22;
}

/// Why bytes are not what they should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbError {
    /// They end too early.
    Truncated,
    /// They contradict the format; what was being read.
    Corrupt(&'static str),
    /// A collection without elements, which some Redis releases have saved. The input is past its end.
    Empty,
    /// A type of value that this version does not know.
    UnknownType(u8),
    /// Something that servers write and this one has not; what it is.
    Unsupported(&'static str),
    /// A value of a module.
    Module(ModuleName),
    /// The version is newer than this one.
    Version(u16),
    /// Decompressing them would exceed the memory limit of the reader.
    TooLarge,
    /// The checksum is that of other bytes.
    Checksum,
}

impl fmt::Display for RdbError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Truncated => f.write_str("the data ends too early"),
            Self::Corrupt(what) => write!(f, "malformed {what}"),
            Self::Empty => f.write_str("malformed collection without elements"),
            Self::UnknownType(kind) => write!(f, "unknown type of value {kind}"),
            Self::Unsupported(what) => write!(f, "{what}, which is not supported"),
            Self::Module(name) => write!(f, "a value of the module {name}, which is not supported"),
            Self::Version(version) => write!(f, "unknown version {version} of the RDB format"),
            Self::TooLarge => f.write_str("the decompressed value exceeds the memory limit"),
            Self::Checksum => f.write_str("the checksum does not match"),
        }
    }
}

impl core::error::Error for RdbError {}

/// The payload that `DUMP` answers: type, value, version, checksum.
pub(crate) fn dump(entry: &Entry) -> Vec<u8> {
    let kind = match (entry.value(), type_of(entry)) {
        (ValueRef::Stream(stream), kind::STREAM_OF_7_0) if stream::has_active_times(stream) => {
            kind::STREAM
        }
        (_, kind) => kind,
    };
    let mut out = Vec::new();
    out.push(kind);
    save::save_as(kind, entry, &mut output::Output::new(&mut out, None));
    seal(&mut out, version_of(kind));
    out
}

/// The payload of `DUMP` for any server since Redis 7.0. What those do not know is left out; deadlines
/// of fields go to `deadlines`.
pub(crate) fn dump_for_all(entry: &Entry, deadlines: &mut Vec<(Vec<u8>, u64)>) -> Vec<u8> {
    let mut out = Vec::new();
    out.push(type_in(Dialect::Redis7, entry));
    let deadlines = Some(deadlines);
    let style = Style { dialect: Dialect::Redis7, compressor: None, deadlines };
    save_value_with(entry, style, &mut out);
    seal(&mut out, version_of(kind::STREAM_OF_7_0));
    out
}

/// The version that brought a type: the payload of a dump has it, so that every server that can read
/// the value takes it.
fn version_of(kind: u8) -> u16 {
    match kind {
        kind::SET_DEADLINES => 17,
        kind::STREAM_OF_8_8 => 14,
        kind::STREAM_OF_8_6 => 13,
        kind::HASH_DEADLINES | kind::HASH_LISTPACK_DEADLINES => 12,
        kind::SET_LISTPACK | kind::STREAM => 11,
        _ => 10,
    }
}

/// The payload that `FUNCTION DUMP` answers: libraries, version, checksum.
pub(crate) fn dump_functions<'a>(sources: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for source in sources {
        out.push(FUNCTION);
        save_string(source, &mut out);
    }
    seal(&mut out, VERSION_OF_FUNCTIONS);
    out
}

/// Puts version and checksum behind type and value.
pub(crate) fn seal(payload: &mut Vec<u8>, version: u16) {
    payload.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64(0, payload);
    payload.extend_from_slice(&checksum.to_le_bytes());
}

/// The value in a payload of `DUMP`, and the bytes that decompression produced: at most `limit`.
///
/// # Errors
/// [`RdbError::Version`] or [`RdbError::Checksum`] if it is no payload for this version, others if
/// the value in it is malformed.
pub(crate) fn restore(
    payload: &[u8],
    rebuild: &Rebuild,
    limit: usize,
) -> Result<(Loaded, usize), RdbError> {
    let (format, body) = opened(payload)?;
    let mut input = Input::new(body);
    input.expansion_left = limit;
    let kind = format.kind(input.byte()?)?;
    let loaded = load_value(kind, &mut input, rebuild)?;
    let expanded = limit - input.expansion_left;
    if input.is_empty() { Ok((loaded, expanded)) } else { Err(RdbError::Corrupt("end of payload")) }
}

/// What a payload holds, without version and checksum.
///
/// # Errors
/// [`RdbError::Version`] or [`RdbError::Checksum`].
pub(crate) fn unsealed(payload: &[u8]) -> Result<&[u8], RdbError> {
    opened(payload).map(|(_, body)| body)
}

/// What a payload holds, and in which format.
fn opened(payload: &[u8]) -> Result<(Format, &[u8]), RdbError> {
    let Some((signed, checksum)) = payload.split_last_chunk::<8>() else {
        return Err(RdbError::Checksum);
    };
    let Some((body, version)) = signed.split_last_chunk::<2>() else {
        return Err(RdbError::Checksum);
    };
    let format = Format::of(u16::from_le_bytes(*version))?;
    if u64::from_le_bytes(*checksum) != crc64(0, signed) {
        return Err(RdbError::Checksum);
    }
    Ok((format, body))
}

/// A value that was read.
#[derive(Debug)]
pub(crate) struct Loaded {
    /// The value.
    pub value: crate::keyspace::Value,
    /// Whether it is a string that was changed in place.
    pub raw: bool,
}
