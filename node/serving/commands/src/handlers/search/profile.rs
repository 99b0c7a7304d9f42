//! The commands that show how a query is parsed, and where its time goes.

use std::time::Duration;

use quoris_engine::spec::{KeyAccess, one_of, string, token};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;
use quoris_search::{Definition, Kind, Request};
use tokio::time::Instant;

use super::coordinator::{Collected, collect, with_default_dialect};
use super::queries::{read_spec, unless_abandoned, write_result};
use super::{Call, catch_up, defer, failure, spec};
use crate::declare::{NodeCommand, NodeCx, Scope};

pub(crate) const COMMANDS: &[NodeCommand] = &[EXPLAIN, EXPLAINCLI, PROFILE];

const KINDS: [(&str, Kind); 3] =
    [("search", Kind::Search), ("aggregate", Kind::Aggregate), ("hybrid", Kind::Hybrid)];

/// `FT.EXPLAIN index query [option …]`
const EXPLAIN: NodeCommand = NodeCommand::new(
    Scope::Connection,
    spec("ft.explain", "Returns the clauses of a query.").args(&[
        string("index"),
        string("query"),
        string("option").optional().multiple(),
    ]),
    |cx, args, _| explain(cx, args, |text, reply| reply.bulk(text.as_bytes())),
);

/// `FT.EXPLAINCLI index query [option …]`
const EXPLAINCLI: NodeCommand = NodeCommand::new(
    Scope::Connection,
    spec("ft.explaincli", "Returns the clauses of a query as a list of lines.").args(&[
        string("index"),
        string("query"),
        string("option").optional().multiple(),
    ]),
    |cx, args, _| {
        explain(cx, args, |text, reply| {
            reply.array(text.split('\n').count());
            text.split('\n').for_each(|line| reply.simple(&line.replace('\r', " ")));
        })
    },
);

/// `FT.PROFILE index <SEARCH | AGGREGATE | HYBRID> [LIMITED] QUERY argument [argument …]`
const PROFILE: NodeCommand = NodeCommand::new(
    Scope::Special,
    read_spec("ft.profile", "Runs a query, and also returns its clauses and its times.")
        .args(&[
            string("index"),
            one_of(
                "type",
                &[
                    token("search", "SEARCH"),
                    token("aggregate", "AGGREGATE"),
                    token("hybrid", "HYBRID"),
                ],
            ),
            token("limited", "LIMITED").optional(),
            string("argument").after("QUERY").multiple(),
        ])
        .complexity("That of the query.")
        .redis_difference(
            "The profile has the parsed query and the milliseconds that each shard and the merge \
             took, including their waits. It has no iterators.",
        ),
    |cx, args, _| defer(cx, args, async |cx, call| unless_abandoned(cx, profile(cx, &call)).await),
);

fn explain(cx: &NodeCx<'_>, args: Args<'_>, write: fn(&str, &mut Writer<'_>)) -> Result<Outcome> {
    defer(cx, args, async move |cx, call| {
        catch_up(cx).await?;
        let dialect = cx.gateway.config.borrow().search_default_dialect().to_string();
        let arguments = with_default_dialect(Kind::Search, call.arguments(), &dialect);
        let parse = |it: &Definition| Request::parse(it, Kind::Search, &arguments).map_err(failure);
        let (_, definition, request) =
            call.resolve_with(cx, arguments[0], KeyAccess::READ, parse).await?;
        cx.reply(|reply| write(&request.explain(&definition), reply))
    })
}

async fn profile(cx: &NodeCx<'_>, call: &Call) -> Result {
    let (args, started_at) = (call.args(), Instant::now());
    let (_, kind) = KINDS
        .into_iter()
        .find(|(name, _)| args.is_keyword(2, name))
        .ok_or(CommandError::fixed("No `SEARCH`, `AGGREGATE` or `HYBRID` provided"))?;
    let keyword = 3 + usize::from(args.is_keyword(3, "limited"));
    if !args.is_keyword(keyword, "query") || keyword + 1 == args.len() {
        return Err(CommandError::fixed("The QUERY keyword and a query are expected"));
    }
    let arguments = [args.get(1)].into_iter().chain(args.from(keyword + 1)).collect();
    let mut collected = collect(cx, call, kind, arguments).await?;
    let merged_from = Instant::now();
    let result = write_result(cx, &mut collected, started_at).await?;
    let Collected { task, definition, times, .. } = collected;
    let write_time = |reply: &mut Writer<'_>, name, time: Duration| {
        reply.simple(name);
        reply.double(time.as_secs_f64() * 1000.0);
    };
    cx.reply(|reply| {
        let label = |reply: &mut Writer<'_>, name| {
            if reply.is_resp3() {
                reply.simple(name)
            }
        };
        if reply.is_resp3() {
            reply.map(2)
        } else {
            reply.array(2)
        }
        label(reply, "Results");
        reply.raw(&result);
        label(reply, "Profile");
        reply.map(2);
        reply.simple("Shards");
        reply.array(times.len());
        for (shard, time) in &times {
            reply.map(2);
            reply.simple("Shard ID");
            reply.bulk(shard.to_string().as_bytes());
            write_time(reply, "Total profile time", *time);
        }
        reply.simple("Coordinator");
        reply.map(3);
        write_time(reply, "Total Coordinator time", started_at.elapsed());
        write_time(reply, "Merge time", merged_from.elapsed());
        reply.simple("Query");
        reply.bulk(task.request.parsed.explain(&definition).as_bytes());
    })
}
