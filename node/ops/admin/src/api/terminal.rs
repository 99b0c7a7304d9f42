//! Formats a reply as redis-cli does on a terminal.

use std::fmt::{self, Display, Formatter};

use quoris_gateway::observe::monitor::escape;
use quoris_resp::Reply;
use serde::{Serialize, Serializer};

use super::connection_state::is_one_of;
use super::node_connection::Command;

/// The commands whose reply is a report, and is printed without quoting.
const REPORTS: &[&str] = &[
    "client info",
    "client list",
    "cluster info",
    "cluster nodes",
    "info",
    "latency doctor",
    "latency graph",
    "lolwut",
    "memory doctor",
    "memory malloc-stats",
];

/// A reply that serializes as its text, without building that in memory.
pub(super) struct Output(Reply);

impl Output {
    pub(super) fn new(command: &Command, reply: Reply) -> Self {
        match reply {
            Reply::Bulk(text) if is_one_of(command, REPORTS) => {
                Self(Reply::Verbatim(String::new(), text))
            }
            reply => Self(reply),
        }
    }
}

impl Serialize for Output {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Display for Output {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write_reply(f, &self.0, 0)
    }
}

/// All lines but the first start with `indent` spaces.
fn write_reply(f: &mut Formatter<'_>, reply: &Reply, indent: usize) -> fmt::Result {
    match reply {
        Reply::Simple(text) => f.write_str(text),
        Reply::Error(text) => write!(f, "(error) {text}"),
        Reply::Integer(number) => write!(f, "(integer) {number}"),
        Reply::Double(number) => write!(f, "(double) {number}"),
        Reply::BigNumber(digits) => write!(f, "(big number) {digits}"),
        Reply::Boolean(value) => write!(f, "({value})"),
        Reply::Null => f.write_str("(nil)"),
        Reply::Bulk(bytes) => write_quoted(f, bytes),
        Reply::Verbatim(_, bytes) => f.write_str(&String::from_utf8_lossy(bytes)),
        Reply::Array(items) | Reply::Push(items) => {
            write_items(f, items, ARRAY, indent, write_reply)
        }
        Reply::Set(items) => write_items(f, items, SET, indent, write_reply),
        Reply::Map(pairs) => write_items(f, pairs, MAP, indent, write_pair),
        Reply::Attributed(_, reply) => write_reply(f, reply, indent),
    }
}

#[derive(Clone, Copy)]
struct Aggregate {
    name: &'static str,
    /// Follows the number of an item.
    marker: char,
}

const ARRAY: Aggregate = Aggregate { name: "array", marker: ')' };
const SET: Aggregate = Aggregate { name: "set", marker: '~' };
const MAP: Aggregate = Aggregate { name: "hash", marker: '#' };

fn write_items<T>(
    f: &mut Formatter<'_>,
    items: &[T],
    Aggregate { name, marker }: Aggregate,
    indent: usize,
    write_item: fn(&mut Formatter<'_>, &T, usize) -> fmt::Result,
) -> fmt::Result {
    let Some(width) = items.len().checked_ilog10().map(|power| power as usize + 1) else {
        return write!(f, "(empty {name})");
    };
    for (number, item) in (1_usize..).zip(items) {
        if number > 1 {
            write!(f, "\n{:indent$}", "")?;
        }
        write!(f, "{number:width$}{marker} ")?;
        write_item(f, item, indent + width + 2)?;
    }
    Ok(())
}

fn write_pair(f: &mut Formatter<'_>, (key, value): &(Reply, Reply), indent: usize) -> fmt::Result {
    write_reply(f, key, indent)?;
    f.write_str(" => ")?;
    if has_several_lines(value) {
        write!(f, "\n{:indent$}", "")?;
    }
    write_reply(f, value, indent)
}

fn has_several_lines(reply: &Reply) -> bool {
    match reply {
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            items.len() > 1 || items.iter().any(has_several_lines)
        }
        Reply::Map(pairs) => {
            pairs.len() > 1 || pairs.iter().any(|(_, value)| has_several_lines(value))
        }
        _ => false,
    }
}

fn write_quoted(f: &mut Formatter<'_>, bytes: &[u8]) -> fmt::Result {
    f.write_str("\"")?;
    for (escaped, len) in bytes.iter().map(|byte| escape(*byte)) {
        f.write_str(str::from_utf8(&escaped[..len]).expect("an escaped byte is ASCII"))?;
    }
    f.write_str("\"")
}
