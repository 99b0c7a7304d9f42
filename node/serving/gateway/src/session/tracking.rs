//! A client's `CLIENT TRACKING` settings.

use std::collections::BTreeSet;

use quoris_topology::NodeId;

/// Which keys are tracked for a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// All keys that it reads.
    #[default]
    All,
    /// Keys read by the command after `CLIENT CACHING YES`.
    OptIn,
    /// All keys that it reads, except by the command after `CLIENT CACHING NO`.
    OptOut,
    /// All keys that start with one of its prefixes.
    Broadcast,
}

/// The tracking state of one client.
#[derive(Debug, Default)]
pub struct ClientTracking {
    pub mode: Mode,
    /// `NOLOOP`: no invalidations for its own writes.
    pub noloop: bool,
    /// The ID of the client that receives its invalidations; 0 for itself.
    pub redirect: u64,
    /// The node of that client, unless it is this one.
    pub redirect_node: Option<NodeId>,
    /// The redirect target has disconnected.
    pub is_redirect_broken: bool,
    /// `CLIENT CACHING` was sent for the next command.
    pub has_caching_override: bool,
    /// The prefixes for broadcast mode.
    pub prefixes: BTreeSet<Vec<u8>>,
}

impl ClientTracking {
    /// Whether the keys read by the current command are tracked.
    pub(crate) fn tracks_current_command(&self) -> bool {
        self.tracks(self.has_caching_override)
    }

    pub(crate) fn tracks(&self, has_caching_override: bool) -> bool {
        match self.mode {
            Mode::All => true,
            Mode::OptIn => has_caching_override,
            Mode::OptOut => !has_caching_override,
            Mode::Broadcast => false,
        }
    }
}

/// The validated options of `CLIENT TRACKING ON`.
#[derive(Debug, Default)]
pub struct Options {
    pub mode: Mode,
    pub noloop: bool,
    pub redirect: u64,
    pub prefixes: Vec<Vec<u8>>,
}
