//! The encoding of statistics and parts on the cluster bus.
//!
//! An integer is unsigned LEB128, and a number is a little-endian `f64`. A byte string or a list
//! starts with its length.

use crate::error::{Error, Result};

#[derive(Default)]
pub(crate) struct Encoder(pub Vec<u8>);

impl Encoder {
    pub fn integer(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }

    pub fn number(&mut self, value: f64) {
        self.0.extend(value.to_le_bytes());
    }

    pub fn bytes(&mut self, bytes: &[u8]) {
        self.integer(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    pub fn list<I>(&mut self, items: I, mut encode: impl FnMut(&mut Self, I::Item))
    where
        I: IntoIterator<IntoIter: ExactSizeIterator>,
    {
        let items = items.into_iter();
        self.integer(items.len() as u64);
        items.for_each(|item| encode(self, item));
    }
}

/// All methods fail with [`Error::Malformed`].
pub(crate) struct Decoder<'a>(pub &'a [u8]);

impl<'a> Decoder<'a> {
    /// Runs `decode`, which must consume all of `bytes`.
    pub fn whole<T>(bytes: &'a [u8], decode: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let mut decoder = Decoder(bytes);
        let value = decode(&mut decoder)?;
        if decoder.0.is_empty() { Ok(value) } else { Err(Error::Malformed) }
    }

    #[inline]
    pub fn integer(&mut self) -> Result<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = *self.0.split_off_first().ok_or(Error::Malformed)?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Error::Malformed)
    }

    pub fn number(&mut self) -> Result<f64> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(Error::Malformed)?;
        self.0 = rest;
        Ok(f64::from_le_bytes(*bytes))
    }

    pub fn bytes(&mut self) -> Result<Vec<u8>> {
        let len = self.integer()? as usize;
        self.0.split_off(..len).map(Vec::from).ok_or(Error::Malformed)
    }

    /// `decode` must consume at least one byte, which bounds the length of the list.
    pub fn list<T, C: FromIterator<T>>(
        &mut self,
        mut decode: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<C> {
        (0..self.integer()?).map(|_| decode(self)).collect()
    }
}
