//! The encoding of an index in its cache file.
//!
//! The file is a sequence of byte strings. Each is preceded by its length and by a checksum, both
//! little-endian `u64`s. The checksum is seeded with the previous one, so nothing is decoded unless
//! it and everything before it is intact. Only the release that has written a file reads it.

use std::io::{self, Read, Write};

use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

pub(crate) struct CacheWriter<'a> {
    out: &'a mut dyn Write,
    checksum: u64,
}

impl<'a> CacheWriter<'a> {
    pub fn new(out: &'a mut dyn Write) -> Self {
        CacheWriter { out, checksum: 0 }
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum = xxh3_64_with_seed(bytes, self.checksum);
        self.out.write_all(&(bytes.len() as u64).to_le_bytes())?;
        self.out.write_all(&self.checksum.to_le_bytes())?;
        self.out.write_all(bytes)
    }

    /// Writes elements of a fixed size as one string.
    pub fn array<const N: usize>(
        &mut self,
        elements: impl Iterator<Item = [u8; N]>,
    ) -> io::Result<()> {
        self.bytes(elements.collect::<Vec<_>>().as_flattened())
    }

    pub fn integer(&mut self, value: usize) -> io::Result<()> {
        self.bytes(&value.to_le_bytes())
    }

    pub fn option<T>(
        &mut self,
        value: Option<T>,
        write: impl FnOnce(T, &mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        self.integer(value.is_some().into())?;
        value.map_or(Ok(()), |value| write(value, self))
    }
}

pub(crate) struct CacheReader<'a> {
    input: io::Take<&'a mut dyn Read>,
    checksum: u64,
}

impl<'a> CacheReader<'a> {
    /// `len` is that of the file. It bounds what a damaged length can allocate.
    pub fn new(input: &'a mut dyn Read, len: u64) -> Self {
        CacheReader { input: input.take(len), checksum: 0 }
    }

    pub fn bytes(&mut self) -> io::Result<Box<[u8]>> {
        let mut header = [[0; 8]; 2];
        self.input.read_exact(header.as_flattened_mut())?;
        let [len, checksum] = header.map(u64::from_le_bytes);
        if len > self.input.limit() {
            return Err(invalid("it is truncated or damaged"));
        }
        let mut bytes = vec![0; len as usize];
        self.input.read_exact(&mut bytes)?;
        self.checksum = xxh3_64_with_seed(&bytes, self.checksum);
        if self.checksum == checksum { Ok(bytes.into()) } else { Err(invalid("it is damaged")) }
    }

    pub fn array<const N: usize, T, C: FromIterator<T>>(
        &mut self,
        decode: impl FnMut([u8; N]) -> T,
    ) -> io::Result<C> {
        Ok(self.bytes()?.as_chunks().0.iter().copied().map(decode).collect())
    }

    pub fn integer(&mut self) -> io::Result<usize> {
        let bytes = (*self.bytes()?).try_into();
        bytes.map(usize::from_le_bytes).map_err(|_| invalid("it is of another platform"))
    }

    pub fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        (self.integer()? == 1).then(|| read(self)).transpose()
    }
}
