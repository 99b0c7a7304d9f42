//! ACL LOG.

use std::collections::BTreeMap;

use quoris_engine::options;
use quoris_engine::spec::{integer, one_of, token};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_gateway::acl::MERGE_WINDOW_MS;
use quoris_gateway::registry::NodeReply;
use quoris_resp::{Reply, Writer};

use super::subcommand_spec;
use crate::all_nodes::merge;
use crate::declare::{NodeCommand, NodeCx, Scope, reply_ok};
use crate::handlers::map::{Value, write_map};

/// `ACL LOG [count | RESET]`
pub(super) const LOG: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::with(merge_logs)),
    subcommand_spec(
        "log",
        "Lists recent ACL denials and authentication failures.",
        &[one_of("operation", &[integer("count"), token("reset", "RESET")]).optional()],
    )
    .complexity("O(N) with N being the number of entries shown.")
    .redis_difference("On the cluster port, each node reports only its own clients."),
    log,
);

const DEFAULT_COUNT: i64 = 10;
/// A node reports at least this many records for a merged reply, because its older records can be
/// part of the cluster's newest.
const MERGED_COUNT_MIN: i64 = 128;

fn log(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let count = match args.try_get(2) {
        Some(_) if args.len() > 3 => return Err(CommandError::subcommand_syntax("ACL", &args[1])),
        Some(_) if args.is_keyword(2, "reset") => {
            cx.gateway.acl.log.reset();
            return reply_ok(reply);
        }
        Some(arg) => options::integer(arg)?,
        None => DEFAULT_COUNT,
    };
    let count = if cx.is_merged() { count.max(MERGED_COUNT_MIN) } else { count };
    let records = cx.gateway.acl.log.latest(usize::try_from(count).unwrap_or(0));
    let now_ms = cx.gateway.clock.unix_ms();
    reply.array(records.len());
    for record in records {
        let age_ms = now_ms.saturating_sub(record.updated_ms);
        // The time makes the IDs increase across nodes.
        let id =
            if cx.is_merged() { record.created_ms * 1000 + record.id % 1000 } else { record.id };
        let fields = [
            ("count", Value::Unsigned(record.count)),
            ("reason", Value::Text(record.reason.name())),
            ("context", Value::Text(record.context.name())),
            ("object", Value::Bytes(&record.object)),
            ("username", Value::Bytes(&record.user)),
            ("age-seconds", Value::Double(age_ms as f64 / 1000.0)),
            ("client-info", Value::Text(&record.client)),
            ("entry-id", Value::Unsigned(id)),
            ("timestamp-created", Value::Unsigned(record.created_ms)),
            ("timestamp-last-updated", Value::Unsigned(record.updated_ms)),
        ];
        write_map(reply, &fields);
    }
    Ok(Outcome::Done)
}

fn merge_logs(args: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    let Ok(count) = args.try_get(2).map_or(Ok(DEFAULT_COUNT), options::integer) else {
        // `RESET`
        return Reply::Simple("OK".to_owned());
    };
    let mut records: Vec<_> = merge::elements(replies).collect();
    records.sort_by_key(|it| std::cmp::Reverse(merge::integer_field(it, "timestamp-last-updated")));
    let (mut merged, mut positions) = (Vec::<Reply>::new(), BTreeMap::<_, usize>::new());
    for record in &records {
        let denial = ["reason", "context", "object", "username"]
            .map(|name| merge::field(record, name).and_then(Reply::as_bytes));
        match positions.get(&denial).map(|position| &mut merged[*position]) {
            Some(newer) if is_within_window(newer, record) => add_record(newer, record),
            _ => {
                positions.insert(denial, merged.len());
                merged.push(record.clone());
            }
        }
    }
    merged.truncate(usize::try_from(count).unwrap_or(0));
    Reply::Array(merged)
}

fn is_within_window(newer: &Reply, older: &Reply) -> bool {
    let gap_ms = merge::integer_field(newer, "timestamp-created")
        .saturating_sub(merge::integer_field(older, "timestamp-last-updated"));
    gap_ms <= MERGE_WINDOW_MS.cast_signed()
}

fn add_record(newer: &mut Reply, older: &Reply) {
    let mut combine = |name, rule: fn(i64, i64) -> i64| {
        let value = rule(merge::integer_field(newer, name), merge::integer_field(older, name));
        merge::set_field(newer, name, value);
    };
    combine("count", i64::saturating_add);
    combine("entry-id", i64::min);
    combine("timestamp-created", i64::min);
}
