//! The records of a shard snapshot that precede its first key.
//!
//! Backup tools need a few of them and must not depend on the engine, which writes them. They are
//! RDB records with uncompressed strings: auxiliary fields, function libraries and database sizes.

use quoris_types::colocation::Colocation;

use super::{SnapshotError, SnapshotFile, corrupt};

const FUNCTION: u8 = 0xf5;
const AUXILIARY: u8 = 0xfa;
const DATABASE_SIZES: u8 = 0xfb;
const SELECT_DATABASE: u8 = 0xfe;

/// The metadata of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preamble {
    /// The seed of the shard's hash tables, which is the same in the whole cluster.
    pub hash_seed: [u8; 16],
    /// The migration states of slots: lines of `<state> <job> <attempt> <slot ranges>`.
    pub slot_states: String,
    pub colocation: Colocation,
    /// The version of the cluster's function libraries that the shard has.
    pub functions_version: u64,
    /// The cluster version of the last applied entry; 0 if there is none.
    pub cluster_version: u32,
    /// The number of parts of transactions across shards that the shard has ever logged.
    pub transaction_parts: u64,
    /// The databases that contain keys.
    pub databases: Vec<u16>,
}

impl SnapshotFile {
    /// Reads the preamble. The checksum of the file is not verified.
    ///
    /// # Errors
    /// [`SnapshotError::Io`], [`SnapshotError::Corrupt`].
    pub fn preamble(&self) -> Result<Preamble, SnapshotError> {
        let mut input = Cursor { file: self, offset: self.state_offset };
        let (mut preamble, mut db) = (Preamble::default(), 0);
        loop {
            match input.read_array::<1>()?[0] {
                AUXILIARY => {
                    let (name, value) = (input.read_string()?, input.read_string()?);
                    preamble.set_auxiliary_field(&name, value).ok_or_else(|| input.malformed())?;
                }
                FUNCTION => drop(input.read_string()?),
                SELECT_DATABASE => db = input.read_length()?,
                DATABASE_SIZES => {
                    input.read_length()?;
                    input.read_length()?;
                    preamble.databases.push(db.try_into().map_err(|_| input.malformed())?);
                }
                _ => return Ok(preamble),
            }
        }
    }
}

impl Preamble {
    fn set_auxiliary_field(&mut self, name: &[u8], value: Vec<u8>) -> Option<()> {
        match name {
            b"quoris-hash-seed" => self.hash_seed = value.try_into().ok()?,
            b"quoris-slots" => self.slot_states = String::from_utf8(value).ok()?,
            b"quoris-colocation" => {
                // The progress of a relocation can follow an empty line.
                self.colocation =
                    str::from_utf8(&value).ok()?.split("\n\n").next()?.parse().ok()?;
            }
            b"quoris-functions-version" => {
                self.functions_version = str::from_utf8(&value).ok()?.parse().ok()?;
            }
            b"quoris-transaction-parts" => {
                self.transaction_parts = str::from_utf8(&value).ok()?.parse().ok()?;
            }
            b"quoris-engine-version" => {
                self.cluster_version = str::from_utf8(&value).ok()?.parse().ok()?;
            }
            _ => {}
        }
        Some(())
    }
}

/// Reads RDB-encoded values from a snapshot file.
struct Cursor<'a> {
    file: &'a SnapshotFile,
    offset: u64,
}

impl Cursor<'_> {
    fn malformed(&self) -> SnapshotError {
        corrupt(&self.file.path, &format!("malformed record before byte {}", self.offset))
    }

    fn read_bytes(&mut self, len: u64) -> Result<Vec<u8>, SnapshotError> {
        if len > self.file.len.saturating_sub(self.offset) {
            return Err(self.malformed());
        }
        let mut bytes = vec![0; len as usize];
        self.file.read(&mut bytes, self.offset)?;
        self.offset += len;
        Ok(bytes)
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        Ok(self.read_bytes(N as u64)?.try_into().expect("N bytes were read"))
    }

    fn read_length(&mut self) -> Result<u64, SnapshotError> {
        let [first] = self.read_array()?;
        self.read_length_after(first)
    }

    fn read_length_after(&mut self, first: u8) -> Result<u64, SnapshotError> {
        Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.read_array::<1>()?[0]]).into(),
            0x80 => u32::from_be_bytes(self.read_array()?).into(),
            0x81 => u64::from_be_bytes(self.read_array()?),
            _ => return Err(self.malformed()),
        })
    }

    fn read_string(&mut self) -> Result<Vec<u8>, SnapshotError> {
        let integer: i32 = match self.read_array()? {
            [0xc0] => i8::from_le_bytes(self.read_array()?).into(),
            [0xc1] => i16::from_le_bytes(self.read_array()?).into(),
            [0xc2] => i32::from_le_bytes(self.read_array()?),
            [first] => {
                let len = self.read_length_after(first)?;
                return self.read_bytes(len);
            }
        };
        Ok(integer.to_string().into_bytes())
    }
}
