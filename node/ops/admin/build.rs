//! Embeds the output of `make dashboard` in the binary, or a placeholder page if it has not been
//! built.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// Content types of the embedded files, by extension.
const CONTENT_TYPES: [(&str, &str); 5] = [
    ("html", "text/html; charset=utf-8"),
    ("js", "text/javascript; charset=utf-8"),
    ("css", "text/css; charset=utf-8"),
    ("svg", "image/svg+xml"),
    ("txt", "text/plain; charset=utf-8"),
];

const PLACEHOLDER_PAGE: &str = "<!doctype html><html lang=en><meta charset=utf-8><title>Quoris</title>\
    <h1>This node was built without its dashboard</h1>\
    <p>Building it requires Node.js and npm: run <code>make dashboard</code>, then rebuild the node. \
    <a href=/metrics>Metrics</a> and <a href=/readyz>health</a> are still available.";

fn main() {
    let dist_dir =
        Path::new(&env::var("CARGO_MANIFEST_DIR").expect("Cargo sets CARGO_MANIFEST_DIR"))
            .join("../dashboard/dist");
    println!("cargo::rerun-if-changed={}", dist_dir.display());
    let entries = fs::read_dir(&dist_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<(PathBuf, &str)> = entries
        .filter_map(|path| {
            let extension = path.extension()?.to_str()?;
            let (_, content_type) = CONTENT_TYPES.iter().find(|(known, _)| *known == extension)?;
            Some((path, *content_type))
        })
        .collect();
    files.sort();
    let mut source = String::from("const FILES: &[File] = &[\n");
    for (path, content_type) in &files {
        let name = path.file_name().expect("a file has a name").to_string_lossy();
        let path = path.to_str().expect("the source path is valid UTF-8");
        let _ = writeln!(
            source,
            "    ({:?}, {content_type:?}, include_bytes!({path:?})),",
            format!("/{name}")
        );
    }
    if files.is_empty() {
        let _ = writeln!(
            source,
            "    (\"/index.html\", {:?}, {PLACEHOLDER_PAGE:?}.as_bytes()),",
            CONTENT_TYPES[0].1
        );
    }
    source.push_str("];\n");
    let out = PathBuf::from(env::var("OUT_DIR").expect("Cargo sets OUT_DIR"));
    fs::write(out.join("files.rs"), source).expect("OUT_DIR is writable");
}
