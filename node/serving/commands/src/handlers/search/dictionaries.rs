//! The commands for the dictionaries of `FT.SPELLCHECK`. They are changed like the
//! [definitions](super::definitions) of indexes. They hold nothing of any key, so the permission for a
//! command suffices.

use std::cell::Cell;
use std::collections::BTreeSet;

use quoris_engine::spec::string;
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;
use quoris_topology::{ByteString, Dictionary, IndexChange, WordChange};
use quoris_types::version::EXTENDED_SEARCH;

use super::definitions::{BYTES_PER_ARGUMENT, commit};
use super::{catch_up, defer, spec};
use crate::declare::{NodeCommand, NodeCx, Scope};

pub(crate) const COMMANDS: &[NodeCommand] = &[DICTADD, DICTDEL, DICTDUMP];

const WORD_BYTES_MAX: usize = 1024;
const TOO_LONG: CommandError =
    CommandError::fixed("ERR the name and the words of a dictionary are limited to 1024 bytes");

/// `FT.DICTADD dictionary word [word …]`
const DICTADD: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("ft.dictadd", "Adds words to a spelling dictionary.")
        .min_engine_version(EXTENDED_SEARCH)
        .args(&[string("dictionary"), string("word").multiple()])
        .complexity("O(N) where N is the number of given words.")
        .redis_difference("Each database has its own dictionaries."),
    |cx, args, _| change(cx, args, /* is_removal */ false),
);

/// `FT.DICTDEL dictionary word [word …]`
const DICTDEL: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("ft.dictdel", "Removes words from a spelling dictionary.")
        .min_engine_version(EXTENDED_SEARCH)
        .args(&[string("dictionary"), string("word").multiple()])
        .complexity("O(N) where N is the number of given words."),
    |cx, args, _| change(cx, args, /* is_removal */ true),
);

/// `FT.DICTDUMP dictionary`
const DICTDUMP: NodeCommand = NodeCommand::new(
    Scope::Connection,
    spec("ft.dictdump", "Returns the words of a spelling dictionary.")
        .min_engine_version(EXTENDED_SEARCH)
        .args(&[string("dictionary")])
        .complexity("O(N) where N is the number of words."),
    |cx, args, _| {
        defer(cx, args, async |cx, call| {
            catch_up(cx).await?;
            let topology = cx.gateway.cluster.view.topology();
            cx.reply(|reply| {
                write(topology.indexes().dictionary(call.db, call.args().get(1)), reply)
            })
        })
    },
);

/// Replies with the number of words that were added or removed.
fn change(cx: &NodeCx<'_>, args: Args<'_>, is_removal: bool) -> Result<Outcome> {
    if !is_removal && args.from(1).any(|word| word.len() > WORD_BYTES_MAX) {
        return Err(TOO_LONG);
    }
    defer(cx, args, async move |cx, call| {
        let (args, count) = (call.args(), Cell::new(0));
        commit(cx.server, |indexes| {
            let (name, existing) = (args.get(1), indexes.dictionary(call.db, args.get(1)));
            let has_effect = |word: &&[u8]| {
                !word.is_empty() && existing.is_some_and(|it| it.contains(word)) == is_removal
            };
            let words = args.from(2).filter(has_effect);
            if !is_removal {
                let bytes = name.len() + words.clone().map(<[u8]>::len).sum::<usize>();
                let decoded_bytes = words.clone().count() as u64 * BYTES_PER_ARGUMENT;
                cx.server.shard.admit_topology_change(bytes, decoded_bytes)?;
            }
            let words: BTreeSet<_> = words.collect();
            count.set(words.len());
            let words = (!words.is_empty()).then(|| WordChange {
                db: call.db,
                dictionary: ByteString(name.to_vec()),
                is_removal,
                words: words.into_iter().map(|word| ByteString(word.to_vec())).collect(),
            });
            Ok(IndexChange { words, ..IndexChange::default() })
        })
        .await?;
        cx.reply(|reply| reply.integer(count.get() as i64))
    })
}

pub(super) fn write(dictionary: Option<&Dictionary>, reply: &mut Writer<'_>) {
    reply.set(dictionary.map_or(0, Dictionary::word_count));
    dictionary.into_iter().flat_map(Dictionary::words).for_each(|word| reply.bulk(word));
}
