//! Commands on sorted sets.

mod add;
mod algebra;
mod algebra_commands;
mod blocking;
mod bounds;
mod count;
mod pop;
mod random_and_scan;
mod range;
mod range_commands;
mod range_store;
mod remove;
mod score;

use quoris_resp::Writer;

pub(super) use self::add::{CHANGE, CONDITION, Options as AddOptions, add};
pub(super) use self::range_store::store_or_delete;
use crate::command::Command;

pub(super) const FILES: &[&[Command]] = &[
    add::COMMANDS,
    algebra_commands::COMMANDS,
    blocking::COMMANDS,
    count::COMMANDS,
    pop::COMMANDS,
    random_and_scan::COMMANDS,
    range_commands::COMMANDS,
    range_store::COMMANDS,
    remove::COMMANDS,
    score::COMMANDS,
];

/// Writes a member and its score: as a nested pair in RESP3, and as two elements in RESP2.
fn write_scored_member(reply: &mut Writer<'_>, member: &[u8], score: f64) {
    if reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(member);
    reply.double(score);
}

/// Writes the header of an array of `member_count` members, with or without their scores.
fn write_members_header(reply: &mut Writer<'_>, member_count: usize, with_scores: bool) {
    let is_flat = with_scores && !reply.is_resp3();
    reply.array(if is_flat { member_count * 2 } else { member_count });
}
