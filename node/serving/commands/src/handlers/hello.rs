//! `HELLO`: protocol negotiation, with optional authentication and client name.

use quoris_engine::spec::{Group, Spec, Traits, block, integer, string};
use quoris_engine::{Args, CommandError, REDIS_VERSION, Result};
use quoris_gateway::{Outcome, node_error};
use quoris_resp::{Protocol, Writer, parse_i64};

use super::authentication::authenticate;
use super::connection::LOGIN_FLAGS;
use super::secrets::{Values, secret_values};
use crate::declare::{NodeCommand, NodeCx, Scope};

pub(super) const COMMANDS: &[NodeCommand] = &[HELLO];

/// `HELLO [protover [AUTH username password] [SETNAME clientname]]`
const HELLO: NodeCommand = NodeCommand::new(
    Scope::Connection,
    Spec::new("hello", Group::Connection, "6.0.0", "Negotiates the protocol version.")
        .args(&[block(
            "arguments",
            &[
                integer("protover"),
                block("auth", &[string("username"), string("password")]).after("AUTH").optional(),
                string("clientname").after("SETNAME").optional(),
            ],
        )
        .optional()])
        .flags(LOGIN_FLAGS)
        .traits(Traits::CHANGES_CLIENT_SETTINGS)
        .traits(Traits::SETS_PROTOCOL)
        .traits(Traits::IGNORES_PAUSE)
        .traits(Traits::OBSERVER_POLL)
        .secrets(credentials),
    hello,
);

fn credentials(args: &Args<'_>) -> Vec<usize> {
    secret_values(args, 2, |option| match option {
        b"auth" => Values::Secret(2),
        b"setname" => Values::Public(1),
        _ => Values::Public(0),
    })
}

fn hello(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let protocol = match args.try_get(1).map(parse_i64) {
        None => None,
        Some(None) => return Err(node_error::PROTOCOL_NOT_INTEGER),
        Some(Some(2)) => Some(Protocol::Resp2),
        Some(Some(3)) => Some(Protocol::Resp3),
        Some(Some(_)) => return Err(node_error::UNSUPPORTED_PROTOCOL),
    };
    let Options { credentials, name } = parse_options(args)?;
    if let Some((user, password)) = credentials {
        authenticate(cx, user, password, &args[0])?;
    }
    if !cx.session.auth.is_authenticated() {
        return Err(node_error::HELLO_NO_AUTH);
    }
    if let Some(name) = name {
        set_name(cx, name);
    }
    if let Some(protocol) = protocol {
        cx.session.options.protocol.set(protocol);
        reply.set_protocol(protocol);
    }
    write_server_properties(cx, reply);
    Ok(Outcome::Done)
}

/// The options after the protocol version.
#[derive(Default)]
struct Options<'a> {
    credentials: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

fn parse_options(args: Args<'_>) -> Result<Options<'_>> {
    let mut options = Options::default();
    let mut parser = args.options(2);
    while let Some(option) = parser.next_keyword() {
        match &*option {
            b"auth" if parser.remaining() >= 2 => {
                options.credentials = Some((parser.value()?, parser.value()?));
            }
            b"setname" if parser.has_more() => {
                let name = parser.value()?;
                check_name(name)?;
                options.name = Some(name);
            }
            _ => {
                let option = quoris_resp::excerpt(parser.previous());
                let text = format!("ERR Syntax error in HELLO option '{option}'");
                return Err(CommandError::text(text));
            }
        }
    }
    Ok(options)
}

/// Validates a client name.
///
/// # Errors
/// Returns Redis's error if the name has anything but printable ASCII characters without spaces.
/// Fails too if it is longer than [`NAME_BYTES_MAX`].
pub(super) fn check_name(name: &[u8]) -> Result {
    check_name_length(name)?;
    let is_valid = name.iter().all(|byte| (b'!'..=b'~').contains(byte));
    if is_valid { Ok(()) } else { Err(node_error::BAD_CLIENT_NAME) }
}

/// The longest name of a client or its library. Such names are copied into every entry of the slow
/// log, the command log and the ACL log, and count toward no memory limit.
const NAME_BYTES_MAX: usize = 1024;

pub(super) fn check_name_length(name: &[u8]) -> Result {
    if name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(CommandError::text(format!("ERR Names cannot be longer than {NAME_BYTES_MAX} bytes.")))
}

/// Sets the connection's name. An empty name clears it.
pub(super) fn set_name(cx: &NodeCx<'_>, name: &[u8]) {
    name.clone_into(&mut cx.session.labels.name.borrow_mut());
}

fn write_server_properties(cx: &NodeCx<'_>, reply: &mut Writer<'_>) {
    let is_standalone = cx.session.is_standalone();
    let is_leader = (cx.server.shard.is_leader() || is_standalone)
        && cx.gateway.reported_master(cx.session).is_none();
    let version = match cx.session.options.protocol.get() {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    reply.map(7);
    reply.bulk(b"server");
    reply.bulk(b"redis");
    reply.bulk(b"version");
    reply.bulk(REDIS_VERSION.as_bytes());
    reply.bulk(b"proto");
    reply.integer(version);
    reply.bulk(b"id");
    reply.integer(cx.session.id as i64);
    reply.bulk(b"mode");
    reply.bulk(if cx.gateway.config.borrow().cluster_enabled() && !is_standalone {
        b"cluster"
    } else {
        b"standalone"
    });
    reply.bulk(b"role");
    reply.bulk(if is_leader { b"master" } else { b"replica" });
    reply.bulk(b"modules");
    super::module::write_list(reply);
}
