//! The ten fields of `COMMAND INFO`.

use quoris_engine::Run;
use quoris_engine::spec::{BeginSearch, Categories, FindKeys, Flags, Group, KeySpec, Spec};
use quoris_resp::Writer;

use super::CommandRef;
use crate::handlers::map::{Value, write_map};

/// Writes a command's `COMMAND INFO` entry, including its subcommands.
pub(super) fn write_info(command_ref: CommandRef, reply: &mut Writer<'_>) {
    let (command, spec) = (command_ref.command, &command_ref.command.spec);
    let writes = command.is_write();
    let (first, last, step) = legacy_keys(spec);
    reply.array(10);
    reply.bulk(command_ref.full_name().as_bytes());
    reply.integer(i64::from(spec.arity));
    write_set(&flags(command_ref), reply);
    [first, last, step].iter().for_each(|number| reply.integer(i64::from(*number)));
    let categories: Vec<String> =
        command.categories().names().map(|name| format!("@{name}")).collect();
    write_set(&categories, reply);
    reply.array(spec.tips.len());
    spec.tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
    reply.array(spec.key_specs.iter().flatten().count());
    spec.key_specs.iter().flatten().for_each(|keys| write_key_spec(keys, writes, reply));
    reply.array(command_ref.subcommands().len());
    command_ref.subcommands().for_each(|sub| write_info(sub, reply));
}

fn write_set(names: &[impl AsRef<str>], reply: &mut Writer<'_>) {
    reply.set(names.len());
    names.iter().for_each(|name| reply.simple(name.as_ref()));
}

fn flags(command_ref: CommandRef) -> Vec<&'static str> {
    let declared = command_ref.command.spec.flags;
    let mut flags = Vec::new();
    match command_ref.command.run {
        Run::Write(..) | Run::Script(_) if has_write_flag(command_ref) => flags.push("write"),
        Run::Read(_)
            if command_ref.command.spec.key_specs[0].is_some() || reads_data(command_ref) =>
        {
            flags.push("readonly");
        }
        _ => {}
    }
    flags.extend(declared.names());
    if !declared.has(Flags::MOVABLE_KEYS) && has_movable_keys(&command_ref.command.spec) {
        flags.push("movablekeys");
    }
    flags
}

/// Whether a logged command gets the `write` flag. `EVAL` does not, because its effect depends on
/// the script.
fn has_write_flag(command_ref: CommandRef) -> bool {
    let spec = &command_ref.command.spec;
    spec.group != Group::Scripting || spec.categories.has(Categories::WRITE)
}

/// Whether a keyless read accesses the data, as opposed to a subcommand such as `HELP`.
fn reads_data(command_ref: CommandRef) -> bool {
    command_ref.container.is_none()
}

/// Returns the legacy first key, last key and step: those of the only range, or of adjacent ranges
/// merged.
///
/// Source: <https://redis.io/docs/latest/commands/command/>.
fn legacy_keys(spec: &Spec) -> (i32, i32, i32) {
    if let [Some(only), None, ..] = &spec.key_specs {
        return match (only.begin, only.find) {
            (BeginSearch::Index(index), FindKeys::Range { last, step, .. }) => {
                (index as i32, absolute_last_key(index, last), step as i32)
            }
            _ => (0, 0, 0),
        };
    }
    let mut merged: Option<(i32, i32)> = None;
    for (index, last) in spec.key_specs.iter().flatten().filter_map(consecutive_range) {
        match merged {
            None => merged = Some((index as i32, absolute_last_key(index, last))),
            Some((first, end)) if end == index as i32 - 1 => {
                merged = Some((first, absolute_last_key(index, last)));
            }
            Some(_) => {}
        }
    }
    merged.map_or((0, 0, 0), |(first, last)| (first, last, 1))
}

/// Returns the start and the relative end of a specification that covers consecutive arguments.
fn consecutive_range(spec: &KeySpec) -> Option<(usize, i32)> {
    match (spec.begin, spec.find) {
        (BeginSearch::Index(index), FindKeys::Range { last, step: 1, .. }) => Some((index, last)),
        _ => None,
    }
}

/// Converts a relative last key to an argument index. Negative values already count from the end.
fn absolute_last_key(first: usize, last: i32) -> i32 {
    if last < 0 { last } else { first as i32 + last }
}

/// Whether the legacy first key, last key and step cannot describe all keys.
fn has_movable_keys(spec: &Spec) -> bool {
    let specs = || spec.key_specs.iter().flatten();
    match specs().count() {
        0 => false,
        1 => !specs().all(|keys| {
            matches!((keys.begin, keys.find), (BeginSearch::Index(_), FindKeys::Range { .. }))
        }),
        _ => {
            let mut end = None;
            !specs().all(|keys| {
                let Some((index, last)) = consecutive_range(keys) else { return false };
                let is_adjacent = end.is_none_or(|end| end == index as i32 - 1);
                end = Some(absolute_last_key(index, last));
                is_adjacent
            })
        }
    }
}

fn write_key_spec(keys: &KeySpec, writes: bool, reply: &mut Writer<'_>) {
    let access = keys.access.or_default(writes);
    reply.map(3);
    reply.bulk(b"flags");
    let flags: Vec<_> = access.names().collect();
    write_set(&flags, reply);
    reply.bulk(b"begin_search");
    match keys.begin {
        BeginSearch::Index(index) | BeginSearch::IndexUnlessEmpty(index) => {
            write_search(reply, "index", &[("index", Value::Integer(index as i64))]);
        }
        BeginSearch::Keyword(option) => {
            let (keyword, from) = (option.keyword, option.earliest);
            let fields =
                [("keyword", Value::Text(keyword)), ("startfrom", Value::Integer(from as i64))];
            write_search(reply, "keyword", &fields);
        }
        BeginSearch::Option(_) | BeginSearch::Unknown => {
            write_search(reply, "unknown", &[]);
            reply.bulk(b"find_keys");
            return write_search(reply, "unknown", &[]);
        }
    }
    reply.bulk(b"find_keys");
    match keys.find {
        FindKeys::Range { last, step, limit } => {
            let fields = [
                ("lastkey", Value::Integer(i64::from(last))),
                ("keystep", Value::Integer(step as i64)),
                ("limit", Value::Integer(limit as i64)),
            ];
            write_search(reply, "range", &fields);
        }
        FindKeys::Count { first, step } => {
            let fields = [
                ("keynumidx", Value::Integer(0)),
                ("firstkey", Value::Integer(first as i64)),
                ("keystep", Value::Integer(step as i64)),
            ];
            write_search(reply, "keynum", &fields);
        }
    }
}

fn write_search(reply: &mut Writer<'_>, kind: &str, fields: &[(&str, Value<'_>)]) {
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(kind.as_bytes());
    reply.bulk(b"spec");
    write_map(reply, fields);
}
