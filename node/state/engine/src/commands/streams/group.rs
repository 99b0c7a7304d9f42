//! `XGROUP`: management of consumer groups and consumers.

use quoris_resp::Writer;

use super::claim::charge_consumer;
use super::{codec, no_such_group};
use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::growth::MemoryGrowth;
use crate::command::propagation::rewrite;
use crate::command::spec::{
    Flags, Group as CommandGroup, KeyAccess, Spec, integer, key, one_of, string, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::help;
use crate::error::{CommandError, Result};
use crate::keyspace::Key;
use crate::types::Stream;
use crate::types::stream::{Group, StreamId};

pub(super) const COMMANDS: &[Command] = &[XGROUP];

/// XGROUP CREATE | CREATECONSUMER | DELCONSUMER | DESTROY | HELP | SETID
const XGROUP: Command = Command {
    spec: Spec::new("xgroup", CommandGroup::Stream, "5.0.0", "Manages consumer groups.")
        .arity(-2)
        .complexity("Depends on subcommand."),
    run: Run::Container(&[CREATE, CREATECONSUMER, DELCONSUMER, DESTROY, HELP, SETID]),
};

/// `XGROUP CREATE key group id | $ [MKSTREAM] [ENTRIESREAD entries-read]`
const CREATE: Command = Command {
    spec: Spec::new("create", CommandGroup::Stream, "5.0.0", "Creates a consumer group.")
        .sub_args(&[
            key("key").access(KeyAccess::INSERT),
            string("group"),
            one_of("id-selector", &[string("id"), token("new-id", "$")]),
            token("mkstream", "MKSTREAM").optional(),
            integer("entries-read").after("ENTRIESREAD").optional(),
        ])
        .flags(Flags::DENYOOM)
        .growth(MemoryGrowth::Unknown),
    run: Run::Write(Propagation::Rewritten(rewrite::xgroup_position), create),
};

/// XGROUP CREATECONSUMER key group consumer
const CREATECONSUMER: Command = Command {
    spec: Spec::new(
        "createconsumer",
        CommandGroup::Stream,
        "6.2.0",
        "Creates a consumer in a group.",
    )
    .sub_args(&[key("key").access(KeyAccess::INSERT), string("group"), string("consumer")])
    .flags(Flags::DENYOOM)
    .growth(MemoryGrowth::Unknown),
    run: Run::Write(Propagation::Verbatim, create_consumer),
};

/// XGROUP DELCONSUMER key group consumer
const DELCONSUMER: Command = Command {
    spec: Spec::new(
        "delconsumer",
        CommandGroup::Stream,
        "5.0.0",
        "Deletes a consumer from a group.",
    )
    .sub_args(&[
        key("key").access(KeyAccess::DELETE_PART),
        string("group"),
        string("consumer"),
    ]),
    run: Run::Write(Propagation::Verbatim, remove_consumer),
};

/// XGROUP DESTROY key group
const DESTROY: Command = Command {
    spec: Spec::new("destroy", CommandGroup::Stream, "5.0.0", "Removes a consumer group.")
        .sub_args(&[key("key").access(KeyAccess::DELETE_PART), string("group")])
        .complexity(
            "O(N) where N is the number of entries in the group's pending entries list (PEL).",
        ),
    run: Run::Write(Propagation::Verbatim, destroy),
};

/// XGROUP HELP
const HELP: Command = Command {
    spec: help::spec(CommandGroup::Stream, "5.0.0"),
    run: Run::Read(|_, _, reply| help::write(reply, HELP_TEXT)),
};

/// `XGROUP SETID key group id | $ [ENTRIESREAD entries-read]`
const SETID: Command = Command {
    spec: Spec::new(
        "setid",
        CommandGroup::Stream,
        "5.0.0",
        "Sets the last delivered ID of a group.",
    )
    .sub_args(&[
        key("key").access(KeyAccess::MODIFY),
        string("group"),
        one_of("id-selector", &[string("id"), token("new-id", "$")]),
        integer("entries-read").after("ENTRIESREAD").optional(),
    ]),
    run: Run::Write(Propagation::Rewritten(rewrite::xgroup_position), set_id),
};

const NO_KEY: CommandError = CommandError::fixed(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);
const BUSY_GROUP: CommandError =
    CommandError::fixed("BUSYGROUP Consumer Group name already exists");
const INVALID_ENTRIES_READ: CommandError =
    CommandError::fixed("ERR value for ENTRIESREAD must be positive or -1");

const HELP_TEXT: &[&str] = &[
    "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CREATE <key> <groupname> <id|$> [option]",
    "    Create a new consumer group. Options are:",
    "    * MKSTREAM",
    "      Create the empty stream if it does not exist.",
    "    * ENTRIESREAD entries_read",
    "      Set the group's entries_read counter (internal use).",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a new consumer in the specified group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove the specified consumer.",
    "DESTROY <key> <groupname>",
    "    Remove the specified group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Set the current group ID and entries_read counter.",
    "HELP",
    "    Print this help.",
];

#[derive(Clone, Copy, Debug, Default)]
struct Options {
    make_stream: bool,
    /// Whether an option was repeated.
    has_repeats: bool,
    entries_read: Option<i64>,
}

impl Options {
    /// Parses the options after the ID. Only `CREATE` accepts `MKSTREAM`.
    fn parse(args: &Args<'_>, is_create: bool) -> Result<Options> {
        let mut request = Options::default();
        let mut parser = args.options(5);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"mkstream" if is_create => request.make_stream = true,
                b"entriesread" if parser.has_more() => {
                    let read = parser.integer_in(-1.., INVALID_ENTRIES_READ)?;
                    request.entries_read = (read >= 0).then_some(read);
                }
                _ => return Err(CommandError::subcommand_syntax("XGROUP", args.get(1))),
            }
        }
        request.has_repeats = args.len() > if is_create { 8 } else { 7 };
        Ok(request)
    }

    /// Returns the `ENTRIESREAD` value, capped at the number of entries ever added.
    fn effective_entries_read(&self, stream: Option<&Stream>) -> Option<i64> {
        let entries_added = stream.map_or(0, Stream::entries_added).cast_signed();
        self.entries_read
            .map(|read| if entries_added >= 0 { read.min(entries_added) } else { read })
    }

    /// Rejects repeated options. Callers check that the key and group exist first.
    fn reject_repeats(&self, args: &Args<'_>) -> Result {
        if self.has_repeats {
            Err(CommandError::subcommand_syntax("XGROUP", args.get(1)))
        } else {
            Ok(())
        }
    }
}

fn create(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let options = Options::parse(&args, true)?;
    let (key, name) = (cx.key(&args, 2), args.get(3));
    let stream = cx.get::<Stream>(&key)?;
    let is_new = stream.is_none();
    if is_new && !options.make_stream {
        return Err(NO_KEY);
    }
    options.reject_repeats(&args)?;
    let last_id = match args.get(4) {
        b"$" => stream.map_or(StreamId::MIN, Stream::last_id),
        text => codec::parse_id(text, 0)?,
    };
    if let Some(stream) = stream.filter(|stream| stream.group(name).is_none()) {
        cx.check_stream_name(stream, name)?;
    }
    let group = Group::new(last_id, options.effective_entries_read(stream));
    if !cx.get_or_new::<Stream>(&key)?.add_group(name, group) {
        return Err(BUSY_GROUP);
    }
    if is_new {
        cx.record_change(&key, EventClass::Stream, "xgroup-create");
    } else {
        cx.record_silent_change();
        cx.notify(EventClass::Stream, "xgroup-create", &key);
    }
    reply.ok();
    Ok(())
}

/// Looks up a group. Fails if the stream or the group does not exist.
fn lookup_group<'c>(cx: &'c mut WriteCx<'_>, key: &Key<'_>, name: &[u8]) -> Result<&'c mut Group> {
    let stream = cx.get_mut::<Stream>(key)?.ok_or(NO_KEY)?;
    stream.group_mut(name).ok_or_else(|| no_such_group(key.bytes, name))
}

fn create_consumer(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 2);
    let now_ms = cx.entry_time_ms() as i64;
    charge_consumer(cx, &key, args.get(3), args.get(4))?;
    let is_new = lookup_group(cx, &key, args.get(3))?.add_consumer(args.get(4), now_ms);
    if is_new {
        cx.record_silent_change();
        cx.notify(EventClass::Stream, "xgroup-createconsumer", &key);
    }
    reply.integer(i64::from(is_new));
    Ok(())
}

fn remove_consumer(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 2);
    let Some(consumer) = lookup_group(cx, &key, args.get(3))?.remove_consumer(args.get(4)) else {
        reply.count(0);
        return Ok(());
    };
    reply.count(consumer.pending().len());
    cx.discard(consumer);
    cx.record_silent_change();
    cx.notify(EventClass::Stream, "xgroup-delconsumer", &key);
    Ok(())
}

fn destroy(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 2);
    let removed = cx.get_mut::<Stream>(&key)?.ok_or(NO_KEY)?.remove_group(args.get(3));
    reply.integer(i64::from(removed.is_some()));
    if let Some(group) = removed {
        cx.discard(group);
        cx.record_silent_change();
        cx.notify(EventClass::Stream, "xgroup-destroy", &key);
        // Wake the group's blocked consumers so that they receive an error.
        cx.signal_ready(&key);
    }
    Ok(())
}

fn set_id(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let options = Options::parse(&args, false)?;
    let (key, name) = (cx.key(&args, 2), args.get(3));
    let stream = cx.get::<Stream>(&key)?.ok_or(NO_KEY)?;
    let stream_last_id = stream.last_id();
    let entries_read = options.effective_entries_read(Some(stream));
    let group = lookup_group(cx, &key, name)?;
    options.reject_repeats(&args)?;
    group.last_id = match args.get(4) {
        b"$" => stream_last_id,
        text => codec::parse_id_or_min_max(text, 0)?,
    };
    group.entries_read = entries_read;
    cx.record_silent_change();
    cx.notify(EventClass::Stream, "xgroup-setid", &key);
    reply.ok();
    Ok(())
}
