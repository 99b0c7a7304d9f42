//! `CLUSTER EVENTS`, `SAMPLES` and `BACKUPS`: queries of this node's event log and metric history.

use quoris_engine::spec::{Arg, Spec, Traits, integer};
use quoris_engine::{Args, CommandError, Result, error};
use quoris_env::event_log::{Event, Query, QueryKind, Record};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

use super::{extension_spec, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope};
use crate::handlers::map::{Value, write_map};

/// Number of records returned without `COUNT` or `SINCE`.
const DEFAULT_COUNT: usize = 100;

const EVENT_LOG_UNREADABLE: CommandError = CommandError::fixed(
    "TRYAGAIN this node's event log is currently unreadable; see the server log",
);

const ARGUMENTS: &[Arg] = &[
    integer("count").after("COUNT").optional(),
    integer("unix-time-ms").after("SINCE").optional(),
];

const fn history_spec(name: &'static str, summary: &'static str) -> Spec {
    extension_spec(name, summary)
        .redis_difference(
            "Not in Redis. Each node returns its own records; `cluster-cli log events` queries \
         all nodes.",
        )
        .sub_args(ARGUMENTS)
        .complexity("O(N) where N is the number of records returned")
}

/// `CLUSTER EVENTS [COUNT count] [SINCE unix-time-ms]`
pub(super) const EVENTS: NodeCommand = NodeCommand::new(
    Scope::Refused,
    history_spec("events", "Returns the node's event log, oldest first.")
        .traits(Traits::OBSERVER_POLL),
    events,
)
.requirement(Requirement::None);

/// `CLUSTER SAMPLES [COUNT count] [SINCE unix-time-ms]`
pub(super) const SAMPLES: NodeCommand = NodeCommand::new(
    Scope::Refused,
    history_spec("samples", "Returns the node's main metrics for the last week, oldest first.")
        .traits(Traits::OBSERVER_POLL),
    samples,
)
.requirement(Requirement::None);

/// `CLUSTER BACKUPS [COUNT count] [SINCE unix-time-ms]`
pub(super) const BACKUPS: NodeCommand = NodeCommand::new(
    Scope::Refused,
    history_spec("backups", "Returns the backups that were reported to the node, oldest first.")
        .traits(Traits::OBSERVER_POLL),
    backups,
)
.requirement(Requirement::None);

fn events(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    reply_with_records(cx, QueryKind::Events, args, |record, reply| {
        let event = serde_json::from_str::<Event>(&record.json);
        let id = format!("{}-{}", record.id.at_ms, record.id.number);
        // A newer release may have recorded an event type that this one does not know.
        let text = event.as_ref().map_or_else(|_| record.json.clone(), ToString::to_string);
        let fields = [
            ("id", Value::Text(&id)),
            ("time", Value::Unsigned(record.id.at_ms)),
            ("text", Value::Text(&text)),
            ("shared", Value::Integer(event.is_ok_and(|event| event.is_cluster_wide()).into())),
            ("json", Value::Text(&record.json)),
        ];
        write_map(reply, &fields);
    })
}

fn samples(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    reply_with_records(cx, QueryKind::Samples, args, write_record)
}

fn backups(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    reply_with_records(cx, QueryKind::Backups, args, write_record)
}

fn write_record(record: &Record, reply: &mut Writer<'_>) {
    let time = Value::Unsigned(record.id.at_ms);
    write_map(reply, &[("time", time), ("json", Value::Text(&record.json))]);
}

fn reply_with_records(
    cx: &mut NodeCx<'_>,
    kind: QueryKind,
    args: Args<'_>,
    write: fn(&Record, &mut Writer<'_>),
) -> Result<Outcome> {
    require_cluster(cx)?;
    let query = parse_query(kind, &args)?;
    let pending_read = cx.server.event_log.read(query);
    cx.defer(async move |cx| {
        let records = pending_read.await.map_err(|_| EVENT_LOG_UNREADABLE)?;
        cx.reply(|reply| {
            reply.array(records.len());
            records.iter().for_each(|record| write(record, reply));
        })
    })
}

fn parse_query(kind: QueryKind, args: &Args<'_>) -> Result<Query> {
    if !args.len().is_multiple_of(2) {
        return Err(error::SYNTAX);
    }
    let (mut parser, mut count, mut since) = (args.options(2), None, None);
    while let Some(option) = parser.next_keyword() {
        let target = match &*option {
            b"count" => &mut count,
            b"since" => &mut since,
            _ => return Err(error::SYNTAX),
        };
        if target.replace(parser.integer_in(0_u64.., error::OUT_OF_RANGE)?).is_some() {
            return Err(error::SYNTAX);
        }
    }
    let default_count = if since.is_some() { usize::MAX } else { DEFAULT_COUNT };
    let count = count.map_or(default_count, |count| usize::try_from(count).unwrap_or(usize::MAX));
    Ok(Query { kind, since_ms: since.unwrap_or(0), count })
}
