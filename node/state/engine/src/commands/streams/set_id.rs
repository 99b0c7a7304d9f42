//! `XSETID`: sets a stream's last ID and related metadata.

use quoris_resp::Writer;

use super::codec;
use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, integer, key, string};
use crate::command::{Args, Command, Propagation, Run, feeds};
use crate::error::{CommandError, NO_SUCH_KEY, Result, SYNTAX};
use crate::types::Stream;
use crate::types::stream::StreamId;

pub(super) const COMMANDS: &[Command] = &[XSETID];

/// `XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]`
const XSETID: Command = Command {
    spec: Spec::new("xsetid", Group::Stream, "5.0.0", "Sets the last ID of a stream.")
        .args(&[
            key("key").access(KeyAccess::MODIFY),
            string("last-id"),
            integer("entries-added").after("ENTRIESADDED").optional(),
            string("max-deleted-id").after("MAXDELETEDID").optional(),
        ])
        .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Verbatim, xsetid),
};

const NEGATIVE_ENTRIES_ADDED: CommandError =
    CommandError::fixed("ERR entries_added must be positive");
const BELOW_MAX_DELETED_ARG: CommandError = CommandError::fixed(
    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
);
const BELOW_MAX_DELETED: CommandError = CommandError::fixed(
    "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
);
const BELOW_LAST_ENTRY: CommandError = CommandError::fixed(
    "ERR The ID specified in XSETID is smaller than the target stream top item",
);
const ENTRIES_ADDED_BELOW_LENGTH: CommandError = CommandError::fixed(
    "ERR The entries_added specified in XSETID is smaller than the target stream length",
);

struct Options {
    id: StreamId,
    entries_added: Option<u64>,
    max_deleted: StreamId,
}

impl Options {
    fn parse(args: &Args<'_>) -> Result<Options> {
        let id = codec::parse_id(args.get(2), 0)?;
        let mut request = Options { id, entries_added: None, max_deleted: StreamId::MIN };
        let mut parser = args.options(3);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"entriesadded" => {
                    request.entries_added = Some(parser.integer_in(0.., NEGATIVE_ENTRIES_ADDED)?);
                }
                b"maxdeletedid" => {
                    request.max_deleted = codec::parse_id(parser.value()?, 0)?;
                    if id < request.max_deleted {
                        return Err(BELOW_MAX_DELETED_ARG);
                    }
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(request)
    }

    /// Rejects values that are inconsistent with the stream's entries.
    fn check_against_stream(&self, stream: &Stream) -> Result {
        if self.id < stream.max_deleted_id() {
            return Err(BELOW_MAX_DELETED);
        }
        if stream.last_entry_id().is_some_and(|last| self.id < last) {
            return Err(BELOW_LAST_ENTRY);
        }
        let too_few = self.entries_added.is_some_and(|count| count < stream.len());
        if too_few { Err(ENTRIES_ADDED_BELOW_LENGTH) } else { Ok(()) }
    }
}

fn xsetid(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let options = Options::parse(&args)?;
    let key = cx.key(&args, 1);
    if cx.feeds.is_stream(cx.db, key.bytes) {
        return Err(feeds::PROTECTED);
    }
    let stream = cx.get_mut::<Stream>(&key)?.ok_or(NO_SUCH_KEY)?;
    options.check_against_stream(stream)?;
    stream.set_last_id(options.id);
    if let Some(count) = options.entries_added {
        stream.set_entries_added(count);
    }
    if options.max_deleted != StreamId::MIN {
        stream.set_max_deleted_id(options.max_deleted);
    }
    cx.record_silent_change();
    cx.notify(EventClass::Stream, "xsetid", &key);
    reply.ok();
    Ok(())
}
