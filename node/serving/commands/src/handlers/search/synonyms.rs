//! The commands for synonyms. They are part of the record of an index, but need no new build.

use std::collections::BTreeSet;

use quoris_engine::spec::{string, token};
use quoris_engine::{Args, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;
use quoris_search::Synonyms;
use quoris_topology::{ByteString, IndexChange, Synonym};
use quoris_types::version::EXTENDED_SEARCH;

use super::definitions::{BYTES_PER_ARGUMENT, edit, find};
use super::{catch_up, defer, failure, spec};
use crate::declare::{NodeCommand, NodeCx, Scope};

pub(crate) const COMMANDS: &[NodeCommand] = &[SYNUPDATE, SYNDUMP];

/// `FT.SYNUPDATE index group [SKIPINITIALSCAN] word [word …]`
const SYNUPDATE: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("ft.synupdate", "Adds words to a group of synonyms.")
        .min_engine_version(EXTENDED_SEARCH)
        .args(&[
            string("index"),
            string("group"),
            token("skip-initial-scan", "SKIPINITIALSCAN").optional(),
            string("word").multiple(),
        ])
        .redis_difference("Synonyms apply to all documents at once, even with `SKIPINITIALSCAN`."),
    update,
);

/// `FT.SYNDUMP index`
const SYNDUMP: NodeCommand = NodeCommand::new(
    Scope::Connection,
    spec("ft.syndump", "Returns the words that have synonyms, each with its groups.")
        .args(&[string("index")]),
    dump,
);

fn update(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    edit(cx, args, |cx, call, indexes| {
        let args = call.args();
        let (mut record, group) = (find(cx, call, indexes, args.get(1))?.clone(), args.get(2));
        let words = args.from(3 + usize::from(args.is_keyword(3, "skipinitialscan")));
        // Each word has its own copy of the name of the group.
        let bytes = words.clone().map(|word| word.len() + group.len()).sum();
        cx.server.shard.admit_topology_change(
            bytes,
            4 * bytes as u64 + args.len() as u64 * BYTES_PER_ARGUMENT,
        )?;
        let synonym = |word| {
            let word = Synonyms::normalize(group, word).map_err(failure)?;
            Ok(Synonym(ByteString(word), ByteString(group.to_vec())))
        };
        record.synonyms.append(&mut words.map(synonym).collect::<Result<BTreeSet<_>>>()?);
        Ok(IndexChange { set: vec![record], ..IndexChange::default() })
    })
}

fn dump(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    defer(cx, args, async |cx, call| {
        catch_up(cx).await?;
        let topology = cx.gateway.cluster.view.topology();
        let record = find(cx, &call, topology.indexes(), call.args().get(1))?;
        cx.reply(|reply| write(&record.synonyms, reply))
    })
}

/// Writes a map from each word to its groups.
pub(super) fn write(synonyms: &BTreeSet<Synonym>, reply: &mut Writer<'_>) {
    let synonyms = Vec::from_iter(synonyms);
    let words = synonyms.chunk_by(|left, right| left.0 == right.0);
    reply.map(words.clone().count());
    for pairs in words {
        reply.bulk(&pairs[0].0.0);
        reply.array(pairs.len());
        pairs.iter().for_each(|Synonym(_, group)| reply.bulk(&group.0));
    }
}
