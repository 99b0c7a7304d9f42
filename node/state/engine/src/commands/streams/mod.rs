//! Commands on streams.

mod acknowledge;
mod add;
mod autoclaim;
mod claim;
mod codec;
mod delete;
mod group;
mod idempotency;
mod info;
mod info_full;
mod nack;
mod pending;
mod range;
mod read;
mod read_args;
mod read_group;
mod set_id;
mod trim_options;
mod xtrim;

use alloc::format;
use alloc::string::String;

pub(crate) use self::delete::parse_options as parse_deletion_options;
pub use self::read_args::{ReadArgs, is_group_position, merge_stream_replies, parse_stream_read};
pub(crate) use self::trim_options::Options as AddOptions;
use crate::command::Command;
use crate::error::CommandError;
use crate::types::stream::StreamId;

pub(super) const FILES: &[&[Command]] = &[
    acknowledge::COMMANDS,
    add::COMMANDS,
    autoclaim::COMMANDS,
    claim::COMMANDS,
    delete::COMMANDS,
    group::COMMANDS,
    idempotency::COMMANDS,
    info::COMMANDS,
    nack::COMMANDS,
    pending::COMMANDS,
    range::COMMANDS,
    read::COMMANDS,
    read_group::COMMANDS,
    set_id::COMMANDS,
    xtrim::COMMANDS,
];

/// Parses a stream ID argument. A missing sequence number is 0.
pub fn parse_entry_id(text: &[u8]) -> Option<StreamId> {
    codec::parse_id(text, 0).ok()
}

/// Converts a name for an error reply, stopping at the first NUL.
fn display_name(bytes: &[u8]) -> String {
    let end = memchr::memchr(0, bytes).unwrap_or(bytes.len());
    quoris_resp::excerpt(&bytes[..end]).into_owned()
}

/// Returns the `NOGROUP` error of commands that read from a group.
fn no_such_key_or_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (display_name(key), display_name(group));
    CommandError::text(format!("NOGROUP No such key '{key}' or consumer group '{group}'"))
}

/// Returns the `NOGROUP` error of `XGROUP` and `XINFO`.
fn no_such_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (display_name(key), display_name(group));
    CommandError::text(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

fn unrecognized_option(command: &str, option: &[u8]) -> CommandError {
    CommandError::text(format!("ERR Unrecognized {command} option '{}'", display_name(option)))
}
