//! `GEOADD`.

use quoris_resp::Writer;

use super::arguments;
use crate::command::context::WriteCx;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, block, double, key, string};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::sorted_sets::{self, AddOptions};
use crate::error::{Result, SYNTAX};

pub(super) const COMMANDS: &[Command] = &[GEOADD];

/// `GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member …]`
const GEOADD: Command = Command {
    spec: Spec::new(
        "geoadd",
        Group::Geo,
        "3.2.0",
        "Adds or updates members of a geospatial index.",
    )
    .args(&[
        key("key").access(KeyAccess::MODIFY),
        sorted_sets::CONDITION,
        sorted_sets::CHANGE,
        block("data", &[double("longitude"), double("latitude"), string("member")]).multiple(),
    ])
    .complexity("O(log N) for each member")
    .flags(Flags::DENYOOM),
    run: Run::Write(Propagation::Verbatim, geoadd),
};

fn geoadd(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (options, first) = AddOptions::parse_flags(&args, false);
    let arg_count = args.len() - first;
    if arg_count == 0 || !arg_count.is_multiple_of(3) || options.nx && options.xx {
        return Err(SYNTAX);
    }
    // Validate all coordinates before modifying the key.
    for index in (first..args.len()).step_by(3) {
        arguments::parse_point(&args, index)?;
    }
    let locations = (first..args.len()).step_by(3).map(|index| {
        let point = arguments::parse_point(&args, index).expect("coordinates were validated above");
        (point.score(), args.get(index + 2))
    });
    let key = cx.key(&args, 1);
    sorted_sets::add(cx, &key, options, locations, reply)
}
