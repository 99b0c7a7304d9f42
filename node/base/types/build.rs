//! Generates the slicing-by-8 tables of the key hash with the `crc16` crate, which itself processes
//! only one byte at a time.

use std::{env, fs, io, path::Path};

use crc16::{State, XMODEM};

fn main() -> io::Result<()> {
    let table = |zeros: usize| -> Vec<u16> {
        let checksum = |byte| State::<XMODEM>::calculate(&[byte, 0, 0, 0, 0, 0, 0, 0][..=zeros]);
        (0..=u8::MAX).map(checksum).collect()
    };
    let tables: Vec<_> = (0..8).map(table).collect();
    let out_dir = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    println!("cargo::rerun-if-changed=build.rs");
    fs::write(Path::new(&out_dir).join("crc16_tables.rs"), format!("{tables:?}"))
}
