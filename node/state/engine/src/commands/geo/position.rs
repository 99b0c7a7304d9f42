//! `GEODIST`, `GEOHASH` and `GEOPOS`.

use quoris_resp::Writer;

use super::{arguments, write_distance, write_point};
use crate::command::context::ReadCx;
use crate::command::spec::{Group, Spec, key, string};
use crate::command::{Args, Command, Run};
use crate::error::{Result, SYNTAX};
use crate::types::SortedSet;
use crate::types::geohash::{Point, distance_m};

pub(super) const COMMANDS: &[Command] = &[GEODIST, GEOHASH, GEOPOS];

/// `GEODIST key member1 member2 [M | KM | FT | MI]`
const GEODIST: Command = Command {
    spec: Spec::new("geodist", Group::Geo, "3.2.0", "Returns the distance between two members.")
        .args(&[key("key"), string("member1"), string("member2"), arguments::UNIT.optional()]),
    run: Run::Read(geodist),
};

/// `GEOHASH key [member …]`
const GEOHASH: Command = Command {
    spec: Spec::new(
        "geohash",
        Group::Geo,
        "3.2.0",
        "Returns the standard geohash strings of members.",
    )
    .args(&[key("key"), string("member").multiple().optional()])
    .complexity("O(1) for each member"),
    run: Run::Read(geohash),
};

/// `GEOPOS key [member …]`
const GEOPOS: Command = Command {
    spec: Spec::new(
        "geopos",
        Group::Geo,
        "3.2.0",
        "Returns the longitude and latitude of members.",
    )
    .args(&[key("key"), string("member").multiple().optional()])
    .complexity("O(1) for each member"),
    run: Run::Read(geopos),
};

/// Returns the coordinates of a member.
pub(super) fn member_point(set: &SortedSet, member: &[u8]) -> Option<Point> {
    set.score(member).map(Point::from_score)
}

fn geodist(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    if args.len() > 5 {
        return Err(SYNTAX);
    }
    let unit_m = args.try_get(4).map_or(Ok(1.0), arguments::parse_unit_m)?;
    let set = cx.get::<SortedSet>(&cx.key(&args, 1))?;
    let point_at = |index| set.and_then(|set| member_point(set, args.get(index)));
    match (point_at(2), point_at(3)) {
        (Some(from), Some(to)) => write_distance(reply, distance_m(from, to) / unit_m),
        _ => reply.null(),
    }
    Ok(())
}

fn geohash(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let set = cx.get::<SortedSet>(&cx.key(&args, 1))?;
    reply.array(args.len() - 2);
    for member in args.from(2) {
        match set.and_then(|set| member_point(set, member)) {
            Some(point) => reply.bulk(&point.standard_geohash()),
            None => reply.null(),
        }
    }
    Ok(())
}

fn geopos(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let set = cx.get::<SortedSet>(&cx.key(&args, 1))?;
    reply.array(args.len() - 2);
    for member in args.from(2) {
        match set.and_then(|set| member_point(set, member)) {
            Some(point) => write_point(reply, point),
            None => reply.null_array(),
        }
    }
    Ok(())
}
