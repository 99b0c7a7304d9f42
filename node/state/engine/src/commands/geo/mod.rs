//! Geospatial commands. A location is a sorted set member whose score is its geohash.

mod add;
mod arguments;
mod position;
mod query;
mod radius_commands;
mod search;
mod search_commands;

use alloc::format;

use quoris_resp::Writer;

use crate::command::Command;
use crate::types::geohash::Point;

pub(super) const FILES: &[&[Command]] =
    &[add::COMMANDS, position::COMMANDS, radius_commands::COMMANDS, search_commands::COMMANDS];

fn write_point(reply: &mut Writer<'_>, point: Point) {
    reply.array(2);
    reply.double(point.longitude);
    reply.double(point.latitude);
}

/// Writes a distance with four decimals.
fn write_distance(reply: &mut Writer<'_>, distance: f64) {
    let scaled = libm::rint(distance * 10_000.0) as u64;
    reply.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes());
}
