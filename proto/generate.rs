//! Regenerates `src/generated` from the `.proto` files: `make proto`.
//!
//! The output is committed, because the generator takes much longer to build than the code that it
//! writes. The compiler is written in Rust, so `protoc` is not required.

use std::error::Error;
use std::fs;
use std::path::Path;

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (sources, output) = (root.join("proto"), root.join("src/generated"));
    let entries = fs::read_dir(&sources)?.map(|entry| entry.map(|entry| entry.path()));
    let mut files = entries.collect::<Result<Vec<_>, _>>()?;
    files.sort();
    let descriptors = protox::compile(files, [sources])?;
    tonic_prost_build::configure().bytes(".").out_dir(output).compile_fds(descriptors)?;
    Ok(())
}
