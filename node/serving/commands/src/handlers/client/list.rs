//! CLIENT LIST and CLIENT INFO.

use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_engine::options::Keyword;
use quoris_engine::spec::{Traits, integer, one_of, token};
use quoris_engine::{Args, CommandError, Result, error, options};
use quoris_gateway::Outcome;
use quoris_gateway::observe::client_info::write_client_line;
use quoris_gateway::registry::{Merge, NodeReply, Required};
use quoris_gateway::session::Session;
use quoris_resp::{Reply, Writer};

use super::{ADMIN, ClientType, subcommand_spec};
use crate::all_nodes::merge;
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope};

/// CLIENT INFO
pub(super) const INFO: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("info", "6.2.0", "Describes the connection.")
        .tips(&["nondeterministic_output"]),
    |cx, _, reply| write_client_lines(cx, &[Rc::clone(cx.session)], reply),
);

/// `CLIENT LIST [TYPE type | ID id ...]`
pub(super) const LIST: NodeCommand = NodeCommand::new(
    Scope::AllNodes(Merge { combine: merge_lists, required: Required::None }),
    subcommand_spec("list", "2.4.0", "Describes the clients.")
        .sub_args(&[
            one_of(
                "client-type",
                &[
                    token("normal", "NORMAL"),
                    token("master", "MASTER"),
                    token("replica", "REPLICA"),
                    token("pubsub", "PUBSUB"),
                ],
            )
            .after("TYPE")
            .optional(),
            integer("client-id").after("ID").optional().multiple(),
        ])
        .flags(ADMIN)
        .complexity("O(N) where N is the number of client connections")
        .tips(&["nondeterministic_output"])
        .traits(Traits::OBSERVER_POLL),
    list,
)
.requirement(Requirement::None);

const INVALID_ID: CommandError = CommandError::fixed("ERR Invalid client ID");

fn list(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let clients = &cx.gateway.clients;
    let sessions = match args.try_get(2).map(Keyword::new).as_deref() {
        None => clients.list(),
        Some(b"type") if args.len() == 4 => {
            let kind = ClientType::parse(&args[3])?;
            clients.list().into_iter().filter(|it| ClientType::from_session(it) == kind).collect()
        }
        Some(b"id") if args.len() > 3 => {
            let ids: Result<Vec<i64>> =
                args.from(3).map(|id| options::bounded(id, .., INVALID_ID)).collect();
            ids?.into_iter().filter_map(|id| clients.get(id.try_into().ok()?)).collect()
        }
        Some(_) => return Err(error::SYNTAX),
    };
    write_client_lines(cx, &sessions, reply)
}

fn write_client_lines(
    cx: &NodeCx<'_>,
    sessions: &[Rc<Session>],
    reply: &mut Writer<'_>,
) -> Result<Outcome> {
    let context = cx.gateway.line_context();
    let mut text = String::new();
    for session in sessions {
        write_client_line(session, &context, &mut text);
        // The text has spare capacity, and is copied into the reply.
        if text.len() > reply.remaining() / 3 {
            return Err(error::REPLY_TOO_LARGE);
        }
    }
    reply.verbatim("txt", text.as_bytes());
    Ok(Outcome::Done)
}

fn merge_lists(args: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    let append = |text: String, node: NodeReply| text + node.reply.as_str().unwrap_or_default();
    let text = replies.into_iter().fold(String::new(), append);
    if !matches!(args.try_get(2).map(Keyword::new).as_deref(), Some(b"id")) {
        return merge::text(text);
    }
    // The lines follow the order of the arguments.
    let lines: BTreeMap<&[u8], &str> = text
        .split_inclusive('\n')
        .filter_map(|line| Some((line.strip_prefix("id=")?.split_once(' ')?.0.as_bytes(), line)))
        .collect();
    merge::text(args.from(3).filter_map(|id| lines.get(id).copied()).collect())
}
