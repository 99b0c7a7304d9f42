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

pub(super) const COMMANDS: &[Command] = &[
    add::GEOADD,
    position::GEODIST,
    position::GEOHASH,
    position::GEOPOS,
    radius_commands::GEORADIUS,
    radius_commands::GEORADIUSBYMEMBER,
    radius_commands::GEORADIUSBYMEMBER_RO,
    radius_commands::GEORADIUS_RO,
    search_commands::GEOSEARCH,
    search_commands::GEOSEARCHSTORE,
];

/// Writes a longitude and latitude. With `is_legacy_format`, prints up to 17 decimal places, as
/// engine versions before [`REDIS_8_8_BEHAVIOR`](crate::version::REDIS_8_8_BEHAVIOR) do.
fn write_point(reply: &mut Writer<'_>, point: Point, is_legacy_format: bool) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        if !is_legacy_format {
            reply.double(degrees);
            continue;
        }
        let text = format!("{degrees:.17}");
        let text = match text.trim_end_matches('0').trim_end_matches('.') {
            "-0" => "0",
            text => text,
        };
        if reply.is_resp3() {
            reply.raw(format!(",{text}\r\n").as_bytes());
        } else {
            reply.bulk(text.as_bytes());
        }
    }
}

/// Writes a distance with four decimals.
fn write_distance(reply: &mut Writer<'_>, distance: f64) {
    let scaled = libm::rint(distance * 10_000.0) as u64;
    reply.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes());
}
