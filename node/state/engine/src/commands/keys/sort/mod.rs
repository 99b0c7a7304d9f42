//! `SORT` and `SORT_RO`: sort a list, set or sorted set by its elements or by external keys.
//!
//! The semantics are those of Redis 7.2, except that a sorted set keeps its encoding, whereas Redis
//! permanently converts it to a skip list. In a cluster with several shards, external keys must be
//! in the same slot as the sorted key, as in Redis 7.4 and Valkey 8. The gateway enforces this with
//! [`check_sort_pattern_slots`].

mod number;
mod order;
mod pattern;
mod query;

use quoris_resp::Writer;
use quoris_types::colocation::Colocation;

use self::order::{Elements, sorted_elements};
use self::pattern::{KeyLookup, Pattern};
use self::query::Query;
use crate::command::context::{Expiry, ReadCx, WriteCx};
use crate::command::effects::EventClass;
use crate::command::growth::{LIST_OVERHEAD, MemoryGrowth, SizeMeter};
use crate::command::metering::UNMETERED_REPETITIONS_MAX;
use crate::command::spec::{
    AcrossShards, Arg, BeginSearch, Categories, Flags, Group, KeyAccess, KeySpec, KeywordOption,
    Spec, Traits, block, integer, key, one_of, pattern as pattern_arg, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::elements;
use crate::error::{CommandError, OUT_OF_RANGE, Result};
use crate::keyspace::Value;
use crate::meter::Meter;
use crate::types::{End, List, ListLimits};

pub(super) const COMMANDS: &[Command] = &[SORT, SORT_RO];

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA] [STORE
/// destination]`
const SORT: Command = Command {
    spec: Spec::new(
        "sort",
        Group::Generic,
        "1.0.0",
        "Sorts a list, set or sorted set, and returns or stores the result.",
    )
    .args(&[
        key("key").access(KeyAccess::READ),
        BY,
        LIMIT,
        GET,
        ORDER,
        ALPHA,
        key("destination").after("STORE").optional(),
    ])
    .keys([Some(SOURCE_KEY), Some(PATTERN_KEYS), Some(DESTINATION_KEY)])
    .arity(-2)
    .complexity(COMPLEXITY)
    .categories(CATEGORIES)
    .flags(Flags::DENYOOM.or(Flags::MOVABLE_KEYS))
    .growth(MemoryGrowth::Unbounded)
    .across_shards(AcrossShards::Copy)
    .traits(Traits::SORT_PATTERNS),
    run: Run::Write(Propagation::Values, sort),
};

/// `SORT_RO` key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA]
const SORT_RO: Command = Command {
    spec: Spec::new(
        "sort_ro",
        Group::Generic,
        "7.0.0",
        "Sorts a list, set or sorted set and returns the result.",
    )
    .args(&[key("key").access(KeyAccess::READ), BY, LIMIT, GET, ORDER, ALPHA])
    .keys([Some(SOURCE_KEY), Some(PATTERN_KEYS), None])
    .arity(-2)
    .superlinear()
    .complexity(COMPLEXITY)
    .categories(CATEGORIES)
    .flags(Flags::MOVABLE_KEYS)
    .across_shards(AcrossShards::Copy)
    .traits(Traits::SORT_PATTERNS),
    run: Run::Read(sort_ro),
};

const BY: Arg = pattern_arg("by-pattern").after("BY").optional();
const LIMIT: Arg = block("limit", &[integer("offset"), integer("count")]).after("LIMIT").optional();
const GET: Arg = pattern_arg("get-pattern").multiple_after("GET").optional();
const ORDER: Arg = one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional();
const ALPHA: Arg = token("sorting", "ALPHA").optional();

const COMPLEXITY: &str = "O(N+M*log(M)) where N is the number of elements in the list or set to sort, and M the number of returned elements. When the elements are not sorted, complexity is O(N).";
const CATEGORIES: Categories =
    Categories::SET.or(Categories::SORTED_SET).or(Categories::LIST).or(Categories::DANGEROUS);

const SOURCE_KEY: KeySpec = KeySpec::single(1).access(KeyAccess::READ);
/// The keys that `BY` and `GET` read. Their names depend on the elements.
const PATTERN_KEYS: KeySpec = KeySpec::unknown().access(KeyAccess::READ);
const DESTINATION_KEY: KeySpec = KeySpec {
    begin: BeginSearch::Option(KeywordOption::new(
        "STORE",
        2,
        &[("LIMIT", 2), ("GET", 1), ("BY", 1)],
    )),
    ..KeySpec::single(0).access(KeyAccess::OVERWRITE)
};

const BY_CROSS_SLOT: CommandError = CommandError::fixed(
    "ERR BY option of SORT denied in cluster mode when keys formed by the pattern may be in \
     different slots.",
);
const GET_CROSS_SLOT: CommandError = CommandError::fixed(
    "ERR GET option of SORT denied in cluster mode when keys formed by the pattern may be in \
     different slots.",
);

const BY_DENIED: CommandError =
    CommandError::fixed("ERR BY option of SORT denied due to insufficient ACL permissions.");
const GET_DENIED: CommandError =
    CommandError::fixed("ERR GET option of SORT denied due to insufficient ACL permissions.");

/// Rejects `SORT` patterns that could name keys outside the sorted key's slot. Used in clusters
/// with several shards. All other commands pass.
///
/// # Errors
/// Returns Redis's error for the offending `BY` or `GET` option. A malformed request passes, so
/// that the command reports its own error.
pub fn check_sort_pattern_slots(
    colocation: &Colocation,
    db: u16,
    command: &Command,
    args: &Args<'_>,
) -> Result {
    if !command.spec.traits.has(Traits::SORT_PATTERNS) {
        return Ok(());
    }
    let Ok(query) = Query::parse(args, true) else { return Ok(()) };
    let slot = colocation.slot_of(db, args.get(1));
    let is_same_slot = |pattern: &[u8]| {
        let literal = pattern.split(|byte| *byte == b'*').next().unwrap_or_default();
        let may_match_prefix =
            colocation.prefixes().any(|(it, _)| it.as_str().as_bytes().starts_with(literal));
        let hash_slot = || Pattern::slot_of(pattern).filter(|_| !may_match_prefix);
        colocation.colocated_slot(db, literal).or_else(hash_slot) == Some(slot)
    };
    if query.by.is_some_and(|by| by.contains(&b'*') && !is_same_slot(by)) {
        return Err(BY_CROSS_SLOT);
    }
    if query.gets.iter().any(|get| *get != b"#" && !is_same_slot(get)) {
        return Err(GET_CROSS_SLOT);
    }
    Ok(())
}

/// If the request is a `SORT` that reads keys through patterns, returns the ACL error for a user
/// who may not read all keys.
pub fn sort_pattern_acl_error(command: &Command, args: &Args<'_>) -> Option<CommandError> {
    if !command.spec.traits.has(Traits::SORT_PATTERNS) {
        return None;
    }
    let query = Query::parse(args, true).ok()?;
    let by = query.by.filter(|by| by.contains(&b'*')).map(|by| (by.as_ptr(), BY_DENIED));
    let get = query.gets.first().map(|get| (get.as_ptr(), GET_DENIED));
    // Report whichever option appears first in the request.
    let first = [by, get].into_iter().flatten().min_by_key(|(position, _)| *position);
    first.map(|(_, error)| error)
}

fn sort_ro(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let mut query = Query::parse(&args, false)?;
    query.in_script = cx.in_script;
    let value = |name: &[u8]| {
        cx.probe_key(name);
        cx.value(&cx.keyspace.key(name))
    };
    let meter = cx.start_meter(&args, reply);
    let key_lookup = KeyLookup { value: &value, now_ms: cx.expiry_cutoff_ms(), meter };
    let sorted =
        sorted_elements(cx.value(&cx.key(&args, 1)), &query, &key_lookup, reply.remaining())?;
    charge_gets(&sorted, &query, meter)?;
    write_result(
        &sorted,
        &query,
        &key_lookup,
        elements::repeating_reply_bytes_max(cx.settings()),
        reply,
    )
}

fn sort(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let mut query = Query::parse(&args, true)?;
    query.in_script = cx.in_script;
    let value = |name: &[u8]| cx.value(&cx.keyspace.key(name));
    let meter = cx.start_meter(&args);
    let key_lookup = KeyLookup { value: &value, now_ms: cx.now_ms(), meter };
    let sorted =
        sorted_elements(cx.value(&cx.key(&args, 1)), &query, &key_lookup, cx.memory_budget())?;
    charge_gets(&sorted, &query, meter)?;
    let result_bytes = result_size(&sorted, &query, &key_lookup, cx.memory_budget())?;
    let max_bytes = elements::repeating_reply_bytes_max(cx.settings());
    let Some(destination) = query.store else {
        return write_result(&sorted, &query, &key_lookup, max_bytes, reply);
    };
    let list = build_list(&sorted, &query, &key_lookup, ListLimits::new(cx.settings()), max_bytes)?;
    // `GET` turns strings into elements.
    let element_bytes_max = cx.effects.element_bytes_max.filter(|bytes| result_bytes > *bytes);
    if element_bytes_max.is_some_and(|bytes| list.iter().any(|element| element.len() > bytes)) {
        return Err(crate::error::OUT_OF_MEMORY);
    }
    cx.charge(result_bytes)?;
    let (destination, len) = (cx.key(&args, destination), list.len());
    if len > 0 {
        cx.put(&destination, Value::List(list), Expiry::Clear);
        cx.record_change(&destination, EventClass::List, "sortstore");
    } else if cx.remove(&destination) {
        cx.record_change(&destination, EventClass::Generic, "del");
    }
    reply.count(len);
    Ok(())
}

/// Charges for the lookups, whose number is the product of elements and `GET` patterns.
fn charge_gets(sorted: &Elements, query: &Query<'_>, meter: &Meter) -> Result {
    let extra_lookups = sorted.len().saturating_mul(query.gets.len().saturating_sub(1));
    if !meter.is_current() && extra_lookups > UNMETERED_REPETITIONS_MAX {
        return Err(OUT_OF_RANGE);
    }
    sorted.charge_lookups(&query.gets, meter)
}

/// Returns the approximate size of the result in bytes.
///
/// # Errors
/// Returns `-OOM` if the size exceeds `limit`.
fn result_size(
    sorted: &Elements,
    query: &Query<'_>,
    key_lookup: &KeyLookup<'_>,
    limit: usize,
) -> Result<usize> {
    let (mut meter, patterns) = (SizeMeter::new(limit), query.get_patterns());
    for element in sorted.iter() {
        if patterns.is_empty() {
            meter.add(element.len() + LIST_OVERHEAD);
        }
        for pattern in &patterns {
            let len = pattern.with_value(key_lookup, element, |value| value.map_or(0, <[u8]>::len));
            meter.add(len + LIST_OVERHEAD);
        }
        meter.total()?;
    }
    meter.total()
}

/// Replies with the elements, or with their `GET` values. Every element may map to the same large
/// value, so a reply above `max_bytes` is rejected.
fn write_result(
    sorted: &Elements,
    query: &Query<'_>,
    key_lookup: &KeyLookup<'_>,
    max_bytes: usize,
    reply: &mut Writer<'_>,
) -> Result {
    if query.gets.is_empty() {
        reply.array(sorted.len());
        sorted.iter().for_each(|element| reply.bulk(element));
        return Ok(());
    }
    let start = reply.mark();
    let patterns = query.get_patterns();
    reply.array(sorted.len() * patterns.len());
    for element in sorted.iter() {
        for pattern in &patterns {
            pattern.with_value(key_lookup, element, |value| reply.bulk_or_null(value));
            if elements::exceeds_size_limit(reply, start, max_bytes) {
                return Err(OUT_OF_RANGE);
            }
        }
    }
    Ok(())
}

/// Builds the result as a list for `STORE`. Missing values become empty strings.
fn build_list(
    sorted: &Elements,
    query: &Query<'_>,
    key_lookup: &KeyLookup<'_>,
    limits: ListLimits,
    max_bytes: usize,
) -> Result<List> {
    let (mut list, mut bytes) = (List::default(), 0);
    let mut push = |text: &[u8]| {
        bytes += text.len();
        list.convert_for_elements(core::iter::once(text), limits);
        list.push(End::Back, text);
        if bytes > max_bytes { Err(OUT_OF_RANGE) } else { Ok(()) }
    };
    let patterns = query.get_patterns();
    for element in sorted.iter() {
        if patterns.is_empty() {
            push(element)?;
        }
        for pattern in &patterns {
            pattern.with_value(key_lookup, element, |value| push(value.unwrap_or_default()))?;
        }
    }
    Ok(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_cross_slot_patterns() {
        for (line, expected) in [
            ("SORT {a}l", Ok(())),
            ("SORT {a}l BY nosort GET #", Ok(())),
            ("SORT {a}l BY {a}w_* GET {a}v_*->f", Ok(())),
            ("SORT {a}l BY w_*", Err(BY_CROSS_SLOT)),
            ("SORT_RO {a}l BY {b}w_*", Err(BY_CROSS_SLOT)),
            ("SORT {a}l GET {a}x_* GET *", Err(GET_CROSS_SLOT)),
            ("SORT {a}l BY", Ok(())),
            ("LPUSH {a}l BY w_*", Ok(())),
        ] {
            let (mut spans, mut bytes) = (alloc::vec::Vec::new(), alloc::vec::Vec::new());
            quoris_resp::split_words(line.as_bytes(), &mut spans, &mut bytes)
                .expect("the line should have no unbalanced quotes");
            let args = Args::new(&bytes, &spans);
            let table = crate::CommandTable::from_commands(crate::commands::all());
            let (_, command) = table.find(&args[0]).expect("the command exists");
            assert_eq!(
                check_sort_pattern_slots(&Colocation::default(), 0, command, &args),
                expected,
                "{line}"
            );
        }
    }

    #[test]
    fn finds_store_destination_in_any_position() {
        for (line, expected) in [
            ("SORT l STORE d", &[1, 3][..]),
            ("SORT l BY STORE store d GET store", &[1, 5]),
            ("SORT l STORE x STORE y", &[1, 5]),
            ("SORT l LIMIT STORE 1", &[1]),
            ("SORT l STORE", &[1]),
        ] {
            let argv: alloc::vec::Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let mut key_positions = alloc::vec::Vec::new();
            for spec in SORT.spec.key_specs.iter().flatten() {
                spec.find_in(argv.len(), |position| argv[position], &mut key_positions)
                    .expect("SORT has no numkeys argument that could be invalid");
            }
            assert_eq!(key_positions, expected, "{line}");
        }
    }
}
