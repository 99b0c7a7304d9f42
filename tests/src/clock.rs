//! Nodes whose clocks a test can shift, by means of an `LD_PRELOAD` library.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use crate::node::Node;

/// The clocks of one node, as a file of two offsets that the library reads. The offsets survive
/// restarts of the node.
#[derive(Debug)]
pub struct FakeClock(File);

impl FakeClock {
    /// Starts an empty node whose clocks are correct until they are moved. Needs a C compiler.
    pub fn start_node(arguments: &[&str]) -> (Node, FakeClock) {
        let mut node = Node::prepare(&[], arguments);
        let offsets = node.dir().join("offsets");
        let file = File::create(&offsets).expect("the directory is writable");
        file.set_len(16).expect("the file can grow");
        let preload = node.compile_preload(include_str!("fake_clock.c"));
        node.set_launcher(&["env", &preload, &format!("FAKE_CLOCK_FILE={}", offsets.display())]);
        node.restart();
        (node, FakeClock(file))
    }

    /// Sets the wall clock ahead of the true time by `offset_ms`, or behind it if negative.
    pub fn set_wall_offset(&self, offset_ms: i64) {
        self.0.write_all_at(&offset_ms.to_ne_bytes(), 0).expect("the file is writable");
    }

    /// Makes the machine appear to have been suspended for `total_ms` since it booted: the boot
    /// clock counts that time and the monotonic clock does not.
    pub fn set_suspended(&self, total_ms: i64) {
        self.0.write_all_at(&total_ms.to_ne_bytes(), 8).expect("the file is writable");
    }
}
