//! Formats a `COMMAND INFO` entry as one readable line: `name arity [flags] first last step
//! [categories] [tips] [key specifications]`. Each key specification is `flags begin kind numbers`.
//! Unordered sets are sorted.
//!
//! The tables next to this file use this format. `tests/tests/single_node/command_table.rs`
//! generates them from the replies of a real Redis server.

use quoris_resp::Reply;

/// Redis's flag for keys whose access depends on an option. Quoris resolves the access per request
/// instead.
const VARIABLE_FLAGS: &str = "variable_flags";

/// The line of a command, without its subcommands.
pub fn line(reply: &Reply) -> String {
    let fields = as_array(reply);
    assert_eq!(fields.len(), 10);
    let numbers = [&fields[3], &fields[4], &fields[5]].map(scalar).join(" ");
    let mut keys: Vec<String> = as_array(&fields[8]).iter().map(key_spec).collect();
    keys.sort_unstable();
    format!(
        "{} {} [{}] {numbers} [{}] [{}] [{}]",
        scalar(&fields[0]),
        scalar(&fields[1]),
        sorted_set(&fields[2], " "),
        sorted_set(&fields[6], " "),
        sorted_set(&fields[7], " "),
        keys.join("; ")
    )
}

fn key_spec(reply: &Reply) -> String {
    let (begin, find) = (map_value(reply, "begin_search"), map_value(reply, "find_keys"));
    format!(
        "{} {} {} {}",
        sorted_set(map_value(reply, "flags"), "/"),
        values(map_value(begin, "spec")),
        scalar(map_value(find, "type")),
        values(map_value(find, "spec"))
    )
}

fn as_array(reply: &Reply) -> &[Reply] {
    reply.as_slice().unwrap_or_else(|| panic!("{reply:?} is not an array"))
}

fn scalar(reply: &Reply) -> String {
    match reply {
        Reply::Integer(number) => number.to_string(),
        other => other.as_str().unwrap_or_else(|| panic!("{other:?} is not a string")).to_owned(),
    }
}

/// Joins the sorted members of a set.
fn sorted_set(reply: &Reply, separator: &str) -> String {
    let mut members: Vec<_> =
        as_array(reply).iter().map(scalar).filter(|flag| flag != VARIABLE_FLAGS).collect();
    members.sort_unstable();
    members.join(separator)
}

/// Returns the value of `name` in a map.
fn map_value<'r>(reply: &'r Reply, name: &str) -> &'r Reply {
    let mut pairs = as_array(reply).chunks(2);
    let found = pairs.find(|pair| scalar(&pair[0]) == name);
    &found.unwrap_or_else(|| panic!("{name} is missing"))[1]
}

/// Joins the values of a map with commas.
fn values(reply: &Reply) -> String {
    as_array(reply).iter().skip(1).step_by(2).map(scalar).collect::<Vec<_>>().join(",")
}
