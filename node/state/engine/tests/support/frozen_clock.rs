//! A wall clock for reference servers that moves only when a test sets it, by means of an
//! `LD_PRELOAD` library.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The library and the file from which it reads the time. Dropping it deletes both.
pub struct FrozenClock {
    dir: PathBuf,
    time: File,
}

impl FrozenClock {
    /// Compiles the library. Needs a C compiler.
    pub fn compile() -> FrozenClock {
        let dir = super::server::create_temp_dir();
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/support/frozen_clock.c");
        let mut compile = Command::new("cc");
        compile.args(["-shared", "-fPIC", "-o"]).args([dir.join("clock.so"), source]);
        assert!(compile.status().expect("cc is installed").success(), "{compile:?}");
        let time = File::create(dir.join("time")).expect("the directory is writable");
        FrozenClock { dir, time }
    }

    /// Returns the environment of a process that uses this clock. Set the time before it starts.
    pub fn environment(&self) -> [(&'static str, PathBuf); 2] {
        [("LD_PRELOAD", self.dir.join("clock.so")), ("FROZEN_CLOCK_FILE", self.dir.join("time"))]
    }

    /// Sets the time, in milliseconds since the Unix epoch.
    pub fn set(&self, now_ms: u64) {
        self.time.write_all_at(&now_ms.to_ne_bytes(), 0).expect("the file is writable");
    }
}

impl Drop for FrozenClock {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
