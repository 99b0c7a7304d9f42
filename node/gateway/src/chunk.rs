//! Parses commands in chunks, so that the memory of their keys can be prefetched while the first
//! one runs.

use quoris_engine::{Args, PREFETCH_BATCH, PrefetchTarget, PreparedKey};
use quoris_resp::{Limits, Parsed, ProtocolError, Span};
use quoris_shard_api::Reads;

use crate::registry::{Registry, RenamedCommands, ResolvedName};
use crate::session::Input;

/// A parsed command that has not run yet.
#[derive(Default)]
pub(crate) struct ParsedCommand {
    spans: Vec<Span>,
    /// The unquoted arguments of an inline request.
    inline_args: Vec<u8>,
    is_inline: bool,
    /// Its byte range in the input.
    pub(crate) start: usize,
    pub(crate) end: usize,
    /// Its registry index; `None` if the command is unknown or has the wrong arity.
    pub(crate) command_index: Option<u16>,
    pub(crate) prepared: Option<PreparedKey>,
}

impl ParsedCommand {
    #[inline]
    pub(crate) fn args<'a>(&'a self, input: &'a [u8]) -> Args<'a> {
        let bytes = if self.is_inline { &self.inline_args } else { &input[self.start..self.end] };
        Args::new(bytes, &self.spans).with_prepared_key(self.prepared)
    }

    /// Returns the RESP encoding as received, or `None` for an inline request.
    #[inline]
    pub(crate) fn encoded<'a>(&'a self, input: &'a [u8]) -> Option<(&'a [u8], &'a [Span])> {
        (!self.is_inline).then(|| (&input[self.start..self.end], &self.spans[..]))
    }

    /// Undoes `rename-command` by substituting the command's original name. Returns `false` if the
    /// name was disabled or renamed away.
    #[inline(never)]
    fn restore_name(&mut self, renamed: &RenamedCommands, input: &[u8]) -> bool {
        let resolved = renamed.resolve(&self.args(input)[0]);
        if let ResolvedName::Command(name) = resolved {
            if !std::mem::replace(&mut self.is_inline, true) {
                self.inline_args = input[self.start..self.end].to_vec();
            }
            self.spans[0] = Span { start: self.inline_args.len() as u32, len: name.len() as u32 };
            self.inline_args.extend_from_slice(name.as_bytes());
        }
        resolved != ResolvedName::Removed
    }
}

/// Why parsing of a chunk stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParseStop {
    /// The chunk is full; more commands may follow.
    More,
    /// An incomplete command, or the end of the input.
    Incomplete,
    Invalid(ProtocolError),
}

/// Commands that are parsed and prefetched together. All connections of a node share one chunk.
#[derive(Default)]
pub(crate) struct Chunk {
    commands: [ParsedCommand; PREFETCH_BATCH],
    len: usize,
    /// Offset in the input after the last parsed command.
    pub(crate) end: usize,
}

impl Chunk {
    pub(crate) fn parsed(&self) -> &[ParsedCommand] {
        &self.commands[..self.len]
    }

    /// Parses up to `limit` commands, starting at `offset`. With `is_forwarded` they come from a
    /// gateway, which has restored their names and may have added internal commands.
    pub(crate) fn parse(
        &mut self,
        state: &mut Input,
        limits: &Limits,
        (registry, is_forwarded): (&Registry, bool),
        (bytes, offset): (&[u8], usize),
        limit: usize,
    ) -> ParseStop {
        self.len = 0;
        self.end = offset;
        while self.len < limit {
            let command = &mut self.commands[self.len];
            let is_partial = state.parser.is_inside_request();
            if is_partial {
                std::mem::swap(&mut command.spans, &mut state.spans);
            }
            let rest = &bytes[self.end..];
            let parsed =
                state.parser.next(rest, limits, &mut command.spans, &mut command.inline_args);
            let (consumed, is_inline) = match parsed {
                Ok(Parsed::Command { consumed }) => (consumed, false),
                Ok(Parsed::Inline { consumed }) => (consumed, true),
                Ok(Parsed::Empty { consumed }) => {
                    self.end += consumed;
                    continue;
                }
                Ok(Parsed::Incomplete) => {
                    if state.parser.is_inside_request() {
                        std::mem::swap(&mut command.spans, &mut state.spans);
                    }
                    return ParseStop::Incomplete;
                }
                Err(error) => return ParseStop::Invalid(error),
            };
            command.is_inline = is_inline;
            command.start = self.end;
            self.end += consumed;
            command.end = self.end;
            command.prepared = None;
            let exists = registry.renamed.is_empty()
                || is_forwarded
                || command.restore_name(&registry.renamed, bytes);
            let entry = match registry.find(&command.args(bytes)) {
                None if is_forwarded => registry.find_internal(&command.args(bytes)),
                entry => entry.filter(|_| exists),
            };
            command.command_index = entry.map(|entry| entry.command_index);
            self.len += 1;
        }
        ParseStop::More
    }

    /// Computes the slot and hash of each command's first key, and prefetches memory for reads.
    /// Writes are prefetched when they are applied.
    pub(crate) fn prepare(
        &mut self,
        shard: &dyn Reads,
        registry: &Registry,
        input: &[u8],
        db: u16,
    ) {
        let (is_pipeline, hasher) = (self.len > 1, shard.key_hasher());
        let (mut upcoming, mut reads) = ([None; PREFETCH_BATCH], 0);
        for parsed_command in &mut self.commands[..self.len] {
            let Some(command_index) = parsed_command.command_index else { continue };
            let entry = registry.entry(command_index);
            let Some(key_index) = entry.keys.first() else { continue };
            let Some(key) = parsed_command.args(input).try_get(key_index) else { continue };
            parsed_command.prepared = Some(PreparedKey::new(&hasher, key_index, key));
            if is_pipeline && !entry.command.is_write() {
                let group = entry.command.spec.group;
                upcoming[reads] = PrefetchTarget::new(db, group, &parsed_command.args(input));
                reads += 1;
            }
        }
        if reads > 0 {
            shard.prefetch(&upcoming[..reads]);
        }
    }
}
