//! `DEBUG`: commands for testing, gated by `enable-debug-command`.

mod inspect;
mod protocol;

use std::time::Duration;

use quoris_engine::options::Keyword;
use quoris_engine::spec::{Flags, Group, Spec, Traits, string};
use quoris_engine::{Args, CommandError, Result, Settings};
use quoris_gateway::{Outcome, node_error};
use quoris_resp::{Writer, parse_double, parse_i64};
use quoris_shard::ReloadError;

use super::help;
use crate::declare::{NodeCommand, NodeCx, Scope};

pub(super) const COMMANDS: &[NodeCommand] = &[DEBUG];

/// `DEBUG subcommand [arg ...]`
const DEBUG: NodeCommand = NodeCommand::new(
    Scope::Keys,
    Spec::new("debug", Group::Server, "1.0.0", "A container for debugging commands.")
        .redis_difference("Supports the subcommands that `DEBUG HELP` lists.")
        .args(&[string("subcommand"), string("arg").optional().multiple()])
        .arity(-2)
        .unlisted_keys(inspected_keys)
        .complexity("Depends on subcommand.")
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .traits(Traits::OBSERVES_DATA),
    debug,
);

/// Cap for `DEBUG SLEEP` and `DEBUG SLEEP-ON-APPLY`.
const SLEEP_MAX: Duration = Duration::from_mins(1);

const FORBIDDEN: CommandError = CommandError::fixed(
    "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.",
);
const ONE_SHARD: CommandError = CommandError::fixed(
    "ERR this DEBUG subcommand would cover only one of several shards; use the cluster port",
);
const UNKNOWN_RELOAD_OPTION: CommandError =
    CommandError::fixed("ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.");
const UNSUPPORTED_RELOAD_OPTION: CommandError =
    CommandError::fixed("ERR DEBUG RELOAD options are not supported");
const SCAN_IN_PROGRESS: CommandError =
    CommandError::fixed("ERR a snapshot or verification is in progress, try again later");
const BAD_THRESHOLD: CommandError =
    CommandError::fixed("ERR argument must be a memory value bigger than 1 and smaller than 4gb");

const HELP_LINES: &[&str] = &[
    "ABORT-ON-APPLY",
    "    Append a log entry that crashes every replica, until cluster-cli recover skips it.",
    "CHANGE-REPL-ID",
    "    Change the replication IDs of the instance.",
    "    Has no effect in Quoris.",
    "DIGEST",
    "    Output a hex signature representing the current DB content.",
    "DIGEST-VALUE <key> [<key> ...]",
    "    Output a hex signature of the values of all the specified keys.",
    "ERROR <string>",
    "    Return a Redis protocol error with <string> as message. Useful for clients",
    "    unit tests to simulate Redis errors.",
    "LOADAOF",
    "    The same as RELOAD.",
    "LOG <message>",
    "    Write <message> to the server log.",
    "OBJECT <key>",
    "    Show low level info about `key` and associated value.",
    "PAUSE-CRON <0|1>",
    "    Stop periodic cron job processing.",
    "PROTOCOL <type>",
    "    Reply with a test value of the specified type. <type> can be: string,",
    "    integer, double, bignum, null, array, set, map, attrib, push, verbatim,",
    "    true, false.",
    "QUICKLIST-PACKED-THRESHOLD <size>",
    "    Sets the threshold for elements to be inserted as plain vs packed nodes",
    "    Has no effect in Quoris, which encodes lists differently.",
    "RELOAD",
    "    Save the state as a snapshot in memory and restore it from that.",
    "REPLYBUFFER PEAK-RESET-TIME <NEVER||RESET|time>",
    "    Sets the time (in milliseconds) to wait between client reply buffer peak resets.",
    "    Has no effect in Quoris, which shares reply buffers.",
    "REPLYBUFFER RESIZING <0|1>",
    "    Enable or disable the reply buffer resize cron job",
    "    Has no effect in Quoris, which shares reply buffers.",
    "SET-DISABLE-DENY-SCRIPTS <0|1>",
    "    Setting it to 1 lets scripts call commands that are normally denied to them.",
    "SET-ACTIVE-EXPIRE <0|1>",
    "    Setting it to 0 disables expiring keys in background when they are not",
    "    accessed (otherwise the Redis behavior). Setting it to 1 reenables back the",
    "    default.",
    "SLEEP <seconds>",
    "    Stop the server for <seconds>. Decimals allowed.",
    "SLEEP-ON-APPLY <seconds> <text>",
    "    Stop this node for <seconds> when it applies the next log entry that contains <text>.",
];

fn debug(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let is_local = cx.session.endpoint.peer.ip().is_loopback();
    if !cx.gateway.config.borrow().enable_debug_command().allows(is_local) {
        return Err(FORBIDDEN);
    }
    match (&*args.keyword(1), args.len()) {
        (b"digest" | b"reload" | b"loadaof" | b"pause-cron" | b"set-active-expire", _)
            if cx.session.is_standalone() && !cx.gateway.cluster.view.is_single_shard() =>
        {
            return Err(ONE_SHARD);
        }
        (b"help", 2) => return help::write_help(reply, "DEBUG", HELP_LINES),
        (b"sleep", 3) => {
            cx.gateway.instruments.process().sleep(parse_sleep(&args[2]));
            reply.ok();
        }
        (b"sleep-on-apply", 4) => {
            cx.server.shard.delay_entry(&args[3], parse_sleep(&args[2]));
            reply.ok();
        }
        (b"object", 3) => inspect::object(cx, &args[2], reply)?,
        (b"digest", 2) => inspect::digest(cx, reply)?,
        (b"digest-value", 2..) => inspect::digest_values(cx, args, reply)?,
        (b"protocol", 3) => protocol::write_sample(&args[2], reply)?,
        (b"loadaof", 2) | (b"reload", _) => reload(cx, args, reply)?,
        (b"log", 3) => {
            tracing::warn!("DEBUG LOG: {}", quoris_resp::excerpt(&args[2]));
            reply.ok();
        }
        (b"error", 3) => {
            return Err(CommandError::text(quoris_resp::excerpt(&args[2]).into_owned()));
        }
        (b"set-active-expire", 3) => {
            cx.server.shard.set_active_expiry(is_on(&args[2]));
            reply.ok();
        }
        (b"set-disable-deny-scripts", 3) => {
            // This is a replicated setting, so only the leader can change it.
            if !cx.server.shard.is_leader() {
                return Err(node_error::DEBUG_ON_LEADER);
            }
            let value: &[u8] = if is_on(&args[2]) { b"yes" } else { b"no" };
            let command =
                [b"quoris.setting", Settings::ALLOW_DENIED_SCRIPT_COMMANDS.as_bytes(), value];
            return Ok(Outcome::Write(command.map(<[u8]>::to_vec).into()));
        }
        (b"abort-on-apply", 2) if cx.server.shard.is_leader() => {
            return Ok(Outcome::Write(vec![b"quoris.abort".to_vec()]));
        }
        (b"abort-on-apply", 2) => return Err(node_error::DEBUG_ON_LEADER),
        (b"pause-cron", 3) => {
            cx.gateway.instruments.cron_paused.set(is_on(&args[2]));
            reply.ok();
        }
        (b"quicklist-packed-threshold", 3) if is_valid_threshold(&args[2]) => reply.ok(),
        (b"quicklist-packed-threshold", 3) => return Err(BAD_THRESHOLD),
        (b"replybuffer", 4) if is_reply_buffer_option(&args[2], &args[3]) => reply.ok(),
        (b"change-repl-id", 2) => reply.ok(),
        _ => return Err(CommandError::subcommand_syntax("DEBUG", &args[1])),
    }
    Ok(Outcome::Done)
}

fn inspected_keys(args: &Args<'_>) -> Vec<usize> {
    match args.try_get(1).map(Keyword::new).as_deref() {
        Some(b"object" | b"digest-value") => (2..args.len()).collect(),
        _ => Vec::new(),
    }
}

/// Any nonzero integer means on; anything else means off.
fn is_on(arg: &[u8]) -> bool {
    parse_i64(arg).is_some_and(|number| number != 0)
}

/// A non-numeric duration counts as zero.
fn parse_sleep(arg: &[u8]) -> Duration {
    let seconds = parse_double(arg).unwrap_or(0.0);
    Duration::try_from_secs_f64(seconds).unwrap_or_default().min(SLEEP_MAX)
}

fn is_valid_threshold(arg: &[u8]) -> bool {
    let digits = arg.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let factor = match &*Keyword::new(&arg[digits..]) {
        b"" | b"b" => 1,
        b"k" => 1000,
        b"kb" => 1 << 10,
        b"m" => 1_000_000,
        b"mb" => 1 << 20,
        b"g" => 1_000_000_000,
        b"gb" => 1 << 30,
        _ => return false,
    };
    let bytes = parse_i64(&arg[..digits]).and_then(|number| number.checked_mul(factor));
    bytes.is_some_and(|bytes| (0..4 << 30).contains(&bytes))
}

fn is_reply_buffer_option(option: &[u8], value: &[u8]) -> bool {
    match &*Keyword::new(option) {
        b"peak-reset-time" => {
            matches!(&*Keyword::new(value), b"never" | b"reset") || parse_i64(value).is_some()
        }
        b"resizing" => true,
        _ => false,
    }
}

/// Round-trips the state through the snapshot format, in memory.
fn reload(cx: &NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    if let Some(option) = args.try_get(2) {
        let is_known = matches!(&*Keyword::new(option), b"merge" | b"noflush" | b"nosave");
        return Err(if is_known { UNSUPPORTED_RELOAD_OPTION } else { UNKNOWN_RELOAD_OPTION });
    }
    // The snapshot, with spare capacity, and the second engine exist next to the first.
    if 3 * cx.gateway.instruments.process().allocated_bytes() > cx.gateway.service.headroom() {
        return Err(quoris_engine::error::OUT_OF_MEMORY);
    }
    cx.server.shard.reload().map_err(|error| match error {
        ReloadError::Busy => node_error::NOT_IN_EXEC,
        ReloadError::ScanInProgress => SCAN_IN_PROGRESS,
        ReloadError::Load(reason) => CommandError::text(format!(
            "ERR Error trying to load the snapshot just taken: {reason}"
        )),
    })?;
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_are_bytes_below_four_gigabytes() {
        for (arg, expected) in [
            ("100b", true),
            ("1GB", true),
            ("0", true),
            ("4gb", false),
            ("abc", false),
            ("-1", false),
            ("", false),
        ] {
            assert_eq!(is_valid_threshold(arg.as_bytes()), expected, "{arg}");
        }
    }

    #[test]
    fn replybuffer_accepts_two_options() {
        for (option, value, expected) in [
            ("RESIZING", "1", true),
            ("peak-reset-time", "NEVER", true),
            ("peak-reset-time", "100", true),
            ("peak-reset-time", "soon", false),
            ("foo", "bar", false),
        ] {
            assert_eq!(
                is_reply_buffer_option(option.as_bytes(), value.as_bytes()),
                expected,
                "{option}"
            );
        }
    }
}
