//! Reads a [`CommandList`](super::CommandList) in batches whose keys are
//! [prefetched](crate::apply::prefetch).

use alloc::vec::Vec;
use core::ops::Range;

use quoris_resp::{Protocol, Span};

use crate::apply::engine::Engine;
use crate::apply::prefetch::PrefetchTarget;
use crate::command::list::{Decoder, PartCommand};
use crate::command::{Args, Command, PreparedKey};
use crate::types::PREFETCH_BATCH;

/// The commands of a list that are about to access the keyspace.
pub struct ListReader<'a> {
    decoder: Decoder<'a>,
    batch: Vec<Parsed<'a>>,
    /// The index of the next command in `batch`.
    position: usize,
    spans: Vec<Span>,
}

struct Parsed<'a> {
    command: Option<&'static Command>,
    db: u16,
    protocol: Protocol,
    bytes: &'a [u8],
    /// Its range in [`ListReader::spans`].
    spans: Range<usize>,
    prepared: Option<PreparedKey>,
}

impl<'a> ListReader<'a> {
    pub fn new(commands: &'a [u8]) -> Self {
        let (batch, spans) = (Vec::with_capacity(PREFETCH_BATCH), Vec::new());
        ListReader { decoder: Decoder::new(commands), batch, position: 0, spans }
    }

    /// Returns the next request, and its command unless `engine` does not know it.
    #[inline]
    pub fn next(&mut self, engine: &Engine) -> Option<(PartCommand<'_>, Option<&'static Command>)> {
        if self.position == self.batch.len() {
            self.read_batch(engine);
        }
        let parsed = self.batch.get(self.position)?;
        self.position += 1;
        let Parsed { command, db, protocol, .. } = *parsed;
        Some((PartCommand { db, protocol, args: self.args(parsed) }, command))
    }

    fn args(&self, parsed: &Parsed<'a>) -> Args<'_> {
        Args::new(parsed.bytes, &self.spans[parsed.spans.clone()])
            .with_prepared_key(parsed.prepared)
    }

    fn read_batch(&mut self, engine: &Engine) {
        self.batch.clear();
        self.spans.clear();
        self.position = 0;
        while self.batch.len() < PREFETCH_BATCH
            && let Some(PartCommand { db, protocol, args }) = self.decoder.next()
        {
            let command = engine.resolve(&args);
            let prepared = command.and_then(|it| engine.prepare_first_key(it, &args));
            let (first, (bytes, spans)) = (self.spans.len(), &self.decoder.last);
            self.spans.extend_from_slice(spans);
            let spans = first..self.spans.len();
            self.batch.push(Parsed { command, db, protocol, bytes, spans, prepared });
        }
        if self.batch.len() > 1 {
            let mut targets = [None; PREFETCH_BATCH];
            for (it, target) in self.batch.iter().zip(&mut targets) {
                let Some(command) = it.command else { continue };
                *target =
                    PrefetchTarget::new(it.db, command.spec.group, it.prepared, || self.args(it));
            }
            engine.prefetch(&targets);
        }
    }
}
