//! Saves the work of indexing for the next start.
//!
//! A cache need not match any state of the keys. Its documents are *unconfirmed* when it is read, and
//! no search finds them. The scan that builds the index then reports every key as usual: one whose
//! fingerprint is unchanged only gets its record, and the others are indexed again.

use std::io::{self, Read, Write};
use std::sync::Arc;

use super::Index;
use crate::cache::{CacheReader, CacheWriter, invalid};
use crate::error::Result;
use crate::segment::Segment;
use crate::work::Work;

/// Its number changes with anything that a cache depends on, such as the division into words.
const FORMAT: &str = concat!("quoris search cache 3 ", env!("CARGO_PKG_VERSION"));

impl Index {
    /// Increases with the work that a newer cache would save.
    pub fn progress(&self) -> u64 {
        self.progress
    }

    /// # Errors
    /// Returns the error of `out`.
    pub fn write_cache(&self, out: &mut dyn Write) -> io::Result<()> {
        let out = &mut CacheWriter::new(out);
        out.bytes(&self.cache_header())?;
        self.vectors.values().try_for_each(|vectors| vectors.write(out))?;
        out.integer(self.segments.len())?;
        self.segments.iter().try_for_each(|segment| segment.write(out))
    }

    /// Returns this index, which must be empty, with the documents of a cache of `len` bytes.
    ///
    /// # Errors
    /// Fails if the cache is damaged, or of another release or definition.
    pub fn read_cache(&self, input: &mut dyn Read, len: u64) -> io::Result<Index> {
        assert!(self.segments.is_empty(), "only an empty index is read");
        let (input, mut index) = (&mut CacheReader::new(input, len), self.clone());
        if *input.bytes()? != self.cache_header() {
            return Err(invalid("it is of another release or index"));
        }
        index.vectors.values_mut().try_for_each(|vectors| Arc::make_mut(vectors).read(input))?;
        for _ in 0..input.integer()? {
            let segment = Segment::read(&self.definition, input)?;
            for (field, vectors) in &mut index.vectors {
                let (vectors, column) = (Arc::make_mut(vectors), segment.vectors(*field));
                segment
                    .present()
                    .iter()
                    .flat_map(|id| column.of(id))
                    .for_each(|id| vectors.mark_used(id));
            }
            index.segments.push(Arc::new(segment));
        }
        index.has_unconfirmed = true;
        Ok(index)
    }

    fn cache_header(&self) -> Vec<u8> {
        let arguments = self.definition.to_arguments();
        let mut header = FORMAT.as_bytes().to_vec();
        quoris_resp::encode_command(&mut header, arguments.iter().map(Vec::as_slice));
        header
    }

    pub(super) fn remove_unconfirmed(&mut self, work: &mut Work<'_>) -> Result {
        for position in 0..self.segments.len() {
            let segment = &self.segments[position];
            let mut hidden = segment.present().clone();
            hidden.subtract(segment.live());
            for id in hidden.iter() {
                work.spend(200)?;
                if self.segments[position].records().get(id).is_none() {
                    self.remove(position, id);
                }
            }
        }
        self.has_unconfirmed = false;
        Ok(())
    }
}
