//! Fuzzes the RDB loader. Loading any input must terminate with the same result whether it arrives
//! whole or in chunks, and a successful load must survive a snapshot round trip. The first input
//! byte selects the file header; an EOF opcode and a zero checksum are appended.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quoris_engine::snapshot::Loader;
use quoris_engine::{Engine, RdbError, Seeds};

const HEADERS: [&[u8]; 3] = [b"REDIS0011", b"REDIS0017", b"VALKEY081"];

fn load(file: &[u8], chunk_len: usize) -> Result<Engine, RdbError> {
    let mut loader = Loader::for_rdb_file(Seeds { hash: [1; 16] });
    file.chunks(chunk_len).try_for_each(|bytes| loader.push(bytes))?;
    loader.finish()
}

fuzz_target!(|input: &[u8]| {
    let Some((writer, records)) = input.split_first() else { return };
    let header = HEADERS[usize::from(*writer) % HEADERS.len()];
    let file = [header, records, b"\xff", &[0; 8]].concat();
    let whole = load(&file, file.len());
    let chunked = load(&file, 1 + input.len() % 9);
    assert_eq!(whole.as_ref().err(), chunked.as_ref().err());
    let Ok(mut engine) = whole else { return };
    let again =
        Engine::restore(&engine.snapshot()).expect("a loaded file survives a snapshot round trip");
    assert_eq!(again.content_digest(), engine.content_digest());
});
