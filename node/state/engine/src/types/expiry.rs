//! TTL updates.

/// The TTL update to apply when the value of a key or field is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    Clear,
    Keep,
    /// Sets this expiration time, in milliseconds since the Unix epoch.
    At(u64),
}

impl Expiry {
    /// Returns the resulting expiration time for a key that had none.
    pub(crate) const fn at_ms(self) -> Option<u64> {
        match self {
            Expiry::At(at_ms) => Some(at_ms),
            Expiry::Clear | Expiry::Keep => None,
        }
    }
}
