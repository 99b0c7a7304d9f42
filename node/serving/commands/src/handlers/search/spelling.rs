//! `FT.SPELLCHECK`. The shards propose indexed words, and the coordinator consults the dictionaries.

use std::sync::Arc;

use quoris_engine::spec::string;
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_resp::{Writer, excerpt};
use quoris_search::{Checkpoint, Kind};
use quoris_topology::Dictionary;
use quoris_types::version::EXTENDED_SEARCH;
use tokio::time::Instant;

use super::coordinator::collect;
use super::parts::{OVERLOADED, Task};
use super::queries::{read_spec, unless_abandoned, write_result};
use super::{catch_up, defer, failure};
use crate::declare::{NodeCommand, NodeCx, Scope};

pub(crate) const COMMANDS: &[NodeCommand] = &[SPELLCHECK];

/// `FT.SPELLCHECK index query [option …]`
const SPELLCHECK: NodeCommand = NodeCommand::new(
    Scope::Special,
    read_spec("ft.spellcheck", "Proposes indexed words for those of a query that no document has.")
        .min_engine_version(EXTENDED_SEARCH)
        .args(&[string("index"), string("query"), string("option").optional().multiple()])
        .complexity(
            "O(N) where N is the number of similar words, and of those in the dictionaries.",
        ),
    spellcheck,
);

fn spellcheck(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    defer(cx, args, async |cx, call| {
        let run = async {
            let started_at = Instant::now();
            let mut collected = collect(cx, &call, Kind::Spellcheck, call.arguments()).await?;
            consult_dictionaries(cx, &collected.task).await?;
            write_result(cx, &mut collected, started_at).await
        };
        let output = unless_abandoned(cx, run).await?;
        cx.reply(|reply| reply.raw(&output))
    })
}

async fn consult_dictionaries(cx: &NodeCx<'_>, task: &Task) -> Result {
    let request = Arc::clone(&task.request.parsed);
    let find_all = || {
        let topology = cx.gateway.cluster.view.topology();
        let find = |name| {
            let missing = || CommandError::text(format!("Dict does not exist: {}", excerpt(name)));
            topology.indexes().dictionary(task.db, name).cloned().ok_or_else(missing)
        };
        request.dictionary_names().map(find).collect::<Result<Vec<_>>>()
    };
    if find_all().is_err() {
        catch_up(cx).await?;
    }
    let (dictionaries, bytes_max) = (find_all()?, cx.server.shard.output_bytes_max() / 4);
    let job = move |checkpoint: Checkpoint<'_>| {
        request.consult_dictionaries(
            dictionaries.iter().map(Dictionary::words),
            checkpoint,
            bytes_max,
        )
    };
    let start_by = Instant::now() + cx.gateway.config.borrow().standalone_timeout();
    let result = cx.server.shard.search_workers().search(start_by, task.timeout, job).await;
    result.ok_or(OVERLOADED)?.map_err(failure)
}
