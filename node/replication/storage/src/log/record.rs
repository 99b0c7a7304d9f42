//! Log records and their encoding.

use bytes::{Buf as _, Bytes};
use quoris_types::{LogIndex, Term};

use crate::frame::{self, FramePosition};

/// Bytes of a record's body before its payload.
pub(super) const FIXED_BODY_BYTES: usize = 41;

/// Bytes that a record takes on disk beside its payload.
pub(super) const OVERHEAD_BYTES: usize = frame::HEADER_BYTES + FIXED_BODY_BYTES;

/// The largest payload that the length field can express.
pub(super) const PAYLOAD_BYTES_MAX: usize = u32::MAX as usize - FIXED_BODY_BYTES;

/// The time, seed and engine version that the leader chose for an entry. All replicas apply the
/// entry with them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The leader's clock, milliseconds since 1970.
    pub now_ms: u64,
    /// Seed of every random choice in the entry.
    pub seed: u64,
    /// The engine version whose behavior the entry requires.
    pub engine_version: u32,
}

/// The type of a Raft entry. The numbers are those of the file format, and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// A leader's no-op.
    Blank = 1,
    /// Commands of clients.
    Batch = 2,
    /// A change of the group's members.
    Membership = 3,
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Position in the log; each record's is one more than its predecessor's.
    pub index: LogIndex,
    /// Term of the leader that made it.
    pub term: Term,
    pub kind: RecordKind,
    /// Time and randomness of the entry.
    pub stamp: Stamp,
    /// Opaque to this crate.
    pub payload: Bytes,
}

impl Record {
    /// Bytes that the record takes on disk.
    pub fn disk_bytes(&self) -> u64 {
        (OVERHEAD_BYTES + self.payload.len()) as u64
    }
}

/// The kind of a record that discards all entries from its index on.
const TRUNCATE: u8 = 4;

/// All fields of a record except its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHeader {
    /// `None` for a truncate record.
    pub kind: Option<RecordKind>,
    pub term: Term,
    pub index: LogIndex,
    pub stamp: Stamp,
}

impl RecordHeader {
    /// The header of a truncate record, which has neither term, stamp nor payload.
    pub fn truncation(first_removed: LogIndex) -> RecordHeader {
        RecordHeader { kind: None, term: Term(0), index: first_removed, stamp: Stamp::default() }
    }

    /// The header of an entry.
    pub fn from_record(record: &Record) -> RecordHeader {
        let Record { index, term, kind, stamp, .. } = *record;
        RecordHeader { kind: Some(kind), term, index, stamp }
    }

    /// Builds the entry with this header. Returns `None` for a truncate record.
    pub fn into_record(self, payload: &[u8]) -> Option<Record> {
        let RecordHeader { kind, term, index, stamp } = self;
        let payload = Bytes::copy_from_slice(payload);
        Some(Record { index, term, kind: kind?, stamp, payload })
    }
}

/// Appends the record's frame to `buffer`. `position` is where it will be written, and `unsynced`
/// is the number of bytes before it that no completed sync covers.
pub(super) fn encode(
    buffer: &mut Vec<u8>,
    header: &RecordHeader,
    payload: &[u8],
    position: FramePosition,
    unsynced: u64,
) {
    let start = buffer.len();
    buffer.extend_from_slice(&encode_header(header, payload.len(), unsynced));
    buffer.extend_from_slice(payload);
    frame::finish(buffer, start, position);
}

/// Encodes the part of a frame before the payload, without the checksum.
pub(super) fn encode_header(
    header: &RecordHeader,
    payload_bytes: usize,
    unsynced: u64,
) -> [u8; OVERHEAD_BYTES] {
    assert!(payload_bytes <= PAYLOAD_BYTES_MAX, "the payload size is checked before encoding");
    let mut bytes = [0; OVERHEAD_BYTES];
    bytes[..4].copy_from_slice(&frame::encode_length(FIXED_BODY_BYTES + payload_bytes));
    let body = &mut bytes[frame::HEADER_BYTES..];
    body[0] = header.kind.map_or(TRUNCATE, |kind| kind as u8);
    body[1..9].copy_from_slice(&header.term.0.to_le_bytes());
    body[9..17].copy_from_slice(&header.index.0.to_le_bytes());
    body[17..25].copy_from_slice(&header.stamp.now_ms.to_le_bytes());
    body[25..33].copy_from_slice(&header.stamp.seed.to_le_bytes());
    body[33..37].copy_from_slice(&header.stamp.engine_version.to_le_bytes());
    let unsynced = u32::try_from(unsynced).unwrap_or(u32::MAX);
    body[37..41].copy_from_slice(&unsynced.to_le_bytes());
    bytes
}

/// Returns the offset up to which the segment was known to be synced when the record at `offset`
/// was written, or 0 if not even the header was.
pub(super) fn synced_before(body: &[u8], offset: u64) -> u64 {
    let unsynced = body.get(37..41).map_or(u32::MAX, |mut bytes| bytes.get_u32_le());
    if unsynced == u32::MAX { 0 } else { offset.saturating_sub(u64::from(unsynced)) }
}

/// Decodes the body of a frame. The error describes the defect.
pub(super) fn decode(body: &[u8]) -> Result<(RecordHeader, &[u8]), &'static str> {
    let (mut fixed, payload) =
        body.split_at_checked(FIXED_BODY_BYTES).ok_or("it is too short for a record")?;
    let kind = match fixed.get_u8() {
        1 => Some(RecordKind::Blank),
        2 => Some(RecordKind::Batch),
        3 => Some(RecordKind::Membership),
        TRUNCATE => None,
        _ => return Err("its kind is unknown to this version"),
    };
    let (term, index) = (Term(fixed.get_u64_le()), LogIndex(fixed.get_u64_le()));
    let (now_ms, seed) = (fixed.get_u64_le(), fixed.get_u64_le());
    let stamp = Stamp { now_ms, seed, engine_version: fixed.get_u32_le() };
    Ok((RecordHeader { kind, term, index, stamp }, payload))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::disk::{Disk, MemoryDisk, OpenMode};
    use crate::frame::{ReadStep, Reader};

    fn records() -> impl Strategy<Value = Vec<Record>> {
        let kind = prop_oneof![
            Just(RecordKind::Blank),
            Just(RecordKind::Batch),
            Just(RecordKind::Membership)
        ];
        let stamp = any::<(u64, u64, u32)>().prop_map(|(now_ms, seed, engine_version)| Stamp {
            now_ms,
            seed,
            engine_version,
        });
        let payload = prop::collection::vec(any::<u8>(), 0..300);
        let record = (any::<u64>(), any::<u64>(), kind, stamp, payload).prop_map(
            |(index, term, kind, stamp, payload)| Record {
                index: LogIndex(index),
                term: Term(term),
                kind,
                stamp,
                payload: payload.into(),
            },
        );
        prop::collection::vec(record, 0..8)
    }

    fn encode_all(records: &[Record], file: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        for record in records {
            let position = FramePosition { file_number: file, offset: bytes.len() as u64 };
            encode(&mut bytes, &RecordHeader::from_record(record), &record.payload, position, 6);
        }
        bytes
    }

    /// The records before the first bad byte, and whether there is one.
    fn decode_all(bytes: &[u8], file: u64) -> (Vec<Record>, bool) {
        let disk = MemoryDisk::new();
        let path = std::path::Path::new("/file");
        disk.create_dir_all(std::path::Path::new("/")).unwrap();
        let handle = disk.open(path, OpenMode::CreateNew).unwrap();
        handle.write_all_at(bytes, 0).unwrap();
        let mut reader = Reader::new(handle.as_ref(), file, 0, bytes.len() as u64);
        let mut records = Vec::new();
        loop {
            match reader.next().unwrap() {
                ReadStep::Frame { body, .. } => {
                    let (header, payload) = decode(body).unwrap();
                    records.push(header.into_record(payload).unwrap());
                }
                ReadStep::End => return (records, false),
                ReadStep::Invalid(_) => return (records, true),
            }
        }
    }

    proptest! {
        #[test]
        fn records_round_trip(records in records(), file in any::<u64>()) {
            let bytes = encode_all(&records, file);
            let disk_bytes: u64 = records.iter().map(Record::disk_bytes).sum();
            prop_assert_eq!(disk_bytes, bytes.len() as u64);
            prop_assert_eq!(decode_all(&bytes, file), (records, false));
        }

        #[test]
        fn corruption_or_truncation_is_detected_at_its_record(
            records in records(),
            offset in any::<prop::sample::Index>(),
            bit in 0..8u32,
        ) {
            let bytes = encode_all(&records, 3);
            prop_assume!(!bytes.is_empty());
            let offset = offset.index(bytes.len());
            let mut end = 0;
            let intact = records.iter().take_while(|record| {
                end += record.disk_bytes() as usize;
                end <= offset
            });
            let intact: Vec<Record> = intact.cloned().collect();
            let on_boundary = intact.iter().map(Record::disk_bytes).sum::<u64>() == offset as u64;
            prop_assert_eq!(decode_all(&bytes[..offset], 3), (intact.clone(), !on_boundary));
            let mut changed = bytes;
            changed[offset] ^= 1 << bit;
            prop_assert_eq!(decode_all(&changed, 3), (intact, true));
        }

        #[test]
        fn record_is_valid_only_at_its_own_position(records in records(), shift in 1..9usize) {
            prop_assume!(!records.is_empty());
            let bytes = encode_all(&records, 3);
            prop_assert_eq!(decode_all(&bytes, 4), (vec![], true));
            let next = records[0].disk_bytes() as usize;
            if records.len() > 1 {
                prop_assert_eq!(decode_all(&bytes[next..], 3), (vec![], true));
            }
            let moved = [vec![1; shift], bytes].concat();
            prop_assert!(decode_all(&moved, 3).0.is_empty());
        }
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let record = Record {
            index: LogIndex(2),
            term: Term(1),
            kind: RecordKind::Batch,
            stamp: Stamp { now_ms: 3, seed: 4, engine_version: 5 },
            payload: Bytes::from_static(b"*1\r\n$4\r\nPING\r\n"),
        };
        let bytes = encode_all(&[record], 0);
        let fixed = [
            &[55, 0, 0, 0][..],
            &bytes[4..8],
            &[2],
            &1u64.to_le_bytes(),
            &2u64.to_le_bytes(),
            &3u64.to_le_bytes(),
            &4u64.to_le_bytes(),
            &5u32.to_le_bytes(),
            &6u32.to_le_bytes(),
            b"*1\r\n$4\r\nPING\r\n",
        ];
        assert_eq!(bytes, fixed.concat());
        // CRC32C of 16 zero bytes (sequence 0, offset 0), the length and the body,
        // computed by another program.
        assert_eq!(bytes[4..8], 0x0852_75b9u32.to_le_bytes());
        let kinds = [RecordKind::Blank, RecordKind::Batch, RecordKind::Membership];
        assert_eq!((kinds.map(|kind| kind as u8), TRUNCATE), ([1, 2, 3], 4));
    }
}
