//! Errors in ACL rules, with Redis's messages.

use core::fmt;

/// Why an ACL rule was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclParseError {
    /// There is no such command or category.
    UnknownName,
    Syntax,
    /// A key pattern was added after `allkeys`.
    PatternAfterAllKeys,
    /// A channel pattern was added after `allchannels`.
    PatternAfterAllChannels,
    /// The password to remove does not exist.
    NoSuchPassword,
    /// The password hash is malformed.
    InvalidPasswordHash,
    /// A first-argument rule was given for a subcommand.
    FirstArgOfSubcommand,
    NoSuchRole,
}

impl fmt::Display for AclParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnknownName => "Unknown command or category name in ACL",
            Self::Syntax => "Syntax error",
            Self::PatternAfterAllKeys => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does \
                 not have any effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            Self::PatternAfterAllChannels => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
                 does not have any effect. Try 'resetchannels' to start with an empty list of channels"
            }
            Self::NoSuchPassword => {
                "The password you are trying to remove from the user does not exist"
            }
            Self::InvalidPasswordHash => {
                "The password hash must be exactly 64 characters and contain only lowercase \
                 hexadecimal characters"
            }
            Self::NoSuchRole => "The specified role does not exist",
            Self::FirstArgOfSubcommand => "Allowing first-arg of a subcommand is not supported",
        })
    }
}
