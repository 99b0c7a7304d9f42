//! Parses commands in chunks, so that the memory of their keys can be prefetched while the first
//! one runs.

use quoris_engine::{AHEAD, Args, Engine, Prepared, Upcoming};
use quoris_resp::{Limits, Parsed, ProtocolError, Span};

use crate::registry::{Meaning, Registry, Renamed};
use crate::session::Input;

/// A parsed command that has not run yet.
#[derive(Default)]
pub(crate) struct Found {
    spans: Vec<Span>,
    /// The unquoted arguments of an inline request.
    words: Vec<u8>,
    is_inline: bool,
    /// Its byte range in the input.
    pub(super) start: usize,
    pub(super) end: usize,
    /// Its registry index; `None` if the command is unknown or has the wrong arity.
    pub(super) number: Option<u16>,
    pub(super) prepared: Option<Prepared>,
}

impl Found {
    #[inline]
    pub(super) fn args<'a>(&'a self, input: &'a [u8]) -> Args<'a> {
        let bytes = if self.is_inline { &self.words } else { &input[self.start..self.end] };
        Args::new(bytes, &self.spans).prepared(self.prepared)
    }

    /// Returns the RESP encoding as received, or `None` for an inline request.
    #[inline]
    pub(super) fn encoded<'a>(&'a self, input: &'a [u8]) -> Option<(&'a [u8], &'a [Span])> {
        (!self.is_inline).then(|| (&input[self.start..self.end], &self.spans[..]))
    }

    /// Undoes `rename-command` by substituting the command's original name. Returns `false` if the
    /// name was disabled or renamed away.
    #[inline(never)]
    fn restore_name(&mut self, renamed: &Renamed, input: &[u8]) -> bool {
        let meaning = renamed.meaning(&self.args(input)[0]);
        if let Meaning::Command(name) = meaning {
            if !std::mem::replace(&mut self.is_inline, true) {
                self.words = input[self.start..self.end].to_vec();
            }
            self.spans[0] = Span { start: self.words.len() as u32, len: name.len() as u32 };
            self.words.extend_from_slice(name.as_bytes());
        }
        meaning != Meaning::Nothing
    }
}

/// Why parsing of a chunk stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tail {
    /// The chunk is full; more commands may follow.
    More,
    /// An incomplete command, or the end of the input.
    Incomplete,
    Broken(ProtocolError),
}

/// Commands that are parsed and prefetched together. All connections of a node share one chunk.
#[derive(Default)]
pub(crate) struct Chunk {
    places: [Found; AHEAD],
    len: usize,
    /// Offset in the input after the last parsed command.
    pub(super) end: usize,
}

impl Chunk {
    pub(super) fn found(&self) -> &[Found] {
        &self.places[..self.len]
    }

    /// Parses up to `limit` commands, starting at offset `from`.
    pub(super) fn parse(
        &mut self,
        state: &mut Input,
        limits: &Limits,
        registry: &Registry,
        (bytes, from): (&[u8], usize),
        most: usize,
    ) -> Tail {
        self.len = 0;
        self.end = from;
        while self.len < most {
            let place = &mut self.places[self.len];
            let begun = state.parser.is_inside_request();
            if begun {
                std::mem::swap(&mut place.spans, &mut state.spans);
            }
            let rest = &bytes[self.end..];
            let parsed = state.parser.next(rest, limits, &mut place.spans, &mut place.words);
            let (consumed, is_inline) = match parsed {
                Ok(Parsed::Command { consumed }) => (consumed, false),
                Ok(Parsed::Inline { consumed }) => (consumed, true),
                Ok(Parsed::Nothing { consumed }) => {
                    self.end += consumed;
                    continue;
                }
                Ok(Parsed::Incomplete) => {
                    if state.parser.is_inside_request() {
                        std::mem::swap(&mut place.spans, &mut state.spans);
                    }
                    return Tail::Incomplete;
                }
                Err(error) => return Tail::Broken(error),
            };
            place.is_inline = is_inline;
            place.start = self.end;
            self.end += consumed;
            place.end = self.end;
            place.prepared = None;
            let exists =
                registry.renamed.is_empty() || place.restore_name(&registry.renamed, bytes);
            let entry = registry.find(&place.args(bytes)).filter(|_| exists);
            place.number = entry.map(|entry| entry.number);
            self.len += 1;
        }
        Tail::More
    }

    /// Computes the slot and hash of each command's first key, and prefetches memory for reads.
    /// Writes are prefetched when they are applied.
    pub(super) fn prepare(&mut self, engine: &Engine, registry: &Registry, input: &[u8], db: u16) {
        let is_pipeline = self.len > 1;
        let (mut upcoming, mut reads) = ([None; AHEAD], 0);
        for found in &mut self.places[..self.len] {
            let Some(number) = found.number else { continue };
            let entry = registry.entry(number);
            let Some(word) = entry.keys.first() else { continue };
            let Some(key) = found.args(input).try_get(word) else { continue };
            found.prepared = Some(engine.prepare(word, key));
            if is_pipeline && !entry.command.writes() {
                let group = entry.command.spec.group;
                upcoming[reads] = Upcoming::new(db, group, &found.args(input));
                reads += 1;
            }
        }
        if reads > 0 {
            engine.prefetch(&upcoming[..reads]);
        }
    }
}
