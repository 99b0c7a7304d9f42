//! Shared code for `HSCAN`, `SSCAN` and `ZSCAN`.

use quoris_resp::Writer;

use crate::commands::elements;
use crate::spec::{Arg, Group, Spec, integer, key, pattern};
use crate::types::Element;

pub const KEY: Arg = key("key");
pub const CURSOR: Arg = integer("cursor");
pub const MATCH: Arg = pattern("pattern").after("MATCH").optional();
pub const COUNT: Arg = integer("count").after("COUNT").optional();

/// Returns the spec of a scan command, without its arguments.
pub const fn spec(name: &'static str, group: Group, summary: &'static str) -> Spec {
    Spec::new(name, group, "2.8.0", summary)
        .tips(&["nondeterministic_output"])
        .superlinear()
        .complexity("O(1) for every call. O(N) for a complete iteration")
}

/// Writes a scan reply: the next cursor, then the elements with their optional values.
pub fn write<'a>(
    reply: &mut Writer<'_>,
    next_cursor: u64,
    items: impl Iterator<Item = (Element<'a>, Option<Element<'a>>)>,
) {
    reply.array(2);
    reply.bulk(itoa::Buffer::new().format(next_cursor).as_bytes());
    let (array, mut len) = (reply.open(), 0);
    for (element, value) in items {
        elements::write(reply, element);
        len += 1;
        if let Some(value) = value {
            elements::write(reply, value);
            len += 1;
        }
    }
    reply.close_array(array, len);
}

/// Writes the reply for a missing key. The caller does not validate the options in that case.
pub fn write_empty(reply: &mut Writer<'_>) {
    write(reply, 0, core::iter::empty());
}
