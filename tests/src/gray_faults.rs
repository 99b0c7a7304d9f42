//! Nodes whose disk or resolver a test can hang, by means of an `LD_PRELOAD` library.

use std::path::PathBuf;
use std::time::Duration;

use crate::node::Node;

/// The calls that a fault affects. A fault survives restarts of the node.
#[derive(Clone, Copy, Debug)]
pub enum GrayFault {
    /// `fsync` and `fdatasync`.
    Sync,
    /// Writes to the files of the data directory.
    Write,
    /// Lookups of names that end in `.test`, which fail after their wait. Without the fault, these
    /// names resolve to 127.0.0.1.
    Resolver,
}

impl GrayFault {
    /// Enables the faults from the node's next start on. Needs a C compiler.
    pub fn install(node: &mut Node) {
        let preload = node.compile_preload(include_str!("gray_faults.c"));
        let dir = format!("GRAY_FAULTS_DIR={}", node.dir().display());
        node.set_launcher(&["env", &preload, &dir]);
    }

    /// Blocks the calls until [`GrayFault::end`].
    pub fn hang(self, node: &Node) {
        std::fs::write(self.path(node), "").expect("the directory is writable");
    }

    /// Delays each call.
    pub fn delay(self, node: &Node, delay: Duration) {
        // An empty file would hang a call.
        let temporary = self.path(node).with_extension("tmp");
        std::fs::write(&temporary, delay.as_millis().to_string())
            .expect("the directory is writable");
        std::fs::rename(temporary, self.path(node)).expect("the file exists");
    }

    pub fn end(self, node: &Node) {
        std::fs::remove_file(self.path(node)).expect("the fault has begun");
    }

    fn path(self, node: &Node) -> PathBuf {
        node.dir().join(format!("{self:?}").to_lowercase())
    }
}
