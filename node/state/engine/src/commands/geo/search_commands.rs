//! GEOSEARCH and GEOSEARCHSTORE.

use super::arguments::UNIT;
use super::query::SearchSyntax;
use super::search;
use crate::command::growth::MemoryGrowth;
use crate::command::spec::{
    AcrossShards, Arg, Flags, Group, KeyAccess, Spec, block, double, integer, key, one_of, string,
    token,
};
use crate::command::{Command, Propagation, Run};

pub(super) const COMMANDS: &[Command] = &[GEOSEARCH, GEOSEARCHSTORE];

const FROM: Arg = one_of(
    "from",
    &[
        string("member").after("FROMMEMBER"),
        block("fromlonlat", &[double("longitude"), double("latitude")]).after("FROMLONLAT"),
    ],
);

const BY: Arg = one_of(
    "by",
    &[
        block("circle", &[double("radius").after("BYRADIUS"), UNIT]),
        block("box", &[double("width").after("BYBOX"), double("height"), UNIT]),
    ],
);

pub(super) const ORDER: Arg =
    one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional();

pub(super) const COUNT: Arg =
    block("count-block", &[integer("count").after("COUNT"), token("any", "ANY").optional()])
        .optional();

pub(super) const WITH_POINT: Arg = token("withcoord", "WITHCOORD").optional();
pub(super) const WITH_DISTANCE: Arg = token("withdist", "WITHDIST").optional();
pub(super) const WITH_HASH: Arg = token("withhash", "WITHHASH").optional();

/// The complexity of a read-only search.
pub(super) const SEARCH_COMPLEXITY: &str =
    "O(log N + M) where M is the number of members in the scanned area";

/// `GEOSEARCH key FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius unit | BYBOX
/// width height unit [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]`
const GEOSEARCH: Command = Command {
    spec: Spec::new(
        "geosearch",
        Group::Geo,
        "6.2.0",
        "Returns the members within a circle or box.",
    )
    .args(&[key("key"), FROM, BY, ORDER, COUNT, WITH_POINT, WITH_DISTANCE, WITH_HASH])
    .complexity(SEARCH_COMPLEXITY),
    run: Run::Read(|cx, args, reply| search::run_read_only(cx, args, reply, SearchSyntax::Search)),
};

/// `GEOSEARCHSTORE destination source FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS
/// radius unit | BYBOX width height unit [ASC | DESC] [COUNT count [ANY]] [STOREDIST]`
const GEOSEARCHSTORE: Command = Command {
    spec: Spec::new(
        "geosearchstore",
        Group::Geo,
        "6.2.0",
        "Stores the members within a circle or box in another key.",
    )
    .args(&[
        key("destination").access(KeyAccess::OVERWRITE),
        key("source").access(KeyAccess::READ),
        FROM,
        BY,
        ORDER,
        COUNT,
        token("storedist", "STOREDIST").optional(),
    ])
    .complexity("O(log N + M log M) where M is the number of members in the scanned area")
    .flags(Flags::DENYOOM)
    .growth(MemoryGrowth::SubsetOfSources)
    .across_shards(AcrossShards::Copy),
    run: Run::Write(Propagation::Values, |cx, args, reply| {
        search::run_with_store(cx, args, reply, SearchSyntax::SearchStore, 2)
    }),
};
