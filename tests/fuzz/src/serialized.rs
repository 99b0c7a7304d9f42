//! The decoders of `RESTORE` payloads, RDB files and migration chunks. They reject an input or
//! yield values that commands can use and that can be saved and loaded again, and they do not
//! allocate for data that is only announced.

use std::cell::RefCell;
use std::collections::BTreeMap;

use quoris_engine::SlotSet;
use quoris_engine::snapshot::{Loader, RdbToCommands};
use quoris_engine::{Engine, RdbError, Seeds, Slot, WorkBudget};
use quoris_resp::Reply;
use quoris_types::CRC64;

use crate::payload::{FOOTER_BYTES, with_footer};
use crate::replica::{Client, DATABASES, Replica, assert_same_state, escape, parse};
use crate::{commands, read_ends, read_files, with_memory_limit, words};

/// The allocation limit for loading a small file. Most of it is for empty databases, of which a
/// file can declare 65,535.
const FILE_BYTES_MAX: usize = 32 << 20;
/// The newest RDB version of Redis, which has all value types.
const RDB_VERSION: u16 = 17;
/// The RDB type of JSON documents, Bloom filters and suggestion dictionaries.
const MODULE: u8 = 7;
const JOB: [u8; 20] = [7; 20];
const JOB_HEX: &str = "0707070707070707070707070707070707070707";

/// For each type, commands that read and modify the whole value at `k`.
const COMMANDS_BY_TYPE: [(&str, &str); 9] = [
    ("string", "PFCOUNT k,PFADD k x,PFMERGE k k,BITCOUNT k,INCRBYFLOAT k 1,APPEND k x"),
    ("list", "LRANGE k 0 -1,LPOS k 1 RANK -1,LSET k -1 x,LINSERT k BEFORE x y,LREM k 0 a,LPOP k"),
    ("set", "SMEMBERS k,SSCAN k 0,SISMEMBER k 1,SADD k 7,SADD k x,SEXPIRE k 9 MEMBERS 1 x,SPOP k"),
    ("zset", "ZRANGE k 0 -1 WITHSCORES,ZLEXCOUNT k - +,ZINCRBY k 1 a,ZRANK k a,ZPOPMIN k"),
    ("hash", "HGETALL k,HTTL k FIELDS 1 a,HSET k x 1,HEXPIRE k 9 FIELDS 1 x,HDEL k a,HRANDFIELD k"),
    ("ReJSON-RL", "JSON.GET k $..*,JSON.RESP k,JSON.ARRAPPEND k $..* 1,JSON.DEL k $.*"),
    (
        "MBbloom--",
        "BF.INFO k,BF.DEBUG k,BF.SCANDUMP k 0,BF.SCANDUMP k 1,BF.MEXISTS k a b,BF.MADD k a b c",
    ),
    ("trietype0", "FT.SUGGET k é FUZZY WITHPAYLOADS,FT.SUGADD k a 1 INCR,FT.SUGDEL k a"),
    (
        "stream",
        "XINFO STREAM k FULL,XINFO GROUPS k,XINFO CONSUMERS k g,XREVRANGE k + -,XADD k * f v,\
         XPENDING k g - + 9,XREADGROUP GROUP g c STREAMS k >,XREADGROUP GROUP g c STREAMS k 0,\
         XAUTOCLAIM k g d 0 0,XDEL k 1-1,XGROUP DELCONSUMER k g d,XTRIM k MAXLEN 1",
    ),
];

/// Runs the commands for the type of `key`, with a `DUMP` round trip of a copy before and of the
/// value afterwards.
fn exercise(replica: &mut Replica, key: &[u8]) {
    let copy = [key, b"-copy"].concat();
    replica.call(&[b"COPY", key, &copy]);
    replica.assert_dump_round_trip(&copy);
    replica.call(&[b"DEL", &copy[..]]);
    let reply = parse(&replica.call(&[b"TYPE", key]));
    let commands = COMMANDS_BY_TYPE.iter().filter(|(name, _)| reply.as_str() == Some(name));
    for line in commands.flat_map(|(_, lines)| lines.split(',')) {
        let substitute = |word: Vec<u8>| if word == b"k" { key.to_vec() } else { word };
        replica.call(&words(line.as_bytes()).into_iter().map(substitute).collect::<Vec<_>>());
    }
    replica.assert_dump_round_trip(key);
}

/// The input is a payload without its checksum.
pub fn check_restore(input: &[u8]) -> bool {
    thread_local! {
        /// Creating the slot tables of a database takes much longer than decoding a payload.
        static REPLICA: RefCell<Replica> = RefCell::default();
    }
    let Some((value, version)) = input.split_last_chunk::<2>() else { return false };
    let payload = with_footer(value.to_vec(), u16::from_le_bytes(*version));
    REPLICA.with_borrow_mut(|replica| {
        replica.client = Client::default();
        let is_accepted = replica.call(&[b"RESTORE", &b"k"[..], b"0", &payload]) == b"+OK\r\n";
        if is_accepted {
            exercise(replica, b"k");
        }
        let deleted = replica.call_line("DEL k");
        assert!(is_accepted || deleted == b":0\r\n", "a rejected payload has created the key");
        is_accepted
    })
}

/// The input is a file. Its last eight bytes give the sizes of the reads, and are replaced by the
/// checksum.
///
/// The result must not depend on the reads. A file that loads must also convert to `RESTORE`
/// commands that succeed, because `REPLICAOF` and imports depend on that.
pub fn check_rdb(input: &[u8]) -> bool {
    let Some((body, pattern)) = input.split_last_chunk::<8>() else { return false };
    let mut file = body.to_vec();
    if !matches!(body.strip_prefix(b"REDIS000"), Some([..b'5', ..])) {
        file.extend(CRC64.checksum(body).to_le_bytes());
    }
    let (requests, converted) = with_memory_limit(FILE_BYTES_MAX, || convert(&file));
    let is_high_database = |request: &Vec<Vec<u8>>| {
        request[0] == b"SELECT" && quoris_resp::parse_i64(&request[1]) >= Some(DATABASES.into())
    };
    // The loader deliberately reserves up to 512 MiB for a string that has not arrived completely.
    if converted == Err(RdbError::Truncated) || requests.iter().any(is_high_database) {
        return false;
    }
    let whole = with_memory_limit(FILE_BYTES_MAX, || load(&file, &[file.len()]));
    let split = with_memory_limit(FILE_BYTES_MAX, || load(&file, &read_ends(file.len(), pattern)));
    let mut replica = match (whole, split) {
        (Err(_), Err(_)) => return false,
        (Ok(whole), Ok(split)) => {
            assert_same_state(&whole, &split);
            Replica::new(split)
        }
        (whole, split) => panic!("{:?} in one read, {:?} in several", whole.err(), split.err()),
    };
    assert_eq!(converted, Ok(()));
    replica.assert_snapshot_round_trip();
    replica.keys().iter().for_each(|key| exercise(&mut replica, key));
    for request in requests.iter().filter(|request| request[0] == b"RESTORE") {
        let reply = replica.call(request);
        // The file may have slots that are not served, and values that exceed the budget.
        assert!(!reply.starts_with(b"-ERR"), "RESTORE: {}", escape(&reply));
    }
    true
}

fn load(file: &[u8], read_ends: &[usize]) -> Result<Engine, RdbError> {
    let (mut loader, mut start) = (Loader::for_rdb_file(Seeds { hash: [1; 16] }), 0);
    for &end in read_ends {
        loader.push(&file[start..end])?;
        start = end;
    }
    loader.finish()
}

/// Returns the requests for the records before the first error, and that error.
fn convert(file: &[u8]) -> (Vec<Vec<Vec<u8>>>, Result<(), RdbError>) {
    let (mut converter, mut encoded) = (RdbToCommands::default(), Vec::new());
    let result = converter.push(file, &mut encoded).and_then(|_| converter.finish(&mut encoded));
    let (mut requests, mut rest) = (Vec::new(), &encoded[..]);
    while let Ok(Some((Reply::Array(args), len))) = Reply::parse(rest) {
        requests.push(args.iter().filter_map(Reply::as_bytes).map(<[u8]>::to_vec).collect());
        rest = &rest[len..];
    }
    (requests, result.map(drop))
}

/// The input is a chunk for the slot of the key `k`.
///
/// The records before an error stay applied, so the state must survive a snapshot in any case. An
/// accepted chunk must also migrate on to another shard unchanged.
pub fn check_migration(input: &[u8]) -> bool {
    let slot = Slot::of_key(b"k");
    let slots: SlotSet = [slot].into_iter().collect();
    let change_slots = |replica: &mut Replica, change: &str| {
        let reply = replica.call_line(&format!("quoris.slots {change} {JOB_HEX} 1 {slots}"));
        assert_eq!(reply, b"+OK\r\n");
    };
    let import = |replica: &mut Replica, chunk: &[u8]| {
        replica.call(&[b"quoris.import", JOB_HEX.as_bytes(), b"1", chunk]).starts_with(b":")
    };
    let mut replica = Replica::default();
    change_slots(&mut replica, "stage");
    let is_accepted = import(&mut replica, input);
    let digest = replica.engine.slot_digest(slot);
    if digest == 0 {
        return false;
    }
    replica.assert_snapshot_round_trip();
    if !is_accepted {
        return false;
    }
    change_slots(&mut replica, "serve");

    let mut target = Replica::default();
    change_slots(&mut target, "stage");
    replica.engine.begin_export(JOB, slots.clone());
    loop {
        let mut chunk = Vec::new();
        let progress = replica.engine.export(JOB, &mut chunk, &mut WorkBudget::with_limit(1000));
        assert!(chunk.is_empty() || import(&mut target, &chunk), "rejected: {}", escape(&chunk));
        if progress.expect("the export has begun").keys_left == 0 {
            break;
        }
    }
    assert_eq!(target.engine.slot_digest(slot), digest, "the slot differs after a migration");
    exercise(&mut replica, b"k");
    true
}

/// Returns `DUMP` payloads without checksums: of the values that the golden scripts create, and of
/// those in `corpus/rdb`, which has files from other servers with encodings that Quoris only reads.
pub fn restore_seeds() -> Vec<Vec<u8>> {
    let mut payloads = Vec::new();
    let mut replica = Replica::default();
    for script in commands::seeds() {
        crate::lines(&script).for_each(|line| drop(commands::run_line(&mut replica, line)));
        for key in replica.keys() {
            payloads.extend(replica.dump(&key).filter(|payload| payload.len() < 1000));
            replica.call(&[b"DEL", &key[..]]);
        }
    }
    for (_, file) in read_files("corpus/rdb") {
        let requests = convert(&file).0.into_iter().filter(|request| request[0] == b"RESTORE");
        payloads.extend(requests.map(|mut request| request.swap_remove(3)));
    }
    // One payload per type and size class. The types of modules differ in their IDs.
    let class =
        |it: &[u8]| (it[..if it[0] == MODULE { 10 } else { 1 }].to_vec(), it.len().pow(3).ilog2());
    let distinct: BTreeMap<_, _> =
        payloads.iter().map(|it| (class(it), &it[..it.len() - 8])).collect();
    distinct.into_values().map(<[u8]>::to_vec).collect()
}

/// Returns the type and the encoding of the value in each of the [`restore_seeds`].
fn values() -> impl Iterator<Item = (u8, Vec<u8>)> {
    let version_bytes = FOOTER_BYTES - 8;
    restore_seeds().into_iter().map(move |it| (it[0], it[1..it.len() - version_bytes].to_vec()))
}

pub fn rdb_seeds() -> Vec<Vec<u8>> {
    let header = format!("REDIS{RDB_VERSION:04}");
    let file = |(kind, value): (u8, Vec<u8>)| {
        [header.as_bytes(), &[kind, 1, b'k'], &value, &[0xff, 0, 1, 2, 3, 4, 5, 6, 7]].concat()
    };
    let mut replica = Replica::default();
    for line in ["quoris.replication-stream name", "SET k v EX 100", "BLESS SET k NO-EVICT"] {
        replica.call_line(line);
    }
    replica.call_line(&format!("quoris.slots stage {JOB_HEX} 1 0-9"));
    values().map(file).chain([replica.engine.snapshot()]).collect()
}

/// Whole values, and values in parts. A source splits only values that are too large for a seed, so
/// the parts are written by hand; see `slots/chunk.rs` and `rdb/chunks.rs` in the engine.
pub fn migration_seeds() -> Vec<Vec<u8>> {
    let (time, score) = (&1_800_000_000_000_u64.to_le_bytes()[..], &1.5_f64.to_le_bytes()[..]);
    let id = &(1_u128 << 64 | 1).to_be_bytes()[..];
    // One node with the entry `1-1 f v`.
    let node = b"\x1d\x1d\0\0\0\x0a\0\x01\x01\0\x01\x01\x01\x81f\x02\0\x01\x02\x01\0\x01\0\x01\x81v\x02\x04\x01\xff";
    let stream: [&[&[u8]]; 4] = [
        &[b"\0\x01\x10", id, node],
        &[b"\x01\x01\x01\0\0\x01\x01\x01g\x01\x01\x01\x01\x01c", time, time, b"\x01\x01\0\0\0"],
        &[b"\x02\x01g\x01c\x01", id, time, b"\x01"],
        &[b"\x03\x01g\x01", id, b"\x01"],
    ];
    let (json, bloom) =
        (b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03", b"\x81\x30\x16\xe5\xa2\x89\xbe\xf8\x04");
    let mut replica = Replica::default();
    replica.call_line("BF.RESERVE k 0.1 1");
    let reply = parse(&replica.call_line("BF.SCANDUMP k 0"));
    let header = reply.as_slice().and_then(|it| it[1].as_bytes()).expect("a filter has a header");
    let parts: [(u8, &[&[&[u8]]]); 11] = [
        (MODULE, &[&[json, b"\0\x03[1,"], &[json, b"\x01\x02", b"2]"]]),
        (
            MODULE,
            &[&[bloom, &[1, 0x40, header.len() as u8], header], &[bloom, b"\x09\x08abcdefgh"]],
        ),
        (0, &[&[b"\x04\x02ab"], &[b"\x04\x02cd"]]),
        (18, &[&[b"\x01\x01\x01a"], &[b"\x01\x02\x0a\x0a\0\0\0\x01\0\x81b\x02\xff"]]),
        (2, &[&[b"\0\x01\x01a"], &[b"\0\x01\x01b"]]),
        (2, &[&[b"\x01\x01\xc0\x01"], &[b"\x01\x01\xc0\x02"]]),
        (35, &[&[b"\0", time, b"\x01\x01\x01a"], &[b"\0", time, b"\x01\0\x01b"]]),
        (4, &[&[b"\x01\x01a\x01x"], &[b"\x01\x01b\x01y"]]),
        (24, &[&[time, b"\x01\x01\x01a\x01x"], &[time, b"\x01\0\x01b\x01y"]]),
        (5, &[&[b"\x01\x01b", score], &[b"\x01\x01a", score]]),
        (21, &stream),
    ];
    let split = parts.into_iter().map(|(kind, parts)| {
        // Reset, select database 0, delete `k`.
        let mut chunk = b"\x01\xe0\xfe\0\xe1\x01k".to_vec();
        for (index, part) in parts.iter().enumerate() {
            chunk.extend([if index == 0 { 0xe2 } else { 0xe3 }, kind, 1, b'k']);
            chunk.extend(part.concat());
        }
        chunk
    });
    let whole =
        |(kind, value): (u8, Vec<u8>)| [b"\x01\xfc", time, &[kind, 1, b'k'], &value].concat();
    split.chain(values().map(whole)).collect()
}
