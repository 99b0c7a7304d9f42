//! `FUNCTION LOAD`, `DELETE`, `FLUSH` and `RESTORE`: parsing and execution.
//!
//! In a sharded cluster, a load or delete may already have arrived through the topology group. The
//! client's own request then succeeds once instead of failing; see [`super`].

use alloc::format;
use alloc::string::String;

use quoris_resp::Writer;

use super::library::LibraryHeader;
use super::{Functions, Library, LibraryLoader};
use crate::command::Args;
use crate::command::options::{self, Keyword};
use crate::error::{CommandError, Result, SYNTAX};
use crate::keyspace::rdb::{FUNCTION, FUNCTION_PRE_GA, Input, RdbError, parse_footer};

const NOT_FOUND: CommandError = CommandError::fixed("ERR Library not found");
const FLUSH_OPTIONS: CommandError =
    CommandError::fixed("ERR FUNCTION FLUSH only supports SYNC|ASYNC option");
const BAD_POLICY: CommandError = CommandError::fixed(
    "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
);
const BAD_PAYLOAD: CommandError =
    CommandError::fixed("ERR DUMP payload version or checksum are wrong");
const NOT_A_FUNCTION: CommandError = CommandError::fixed("ERR given type is not a function");
const PRE_GA_FORMAT: CommandError = CommandError::fixed("ERR Pre-GA function format not supported");
const TRUNCATED: CommandError = CommandError::fixed("ERR Failed loading library payload");
const TOO_LARGE: CommandError =
    CommandError::fixed("ERR The libraries of a payload may expand to at most 16 MiB");

/// Total size of the compressed libraries of a payload once expanded. LZF expands up to 88 times.
const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

/// A requested change to the function libraries.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change<'a> {
    Load { source: &'a [u8], replace: bool },
    Delete { name: &'a [u8] },
    Flush,
    Restore { payload: &'a [u8], policy: RestorePolicy },
}

/// How `FUNCTION RESTORE` treats existing libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestorePolicy {
    /// Deletes all of them.
    Flush,
    /// Fails on a name collision.
    Append,
    /// Replaces those with the same name.
    Replace,
}

/// The reply to a successful change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChangeReply {
    /// `OK`.
    Done,
    /// The name of the library that was loaded.
    Loaded(String),
}

impl ChangeReply {
    pub(crate) fn write(&self, reply: &mut Writer<'_>) {
        match self {
            ChangeReply::Done => reply.ok(),
            ChangeReply::Loaded(name) => reply.bulk(name.as_bytes()),
        }
    }
}

impl<'a> Change<'a> {
    /// Parses a `FUNCTION LOAD`, `DELETE`, `FLUSH` or `RESTORE` request.
    ///
    /// # Errors
    /// Returns Redis's error for an invalid option.
    pub(crate) fn parse(args: &Args<'a>) -> Result<Self> {
        match &*args.keyword(1) {
            b"load" => Self::parse_load(args),
            b"delete" => Ok(Change::Delete { name: args.get(2) }),
            b"flush" if args.len() > 3 => {
                Err(CommandError::subcommand_syntax("FUNCTION", &args[1]))
            }
            b"flush" => options::check_flush_mode(args, 2, FLUSH_OPTIONS).map(|()| Change::Flush),
            b"restore" => Self::parse_restore(args),
            _ => Err(SYNTAX),
        }
    }

    fn parse_load(args: &Args<'a>) -> Result<Self> {
        let last = args.len() - 1;
        if let Some(index) = (2..last).find(|index| !args.is_keyword(*index, "replace")) {
            let option = quoris_resp::excerpt(&args[index]);
            return Err(CommandError::text(format!("ERR Unknown option given: {option}")));
        }
        Ok(Change::Load { source: args.get(last), replace: last > 2 })
    }

    fn parse_restore(args: &Args<'a>) -> Result<Self> {
        if args.len() > 4 {
            return Err(CommandError::subcommand_syntax("FUNCTION", args.get(1)));
        }
        let policy = match args.try_get(3).map(Keyword::new).as_deref() {
            None | Some(b"append") => RestorePolicy::Append,
            Some(b"replace") => RestorePolicy::Replace,
            Some(b"flush") => RestorePolicy::Flush,
            Some(_) => return Err(BAD_POLICY),
        };
        Ok(Change::Restore { payload: args.get(2), policy })
    }
}

impl Functions {
    /// Applies a change. A failure can leave it partly applied, so call this on a copy.
    ///
    /// # Errors
    /// Returns Redis's error reply for the failed command.
    pub(crate) fn apply(
        &mut self,
        change: Change<'_>,
        loader: &mut dyn LibraryLoader,
    ) -> Result<ChangeReply> {
        match change {
            Change::Load { source, replace } => return self.load(source, replace, loader),
            Change::Delete { name } => self.delete(name)?,
            Change::Flush => self.clear(),
            Change::Restore { payload, policy } => self.restore_payload(payload, policy, loader)?,
        }
        Ok(ChangeReply::Done)
    }

    fn load(
        &mut self,
        source: &[u8],
        replace: bool,
        loader: &mut dyn LibraryLoader,
    ) -> Result<ChangeReply> {
        let header = LibraryHeader::parse(source)?;
        let name = String::from(header.name());
        if !replace && self.libraries.contains_key(&name) {
            if !self.is_load_awaiting_request(&name, source) {
                return Err(CommandError::text(format!("ERR Library '{name}' already exists")));
            }
            self.loads_awaiting_request.remove(&name);
        } else {
            self.install(header.load(loader)?)?;
        }
        Ok(ChangeReply::Loaded(name))
    }

    fn delete(&mut self, name: &[u8]) -> Result {
        let name = core::str::from_utf8(name).map_err(|_| NOT_FOUND)?;
        let found = self.uninstall(name) || self.deletes_awaiting_request.remove(name);
        if found { Ok(()) } else { Err(NOT_FOUND) }
    }

    fn clear(&mut self) {
        *self = Functions { version: self.version, ..Functions::default() };
    }

    fn restore_payload(
        &mut self,
        payload: &[u8],
        policy: RestorePolicy,
        loader: &mut dyn LibraryLoader,
    ) -> Result {
        let restored = read_payload(payload, loader)?;
        if policy == RestorePolicy::Flush {
            self.clear();
        }
        for library in restored.libraries() {
            let name = &library.name;
            if policy != RestorePolicy::Append || !self.libraries.contains_key(name) {
                continue;
            }
            if !self.is_load_awaiting_request(name, &library.source) {
                return Err(CommandError::text(format!("ERR Library {name} already exists")));
            }
        }
        // Remove all replaced libraries first, because a function may move between them.
        for library in restored.libraries() {
            self.uninstall(&library.name);
        }
        restored.libraries().try_for_each(|library| self.install(Library::clone(library)))
    }
}

/// Loads the libraries in a `FUNCTION DUMP` payload.
fn read_payload(payload: &[u8], loader: &mut dyn LibraryLoader) -> Result<Functions> {
    let (_, body) = parse_footer(payload).map_err(|_| BAD_PAYLOAD)?;
    let mut input = Input::new(body);
    input.decompression_budget = DECOMPRESSED_BYTES_MAX;
    let mut restored = Functions::default();
    while !input.is_empty() {
        match input.byte() {
            Ok(FUNCTION) => {}
            Ok(FUNCTION_PRE_GA) => return Err(PRE_GA_FORMAT),
            _ => return Err(NOT_A_FUNCTION),
        }
        let source = input.string().map_err(|error| match error {
            RdbError::TooLarge => TOO_LARGE,
            _ => TRUNCATED,
        })?;
        restored.load(&source, false, loader)?;
    }
    Ok(restored)
}
