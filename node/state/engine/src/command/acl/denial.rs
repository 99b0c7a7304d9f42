//! ACL denials and their error messages.

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::String;

use super::CatalogEntry;
use crate::command::Args;

/// The part of a request that is not permitted. If all selectors deny a request, the greatest value
/// is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial {
    Command,
    /// The key at this argument index.
    Key(usize),
    /// The channel at this argument index.
    Channel(usize),
}

impl Denial {
    /// Formats the message for the denied client, which omits key and channel names.
    pub fn message(self, user: &[u8], command: &CatalogEntry) -> String {
        match self {
            Self::Command => format!(
                "User {} has no permissions to run the '{}' command",
                quoris_resp::excerpt(user),
                command.full_name()
            ),
            Self::Key(_) => "No permissions to access a key".to_owned(),
            Self::Channel(_) => "No permissions to access a channel".to_owned(),
        }
    }

    /// Formats the message for an administrator, which includes the key or channel name.
    pub fn verbose_message(self, user: &[u8], command: &CatalogEntry, args: &Args<'_>) -> String {
        let (index, kind) = match self {
            Self::Command => return self.message(user, command),
            Self::Key(index) => (index, "key"),
            Self::Channel(index) => (index, "channel"),
        };
        let [user, name] = [user, &args[index]].map(quoris_resp::excerpt);
        format!("User {user} has no permissions to access the '{name}' {kind}")
    }
}
