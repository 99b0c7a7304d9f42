//! Locates the channel arguments that ACL rules apply to. Unsubscribing needs no channel
//! permission.

/// Which arguments of a command are channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channels {
    None,
    /// The first argument after the name.
    One,
    /// All arguments after the name.
    All,
    /// All arguments after the name, as patterns.
    Patterns,
}

impl Channels {
    /// Returns the indexes of the channels in a request of `len` arguments.
    pub fn indexes(self, len: usize) -> core::ops::Range<usize> {
        match self {
            Self::None => 0..0,
            Self::One => 1..len.min(2),
            Self::All | Self::Patterns => 1..len,
        }
    }
}
