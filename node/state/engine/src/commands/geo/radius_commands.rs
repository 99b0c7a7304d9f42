//! The deprecated `GEORADIUS` family, superseded by `GEOSEARCH`.

use super::arguments::UNIT;
use super::query::SearchSyntax;
use super::search;
use super::search_commands::{
    COUNT, ORDER, SEARCH_COMPLEXITY, WITH_DISTANCE, WITH_HASH, WITH_POINT,
};
use crate::command::growth::MemoryGrowth;
use crate::command::spec::{
    AcrossShards, Arg, Flags, Group, KeyAccess, KeySpec, KeywordOption, Spec, double, key, one_of,
    string,
};
use crate::command::{Command, Propagation, Run};

pub(super) const COMMANDS: &[Command] =
    &[GEORADIUS, GEORADIUSBYMEMBER, GEORADIUS_RO, GEORADIUSBYMEMBER_RO];

const STORE: Arg =
    one_of("store", &[key("storekey").after("STORE"), key("storedistkey").after("STOREDIST")])
        .optional();

/// The options shared by the read-only and storing variants.
const OPTIONS: [Arg; 5] = [WITH_POINT, WITH_DISTANCE, WITH_HASH, COUNT, ORDER];

/// Builds the argument list: key, center, radius, unit and options, followed by `STORE` if `LEN`
/// leaves room for it.
const fn arg_specs<const LEN: usize>(center: &[Arg]) -> [Arg; LEN] {
    let mut specs = [STORE; LEN];
    let (mut index, mut next) = (0, 1);
    specs[0] = key("key");
    while index < center.len() {
        specs[next] = center[index];
        (index, next) = (index + 1, next + 1);
    }
    specs[next] = double("radius");
    specs[next + 1] = UNIT;
    (index, next) = (0, next + 2);
    while index < OPTIONS.len() {
        specs[next] = OPTIONS[index];
        (index, next) = (index + 1, next + 1);
    }
    assert!(next == LEN || next + 1 == LEN, "only the destination may follow the options");
    specs
}

const POINT: &[Arg] = &[double("longitude"), double("latitude")];
const MEMBER: &[Arg] = &[string("member")];

/// Returns the part of the spec that all variants share.
const fn spec(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Geo, since, summary).complexity(SEARCH_COMPLEXITY)
}

/// `GEORADIUS key longitude latitude radius M | KM | FT | MI [WITHCOORD] [WITHDIST] [WITHHASH]
/// [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]`
const GEORADIUS: Command = Command {
    spec: spec(
        "georadius",
        "3.2.0",
        "Returns or stores the members within a radius of a point. Superseded by GEOSEARCH \
         and GEOSEARCHSTORE.",
    )
    .args(&arg_specs::<11>(POINT))
    .keys(key_specs(6))
    .flags(Flags::DENYOOM.or(Flags::MOVABLE_KEYS))
    .growth(MemoryGrowth::Unknown)
    .across_shards(AcrossShards::Copy),
    run: Run::Write(Propagation::Values, |cx, args, reply| {
        search::run_with_store(cx, args, reply, SearchSyntax::RadiusOfPoint { can_store: true }, 1)
    }),
};

/// `GEORADIUSBYMEMBER key member radius M | KM | FT | MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT
/// count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]`
const GEORADIUSBYMEMBER: Command = Command {
    spec: spec(
        "georadiusbymember",
        "3.2.0",
        "Returns or stores the members within a radius of a member. Superseded by GEOSEARCH \
         and GEOSEARCHSTORE.",
    )
    .args(&arg_specs::<10>(MEMBER))
    .keys(key_specs(5))
    .flags(Flags::DENYOOM.or(Flags::MOVABLE_KEYS))
    .growth(MemoryGrowth::Unknown)
    .across_shards(AcrossShards::Copy),
    run: Run::Write(Propagation::Values, |cx, args, reply| {
        search::run_with_store(cx, args, reply, SearchSyntax::RadiusOfMember { can_store: true }, 1)
    }),
};

/// `GEORADIUS_RO key longitude latitude radius M | KM | FT | MI
/// [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]`
const GEORADIUS_RO: Command = Command {
    spec: spec(
        "georadius_ro",
        "3.2.10",
        "Returns the members within a radius of a point. Superseded by GEOSEARCH.",
    )
    .args(&arg_specs::<10>(POINT)),
    run: Run::Read(|cx, args, reply| {
        search::run_read_only(cx, args, reply, SearchSyntax::RadiusOfPoint { can_store: false })
    }),
};

/// `GEORADIUSBYMEMBER_RO key member radius M | KM | FT | MI
/// [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]`
const GEORADIUSBYMEMBER_RO: Command = Command {
    spec: spec(
        "georadiusbymember_ro",
        "3.2.10",
        "Returns the members within a radius of a member. Superseded by GEOSEARCH.",
    )
    .args(&arg_specs::<9>(MEMBER)),
    run: Run::Read(|cx, args, reply| {
        search::run_read_only(cx, args, reply, SearchSyntax::RadiusOfMember { can_store: false })
    }),
};

/// Returns the key specs for the source and the optional destinations. Options start at index
/// `first_option`.
const fn key_specs(first_option: usize) -> [Option<KeySpec>; 3] {
    let store = KeywordOption::new("STORE", first_option, &[("COUNT", 1), ("STOREDIST", 1)]);
    let distances = KeywordOption::new("STOREDIST", first_option, &[("COUNT", 1), ("STORE", 1)]);
    [
        Some(KeySpec::single(1).access(KeyAccess::READ)),
        Some(KeySpec::after_option(store).access(KeyAccess::OVERWRITE)),
        Some(KeySpec::after_option(distances).access(KeyAccess::OVERWRITE)),
    ]
}
