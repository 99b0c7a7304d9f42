//! `CLIENT` subcommands that read or change the current connection.

use quoris_engine::options::Keyword;
use quoris_engine::spec::{Arg, Traits, one_of, string, token};
use quoris_engine::{Args, CommandError, Result, error};
use quoris_gateway::Outcome;
use quoris_gateway::session::ReplyMode;
use quoris_gateway::trace::TraceParent;
use quoris_resp::Writer;

use super::{ADMIN, subcommand_spec};
use crate::declare::{NodeCommand, NodeCx, Pipelining, Scope, reply_ok};
use crate::handlers::hello::{check_name, check_name_length, set_name};

const ON_OFF: Arg = one_of("enabled", &[token("on", "ON"), token("off", "OFF")]);

/// `CLIENT CAPA capability [capability …]`
pub(super) const CAPA: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("capa", "8.0.0", "Announces the client's capabilities.")
        .sub_args(&[string("capability").multiple()])
        .redis_difference("Has no effect: clients are always redirected as in a cluster.")
        .traits(Traits::OBSERVER_POLL),
    capa,
);

/// CLIENT GETNAME
pub(super) const GETNAME: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    subcommand_spec("getname", "2.6.9", "Returns the connection's name."),
    getname,
)
.pipelining(Pipelining::AtDelivery);

/// CLIENT ID
pub(super) const ID: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    subcommand_spec("id", "5.0.0", "Returns the connection's ID."),
    |cx, _, reply| reply.integer(cx.session.id as i64),
)
.pipelining(Pipelining::AtDelivery);

/// CLIENT IMPORT-SOURCE ON|OFF
pub(super) const IMPORT_SOURCE: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("import-source", "8.1.0", "Marks the connection as one that imports data.")
        .sub_args(&[ON_OFF])
        .redis_difference("Always rejected: there is no import mode."),
    |_, _, _| Err(CommandError::fixed("ERR Server is not in import mode")),
);

/// CLIENT NO-EVICT ON|OFF
pub(super) const NO_EVICT: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("no-evict", "7.0.0", "Exempts the connection from client eviction.")
        .sub_args(&[ON_OFF])
        .flags(ADMIN)
        .traits(Traits::CHANGES_CLIENT_SETTINGS),
    no_evict,
);

/// CLIENT NO-TOUCH ON|OFF
pub(super) const NO_TOUCH: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec(
        "no-touch",
        "7.2.0",
        "Stops the connection's reads from updating the LRU/LFU data of keys.",
    )
    .sub_args(&[ON_OFF])
    .traits(Traits::CHANGES_CLIENT_SETTINGS.or(Traits::OBSERVER_POLL)),
    no_touch,
);

/// CLIENT REPLY ON|OFF|SKIP
pub(super) const REPLY: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("reply", "3.2.0", "Controls whether the server replies to commands.").sub_args(
        &[one_of("action", &[token("on", "ON"), token("off", "OFF"), token("skip", "SKIP")])],
    ),
    reply_mode,
)
.pipelining(Pipelining::AtDelivery);

/// CLIENT SETINFO LIB-NAME|LIB-VER|TRACEPARENT value
pub(super) const SETINFO: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("setinfo", "7.2.0", "Sets information about the client library.")
        .sub_args(&[one_of(
            "attr",
            &[string("libname").after("LIB-NAME"), string("libver").after("LIB-VER")],
        )])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .redis_difference(
            "`TRACEPARENT` sets the W3C Trace Context parent of the connection's subsequent \
             commands; an empty value clears it. The other values may have at most 1,024 bytes.",
        )
        .traits(Traits::IGNORES_PAUSE),
    setinfo,
);

/// CLIENT SETNAME name
pub(super) const SETNAME: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("setname", "2.6.9", "Names the connection.")
        .sub_args(&[string("connection-name")])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .redis_difference("The name may have at most 1,024 bytes.")
        .traits(Traits::CHANGES_CLIENT_SETTINGS)
        .traits(Traits::IGNORES_PAUSE),
    setname,
)
.pipelining(Pipelining::AtDelivery);

fn capa(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    // Unknown capabilities are accepted for forward compatibility.
    if args.find_keyword(2, "colocation").is_some() {
        cx.session.options.knows_colocation.set(true);
    }
    reply_ok(reply)
}

fn getname(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    let name = cx.session.labels.name.borrow();
    reply.bulk_or_null(Some(&name[..]).filter(|name| !name.is_empty()));
}

fn parse_on_off(arg: &[u8]) -> Result<bool> {
    match &*Keyword::new(arg) {
        b"on" => Ok(true),
        b"off" => Ok(false),
        _ => Err(error::SYNTAX),
    }
}

fn no_evict(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.session.options.no_evict.set(parse_on_off(&args[2])?);
    reply_ok(reply)
}

fn no_touch(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.session.options.no_touch.set(parse_on_off(&args[2])?);
    reply_ok(reply)
}

fn reply_mode(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let mode = &cx.session.options.reply_mode;
    match &*args.keyword(2) {
        b"on" => {
            mode.set(ReplyMode::On);
            reply.ok();
        }
        b"off" => mode.set(ReplyMode::Off),
        b"skip" if mode.get() != ReplyMode::Off => mode.set(ReplyMode::SkipNext),
        b"skip" => {}
        _ => return Err(error::SYNTAX),
    }
    Ok(Outcome::Done)
}

fn setinfo(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let (name, field) = match &*args.keyword(2) {
        b"lib-name" => ("lib-name", &cx.session.labels.library_name),
        b"lib-ver" => ("lib-ver", &cx.session.labels.library_version),
        b"traceparent" => return set_trace_parent(cx, &args[3], reply),
        _ => {
            let option = quoris_resp::excerpt(&args[2]);
            return Err(CommandError::text(format!("ERR Unrecognized option '{option}'")));
        }
    };
    check_name_length(&args[3])?;
    check_name(&args[3]).map_err(|_| {
        CommandError::text(format!(
            "ERR {name} cannot contain spaces, newlines or special characters."
        ))
    })?;
    args[3].clone_into(&mut field.borrow_mut());
    reply_ok(reply)
}

fn set_trace_parent(cx: &mut NodeCx<'_>, text: &[u8], reply: &mut Writer<'_>) -> Result<Outcome> {
    let parent = if text.is_empty() { Ok(None) } else { TraceParent::parse(text) };
    let parent = parent.map_err(|()| {
        CommandError::fixed(
            "ERR traceparent must have the form 00-<32 digits>-<16 digits>-<2 digits>, in \
             hexadecimal",
        )
    })?;
    cx.gateway.instruments.set_trace_parent(cx.session, parent);
    reply_ok(reply)
}

fn setname(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    check_name(&args[2])?;
    set_name(cx, &args[2]);
    reply_ok(reply)
}
