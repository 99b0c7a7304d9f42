//! The commands that read an index.

use std::sync::Arc;
use std::time::Duration;

use quoris_engine::spec::{Categories, Flags, Group, KeyAccess, Spec, Traits, integer, string};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_gateway::registry::Required;
use quoris_resp::{Protocol, Reply, Writer};
use quoris_search::{Checkpoint, CursorAccess, Error, Kind, Part, merge, merge_aggregation};
use quoris_types::version::EXTENDED_SEARCH;
use tokio::time::{Instant, sleep};

use super::coordinator::{Collected, collect};
use super::parts::{OVERLOADED, Task};
use super::{Call, defer, failure, spec};
use crate::all_nodes::run_on_peers;
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::server::Server;
use crate::subcommands;

pub(crate) const COMMANDS: &[NodeCommand] =
    &[SEARCH, AGGREGATE, HYBRID, INFO, TAGVALS, CURSOR, CURSOR_OF_PEER];

const COMPLETE_OR_FAILS: &str = "The result has every acknowledged write, or the command fails. A \
     timeout is an error, never a partial result. Ties are ordered by key.";

const ABANDONED: CommandError = CommandError::fixed(
    "ERR The search was canceled, because its client has closed the connection",
);

pub(super) const fn read_spec(name: &'static str, summary: &'static str) -> Spec {
    spec(name, summary).categories(Categories::READ)
}

/// `FT.SEARCH index query [option …]`
const SEARCH: NodeCommand = NodeCommand::new(
    Scope::Special,
    read_spec("ft.search", "Returns the documents of an index that match a query.")
        .args(&[string("index"), string("query"), string("option").optional().multiple()])
        .complexity("O(N) where N is the number of matching documents.")
        .redis_difference(COMPLETE_OR_FAILS),
    |cx, args, _| query(cx, args, Kind::Search),
);

/// `FT.AGGREGATE index query [step …]`
const AGGREGATE: NodeCommand = NodeCommand::new(
    Scope::Special,
    read_spec("ft.aggregate", "Groups, transforms and sorts the documents that match a query.")
        .args(&[string("index"), string("query"), string("step").optional().multiple()])
        .complexity("O(N*log(N)) where N is the number of matching documents.")
        .redis_difference(COMPLETE_OR_FAILS),
    |cx, args, _| query(cx, args, Kind::Aggregate),
);

/// `FT.HYBRID index SEARCH query [option …] VSIM @field $vector [option …]`
const HYBRID: NodeCommand = NodeCommand::new(
    Scope::Special,
    read_spec(
        "ft.hybrid",
        "Fuses the best matches of a query with the nearest neighbors of a vector.",
    )
    .min_engine_version(EXTENDED_SEARCH)
    .args(&[
        string("index"),
        string("query").after("SEARCH"),
        string("search-option").optional().multiple(),
        string("field").after("VSIM"),
        string("vector"),
        string("option").optional().multiple(),
    ])
    .complexity("O(N) where N is the number of matching documents.")
    .redis_difference(COMPLETE_OR_FAILS),
    |cx, args, _| query(cx, args, Kind::Hybrid),
);

/// `FT.INFO index`
const INFO: NodeCommand = NodeCommand::new(
    Scope::Special,
    spec("ft.info", "Returns the definition and the statistics of a search index.")
        .traits(Traits::OBSERVER_POLL)
        .args(&[string("index")]),
    |cx, args, _| query(cx, args, Kind::Info),
);

/// `FT.TAGVALS index field`
const TAGVALS: NodeCommand = NodeCommand::new(
    Scope::Special,
    read_spec("ft.tagvals", "Returns the distinct values of a tag field.")
        .args(&[string("index"), string("field")])
        .complexity("O(N) where N is the number of values."),
    |cx, args, _| query(cx, args, Kind::TagValues),
);

/// `FT.CURSOR subcommand`
const CURSOR: NodeCommand = NodeCommand::container(
    Spec::new("ft.cursor", Group::Search, "1.1.0", "A container for the cursors of aggregations.")
        .complexity("Depends on subcommand."),
    subcommands![CURSOR_READ, CURSOR_DEL],
);

/// `FT.CURSOR READ index cursor [COUNT count]`
const CURSOR_READ: NodeCommand = NodeCommand::new(
    Scope::Special,
    read_spec("read", "Returns the next rows of an aggregation.")
        .args(&[string("index"), integer("cursor"), integer("count").after("COUNT").optional()])
        .complexity("O(N) where N is the number of rows returned.")
        .redis_difference("The rows are those that matched when `FT.AGGREGATE` ran."),
    cursor,
);

/// `FT.CURSOR DEL index cursor`
const CURSOR_DEL: NodeCommand = NodeCommand::new(
    Scope::Special,
    read_spec("del", "Deletes a cursor.").args(&[string("index"), integer("cursor")]),
    cursor,
);

/// `QUORIS.CURSOR user protocol subcommand index-id cursor [option …]`
const CURSOR_OF_PEER: NodeCommand = NodeCommand::new(
    Scope::Connection,
    Spec::new("quoris.cursor", Group::Server, "0.1.0", "Uses a cursor for another node's client.")
        .args(&[
            string("user"),
            integer("protocol"),
            string("subcommand"),
            string("index-id"),
            integer("cursor"),
            string("option").optional().multiple(),
        ])
        .flags(Flags::INTERNAL.or(Flags::NOSCRIPT))
        .traits(Traits::ANSWERS_PEERS),
    |cx, args, reply| {
        reply.bulk(&use_cursor(cx.server, args).map_err(failure)?);
        Ok(Outcome::Done)
    },
);

fn query(cx: &NodeCx<'_>, args: Args<'_>, kind: Kind) -> Result<Outcome> {
    defer(cx, args, async move |cx, call| {
        let run = async {
            let started_at = Instant::now();
            let mut collected = collect(cx, &call, kind, call.arguments()).await?;
            write_result(cx, &mut collected, started_at).await
        };
        let output = unless_abandoned(cx, run).await?;
        cx.reply(|reply| reply.raw(&output))
    })
}

/// Cancels a search whose client has closed the connection. That looks the same as the end of a file
/// that is piped in, whose replies are awaited, so a search of ordinary length still completes.
pub(super) async fn unless_abandoned<T>(
    cx: &NodeCx<'_>,
    search: impl Future<Output = Result<T>>,
) -> Result<T> {
    const INTERVAL: Duration = Duration::from_secs(1);
    let is_abandoned = async {
        sleep(INTERVAL).await;
        while !cx.session.has_input_ended() {
            sleep(INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        result = search => result,
        () = is_abandoned => Err(ABANDONED),
    }
}

/// Takes the outputs of the shards, and returns the reply.
pub(super) async fn write_result(
    cx: &NodeCx<'_>,
    collected: &mut Collected,
    started_at: Instant,
) -> Result<Vec<u8>> {
    let Collected { task, definition, outputs, .. } = collected;
    let (request, definition) = (Arc::clone(&task.request.parsed), Arc::clone(definition));
    let (kind, elapsed, bytes_max) =
        (task.kind, started_at.elapsed(), cx.server.shard.output_bytes_max() / 2);
    let write = move |parts, out: &mut Writer<'_>, checkpoint: Checkpoint<'_>| {
        if !matches!(kind, Kind::Aggregate | Kind::Hybrid) {
            return merge(&request, &definition, parts).map(|reply| reply.write(out)).and(Ok(None));
        }
        let mut result = merge_aggregation(&request, parts, checkpoint, bytes_max)?;
        result.elapsed = elapsed;
        Ok(result.write_unless_cursor(out))
    };
    let (mut output, with_cursor) = combine(cx, task, std::mem::take(outputs), write).await?;
    if let Some(result) = with_cursor {
        let (search, user) = (&cx.server.search, &cx.session.auth.user_name());
        let access =
            CursorAccess { user, index: &task.index.id.to_be_bytes(), now_ms: search.now_ms() };
        let writer = &mut Writer::new(&mut output, cx.session.options.protocol.get());
        search.cursors.borrow_mut().reply(result, access, bytes_max, writer).map_err(failure)?;
    }
    Ok(output)
}

/// Decodes the outputs of the shards, and passes them to `write`. Returns what that has written.
async fn combine<T: Send + 'static>(
    cx: &NodeCx<'_>,
    task: &Task,
    outputs: Vec<Vec<u8>>,
    write: impl Fn(Vec<Part>, &mut Writer<'_>, Checkpoint<'_>) -> quoris_search::Result<T>
    + Send
    + 'static,
) -> Result<(Vec<u8>, T)> {
    /// The estimated time to decode and to write a byte of a part.
    const BYTE_NS: usize = 5;
    let protocol = cx.session.options.protocol.get();
    let job = move |checkpoint: Checkpoint<'_>| {
        checkpoint(BYTE_NS * outputs.iter().map(Vec::len).sum::<usize>())
            .map_err(|_| Error::Interrupted)?;
        let parts = outputs
            .iter()
            .map(|output| Part::decode(output))
            .collect::<quoris_search::Result<_>>()?;
        let mut output = Vec::new();
        let result = write(parts, &mut Writer::new(&mut output, protocol), checkpoint)?;
        Ok((output, result))
    };
    let start_by = Instant::now() + cx.gateway.config.borrow().standalone_timeout();
    let result = cx.server.shard.search_workers().search(start_by, task.timeout, job).await;
    result.ok_or(OVERLOADED)?.map_err(failure)
}

/// A client can reach another node than the one that has its cursor, so all are asked if needed.
fn cursor(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    defer(cx, args, async |cx, call| {
        let args = call.args();
        let id = call.resolve(cx, args.get(2), KeyAccess::READ).await?.0.to_be_bytes();
        let (name, user) = (CURSOR_OF_PEER.command.spec.name, cx.session.auth.user_name());
        let protocol =
            if cx.session.options.protocol.get() == Protocol::Resp3 { b"3" } else { b"2" };
        let mut arguments = vec![name.as_bytes(), &user, protocol, args.get(1), &id];
        arguments.extend(args.from(3));
        let request = Call::new(0, arguments.into_iter());
        let output = match use_cursor(cx.server, request.args()) {
            Err(error @ Error::NoSuchCursor { .. }) => {
                let first_reply = Required::AllUntil(|_, _| true);
                let mut results = run_on_peers(cx.gateway, &request.args(), first_reply).await;
                match results.replies.pop() {
                    Some((_, Reply::Bulk(output))) => output,
                    _ if results.failures.iter().all(|it| it.1.is_some()) => Err(failure(error))?,
                    _ => Err(CURSOR_UNREACHABLE)?,
                }
            }
            result => result.map_err(failure)?,
        };
        cx.reply(|reply| reply.raw(&output))
    })
}

const CURSOR_UNREACHABLE: CommandError =
    CommandError::fixed("Cursor not found; a node that may have it does not answer");

/// Executes [`CURSOR_OF_PEER`] on this node, and returns the reply for the client.
fn use_cursor(server: &Server, args: Args<'_>) -> quoris_search::Result<Vec<u8>> {
    let access =
        CursorAccess { user: args.get(1), index: args.get(4), now_ms: server.search.now_ms() };
    let protocol = if args.get(2) == b"3" { Protocol::Resp3 } else { Protocol::Resp2 };
    let (mut cursors, mut output) = (server.search.cursors.borrow_mut(), Vec::new());
    let writer = &mut Writer::new(&mut output, protocol);
    if args.is_keyword(3, "del") {
        cursors.delete(args.get(5), access)?;
        writer.ok();
    } else {
        cursors.read(&args.from(5).collect::<Vec<_>>(), access, writer)?;
    }
    Ok(output)
}
