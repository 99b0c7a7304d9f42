//! The chunks in which `BF.SCANDUMP` and slot migration transfer a filter.
//!
//! The first chunk is a header. Each further one holds consecutive bytes of one layer. A chunk's
//! *cursor* is the offset of its end within the bytes of all layers, plus one, so that of the header
//! is 1. Numbers are little-endian.
//!
//! ```text
//! header   u64 items │ u32 layers │ u32 options │ u32 expansion │ layer …
//! layer    u64 bytes │ u64 bits │ u64 items │ f64 error rate │ f64 bits per item │ u32 hashes │
//!          u64 capacity │ u8 0
//! ```

use alloc::vec::Vec;

use super::{BloomFilter, COUNT_MAX, Layer, Scaling, Shape};

/// Why a chunk was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkError {
    Malformed,
    /// It starts after the last layer.
    Offset,
    /// It extends beyond its layer.
    Length,
}

/// A valid header, whose layers are not allocated yet.
#[derive(Debug)]
pub(crate) struct Header {
    scaling: Scaling,
    /// Each layer and its number of items.
    layers: Vec<(Shape, u64)>,
}

impl Header {
    pub(crate) const CURSOR: u64 = 1;

    pub(crate) fn parse(mut bytes: &[u8]) -> Option<Header> {
        let mut read = |len| {
            let mut word = [0; 8];
            word[..len].copy_from_slice(bytes.split_off(..len)?);
            Some(u64::from_le_bytes(word))
        };
        let (item_count, layer_count) = (read(8)?, read(4)?);
        let scaling = Scaling::from_options(read(4)?, read(4)? as u32)?;
        let mut layers = Vec::new();
        for _ in 0..layer_count.min(COUNT_MAX as u64) {
            let (byte_len, bit_count, len) = (read(8)?, read(8)?, read(8)?);
            let (error_rate, bits_per_item) = (f64::from_bits(read(8)?), f64::from_bits(read(8)?));
            let (hash_count, capacity) = (read(4)?, read(8)?);
            let shape = Shape { capacity, error_rate, bits_per_item, hash_count, bit_count };
            if read(1)? != 0 || !shape.is_valid() || byte_len != bit_count / 8 || len > capacity {
                return None;
            }
            layers.push((shape, len));
        }
        let is_consistent = layer_count > 0
            && layer_count == layers.len() as u64
            && item_count == layers.iter().map(|(_, len)| len).sum::<u64>();
        (is_consistent && bytes.is_empty()).then_some(Header { scaling, layers })
    }

    /// The size of the bit arrays in bytes.
    pub(crate) fn byte_len(&self) -> usize {
        self.layers.iter().map(|(shape, _)| shape.byte_len()).sum()
    }

    /// Returns a filter in which no bit is set.
    pub(crate) fn allocate(&self) -> BloomFilter {
        let layers = self.layers.iter().map(|(shape, len)| Layer::new(*shape, *len));
        BloomFilter { scaling: self.scaling, layers: layers.collect() }
    }
}

impl BloomFilter {
    /// Returns the chunk after the one with `cursor`, and its cursor; `None` after the last. Cursor 0
    /// starts with the header. Other chunks end at the first page boundary after `bytes`.
    pub(crate) fn next_chunk(&self, cursor: u64, bytes: usize) -> Option<(u64, Vec<u8>)> {
        let Some(start) = cursor.checked_sub(1) else {
            return Some((Header::CURSOR, self.header()));
        };
        let (index, offset) = self.locate(start)?;
        let bits = &self.layers[index].bits;
        let mut chunk = Vec::new();
        while chunk.len() < bytes && offset + chunk.len() < bits.byte_len() {
            chunk.extend_from_slice(bits.slice_at(offset + chunk.len()));
        }
        Some((cursor + chunk.len() as u64, chunk))
    }

    /// Stores a chunk other than the header.
    ///
    /// # Errors
    /// Fails without a change unless the chunk lies within one layer.
    pub(crate) fn write_chunk(&mut self, cursor: u64, chunk: &[u8]) -> Result<(), ChunkError> {
        let start = cursor.checked_sub(chunk.len() as u64 + 1).ok_or(ChunkError::Malformed)?;
        let (index, offset) = self.locate(start).ok_or(ChunkError::Offset)?;
        let bits = &mut self.layers[index].bits;
        if chunk.len() > bits.byte_len() - offset {
            return Err(ChunkError::Length);
        }
        bits.write(offset, chunk);
        Ok(())
    }

    /// Returns the layer that has a byte, and the offset within it.
    fn locate(&self, mut offset: u64) -> Option<(usize, usize)> {
        for (index, layer) in self.layers.iter().enumerate() {
            match offset.checked_sub(layer.bits.byte_len() as u64) {
                Some(rest) => offset = rest,
                None => return Some((index, offset as usize)),
            }
        }
        None
    }

    pub(super) fn header(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut write = |len, number: u64| out.extend_from_slice(&number.to_le_bytes()[..len]);
        write(8, self.item_count());
        write(4, self.layers.len() as u64);
        write(4, self.scaling.options());
        write(4, self.scaling.expansion.into());
        for Layer { shape, len, .. } in &self.layers {
            write(8, shape.byte_len() as u64);
            write(8, shape.bit_count);
            write(8, *len);
            write(8, shape.error_rate.to_bits());
            write(8, shape.bits_per_item.to_bits());
            write(4, shape.hash_count);
            write(8, shape.capacity);
            write(1, 0);
        }
        out
    }
}
