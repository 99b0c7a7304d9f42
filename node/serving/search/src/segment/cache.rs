//! A segment in the [cache file](crate::cache): its tables, and which of its documents are live.

use std::io::Result;
use std::sync::Arc;

use quoris_types::Slot;

use super::packed::{Packed, Strings};
use super::{Column, Columns, Dictionary, Envelope, Facts, Segment, Tables};
use crate::bit_set::BitSet;
use crate::cache::{CacheReader, CacheWriter};
use crate::definition::Definition;
use crate::vector::VectorId;

impl Segment {
    pub fn write(&self, out: &mut CacheWriter<'_>) -> Result<()> {
        let Tables { keys, lengths, facts, words, stems, tags, columns, .. } = &*self.tables;
        keys.write(out)?;
        out.array(lengths.iter().map(|length| length.to_le_bytes()))?;
        out.array(facts.iter().map(|facts| facts.fingerprint))?;
        let numbers =
            |it: &Facts| [it.slot.number().into(), it.greatest_frequency.to_bits(), it.size];
        out.array(facts.iter().flat_map(numbers).map(u32::to_le_bytes))?;
        words.write(out)?;
        stems.write(out)?;
        tags.write(out)?;
        for Columns { numbers, fingerprints, envelopes } in columns {
            out.option(numbers.as_ref(), |column, out| column.write(u64::to_le_bytes, out))?;
            out.option(fingerprints.as_ref(), |column, out| column.write(|bytes| bytes, out))?;
            out.option(envelopes.as_ref(), |column, out| column.write(Envelope::to_bytes, out))?;
        }
        for (_, column) in &*self.vectors {
            column.write(VectorId::to_le_bytes, out)?;
        }
        out.array(self.live.iter().map(u32::to_le_bytes))
    }

    /// The documents that were live are present, and have no records.
    pub fn read(definition: &Definition, input: &mut CacheReader<'_>) -> Result<Self> {
        let (keys, lengths) = (Strings::read(input)?, input.array(f32::from_le_bytes)?);
        let fingerprints: Vec<_> = input.array(|bytes| bytes)?;
        let numbers: Vec<_> = input.array(u32::from_le_bytes)?;
        let facts = fingerprints.into_iter().zip(numbers.as_chunks().0);
        let facts = facts.map(|(fingerprint, &[slot, frequency, size])| Facts {
            fingerprint,
            slot: Slot::new(slot as u16).expect("a slot was written"),
            greatest_frequency: f32::from_bits(frequency),
            size,
        });
        let (words, stems, tags) =
            (Dictionary::read(input)?, Strings::read(input)?, Dictionary::read(input)?);
        let columns = definition.fields.iter().map(|_| {
            Ok(Columns {
                numbers: input
                    .option(|input| Column::read(u64::from_le_bytes, input).map(Box::new))?,
                fingerprints: input
                    .option(|input| Column::read(|bytes| bytes, input).map(Box::new))?,
                envelopes: input
                    .option(|input| Column::read(Envelope::from_bytes, input).map(Box::new))?,
            })
        });
        let (facts, columns) = (facts.collect(), columns.collect::<Result<_>>()?);
        let tables =
            Tables { keys, lengths, facts, words, stems, tags, columns, slots: None, size: 0 };
        let vectors = definition
            .vector_fields()
            .map(|(field, _)| Ok((field, Arc::new(Column::read(VectorId::from_le_bytes, input)?))));
        let vectors = vectors.collect::<Result<_>>()?;
        let (present, records) = (input.array(u32::from_le_bytes)?, vec![None; tables.len()]);
        Ok(Segment::new(
            Arc::new(tables.summarized()),
            vectors,
            present,
            BitSet::default(),
            records,
        ))
    }
}

impl Packed {
    fn write(&self, out: &mut CacheWriter<'_>) -> Result<()> {
        out.integer(self.width.into())?;
        out.bytes(&self.bytes)
    }

    fn read(input: &mut CacheReader<'_>) -> Result<Self> {
        Ok(Packed { width: input.integer()? as u8, bytes: input.bytes()? })
    }
}

impl Strings {
    fn write(&self, out: &mut CacheWriter<'_>) -> Result<()> {
        out.integer(self.len)?;
        out.bytes(&self.bytes)?;
        self.bounds.write(out)
    }

    fn read(input: &mut CacheReader<'_>) -> Result<Self> {
        Ok(Strings { len: input.integer()?, bytes: input.bytes()?, bounds: Packed::read(input)? })
    }
}

impl Dictionary {
    fn write(&self, out: &mut CacheWriter<'_>) -> Result<()> {
        self.terms.write(out)?;
        self.offsets.write(out)?;
        out.bytes(&self.bytes)?;
        out.integer(self.documents)?;
        out.integer(self.records)
    }

    fn read(input: &mut CacheReader<'_>) -> Result<Self> {
        Ok(Dictionary {
            terms: Strings::read(input)?,
            offsets: Packed::read(input)?,
            bytes: input.bytes()?,
            documents: input.integer()?,
            records: input.integer()?,
        })
    }
}

impl<T: Copy> Column<T> {
    fn write<const N: usize>(
        &self,
        encode: fn(T) -> [u8; N],
        out: &mut CacheWriter<'_>,
    ) -> Result<()> {
        out.array(self.values.iter().copied().map(encode))?;
        out.option(self.starts.as_ref(), Packed::write)?;
        self.ordinals.write(out)?;
        self.document_starts.write(out)?;
        self.documents.write(out)
    }

    fn read<const N: usize>(decode: fn([u8; N]) -> T, input: &mut CacheReader<'_>) -> Result<Self> {
        Ok(Column {
            values: input.array(decode)?,
            starts: input.option(Packed::read)?,
            ordinals: Packed::read(input)?,
            document_starts: Packed::read(input)?,
            documents: Packed::read(input)?,
        })
    }
}
