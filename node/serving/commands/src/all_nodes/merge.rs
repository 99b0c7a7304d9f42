//! The general merge rules, and the accessors that those of single commands use.
//!
//! Replies come from other nodes, so an unexpected shape must not cause a panic.

use quoris_engine::Args;
use quoris_gateway::registry::{Merge, NodeReply, Required};
use quoris_resp::Reply;

/// The first reply that is not null.
pub(crate) const ALL_SUCCEEDED: Merge = with(first);
/// For a command that writes a file, which some nodes may lack.
pub(crate) const EACH_SAVED: Merge = Merge { combine: first, required: Required::Each };
pub(crate) const SUM: Merge = with(sum);
pub(crate) const MAX: Merge =
    with(|_, replies| Reply::Integer(integers(replies).max().unwrap_or(0)));
/// The text of each node under its address.
pub(crate) const TEXT_BY_NODE: Merge = with(text_by_node);

/// A rule that needs the replies of all nodes.
pub(crate) const fn with(combine: fn(&Args<'_>, Vec<NodeReply>) -> Reply) -> Merge {
    Merge { combine, required: Required::All }
}

fn first(_: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    replies.into_iter().map(|it| it.reply).find(|reply| !reply.is_null()).unwrap_or(Reply::Null)
}

pub(crate) fn sum(_: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    Reply::Integer(integers(replies).fold(0, i64::saturating_add))
}

pub(crate) fn text_by_node(_: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    let texts = replies.into_iter().filter_map(|NodeReply { address, reply, .. }| {
        Some(format!("Node {address}:\n{}", reply.as_str()?))
    });
    text(texts.collect::<Vec<_>>().join("\n"))
}

pub(crate) fn text(text: String) -> Reply {
    Reply::Verbatim("txt".to_owned(), text.into_bytes())
}

fn integers(replies: Vec<NodeReply>) -> impl Iterator<Item = i64> {
    replies.into_iter().filter_map(|it| it.reply.as_integer())
}

/// The elements of all replies that are arrays.
pub(crate) fn elements(replies: Vec<NodeReply>) -> impl Iterator<Item = Reply> {
    replies
        .into_iter()
        .flat_map(|it| if let Reply::Array(all) = it.reply { all } else { Vec::new() })
}

pub(crate) fn integer_at(array: &Reply, index: usize) -> i64 {
    array.as_slice().and_then(|it| it.get(index)?.as_integer()).unwrap_or(0)
}

pub(crate) fn pairs(map: &Reply) -> &[(Reply, Reply)] {
    if let Reply::Map(pairs) = map { pairs } else { &[] }
}

pub(crate) fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    pairs(map).iter().find(|(key, _)| key.as_str() == Some(name)).map(|(_, value)| value)
}

pub(crate) fn integer_field(map: &Reply, name: &str) -> i64 {
    field(map, name).and_then(Reply::as_integer).unwrap_or(0)
}

pub(crate) fn set_field(map: &mut Reply, name: &str, value: i64) {
    if let Reply::Map(pairs) = map
        && let Some(pair) = pairs.iter_mut().find(|(key, _)| key.as_str() == Some(name))
    {
        pair.1 = Reply::Integer(value);
    }
}
