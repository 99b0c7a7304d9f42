//! Checks that a snapshot decodes while it is being written, without keeping its keys.

use alloc::vec::Vec;

use super::Loader;
use crate::keyspace::rdb::{END, Format, Input, RdbError, Record, load_value};
use crate::keyspace::{KeyHasher, ValueBuilder};

/// Runs the decoders of [`Loader`] on the output of [`crate::Engine::write_snapshot`] and drops
/// each value at once, so that it needs memory for one value only.
#[derive(Debug)]
pub struct SnapshotChecker {
    /// The chunks since the last record boundary.
    partial: Vec<u8>,
    partial_bytes_max: usize,
    /// The current record has outgrown `partial_bytes_max`.
    is_skipping: bool,
    builder: ValueBuilder,
    /// Receives the auxiliary fields.
    metadata_loader: Loader,
}

impl SnapshotChecker {
    /// A checker that skips a record if it would have to buffer more than `buffer_bytes` for it.
    pub fn new(buffer_bytes: usize) -> Self {
        SnapshotChecker {
            partial: Vec::new(),
            partial_bytes_max: buffer_bytes,
            is_skipping: false,
            builder: ValueBuilder::new(&KeyHasher::new([0x5a; 16])),
            metadata_loader: Loader::headerless(),
        }
    }

    /// Checks the next chunk. `is_inside_record` is what [`crate::Engine::is_inside_record`]
    /// returned after it. A record that spans chunks must end at the end of a chunk.
    ///
    /// # Errors
    /// The error that loading the snapshot would give.
    pub fn push(&mut self, chunk: &[u8], is_inside_record: bool) -> Result<(), RdbError> {
        if self.is_skipping {
            self.is_skipping = is_inside_record;
            return Ok(());
        }
        if self.partial.is_empty() {
            let rest = self.decode(chunk, is_inside_record)?;
            self.partial.extend_from_slice(rest);
        } else if self.partial.len() + chunk.len() > self.partial_bytes_max {
            (self.partial, self.is_skipping) = (Vec::new(), is_inside_record);
        } else {
            self.partial.extend_from_slice(chunk);
            if !is_inside_record {
                let records = core::mem::take(&mut self.partial);
                self.decode(&records, false)?;
            }
        }
        Ok(())
    }

    /// Decodes the complete records in `bytes` and returns the incomplete last one.
    fn decode<'b>(
        &mut self,
        bytes: &'b [u8],
        may_be_truncated: bool,
    ) -> Result<&'b [u8], RdbError> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let mut input = Input::new(rest);
            let is_auxiliary =
                Record::read(Format::NATIVE, &mut input).and_then(|record| match record {
                    Record::Entry { kind, .. } => {
                        load_value(kind, &mut input, &self.builder).map(|_| false)
                    }
                    other => Ok(matches!(other, Record::Auxiliary { .. })),
                });
            let (record, tail) = rest.split_at(rest.len() - input.len());
            match is_auxiliary {
                Ok(true) => self.metadata_loader.push(record)?,
                Ok(false) => {}
                Err(RdbError::Truncated) if may_be_truncated => break,
                Err(error) => return Err(error),
            }
            rest = tail;
        }
        Ok(rest)
    }

    /// Checks the metadata. Call it after the last chunk.
    ///
    /// # Errors
    /// See [`SnapshotChecker::push`].
    pub fn finish(mut self) -> Result<(), RdbError> {
        self.metadata_loader.push(&[END])?;
        self.metadata_loader.finish().map(drop)
    }
}
