//! Identifiers of nodes, shards, clusters and migration jobs.
//!
//! Each ID is 20 bytes, displayed as 40 lowercase hex digits. This is Redis's node ID format, and
//! the only one that Redis clients accept. The IDs are distinct types so that they cannot be mixed
//! up.

use alloc::string::String;
use core::fmt;
use core::str::FromStr;

use derive_more::Display;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The error returned when a string is not 40 hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
#[display("an ID must be 40 hexadecimal digits")]
pub struct ParseIdError;

impl core::error::Error for ParseIdError {}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name([u8; 20]);

        impl $name {
            pub const fn new(bytes: [u8; 20]) -> Self {
                Self(bytes)
            }

            pub const fn as_bytes(&self) -> &[u8; 20] {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex::encode(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                hex::FromHex::from_hex(text).map(Self).map_err(|_| ParseIdError)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map_err(D::Error::custom)
            }
        }
    };
}

id! {
    /// Identifies a node, independently of its address.
    NodeId
}
id! {
    /// Identifies a shard: a Raft group that owns slots.
    ShardId
}
id! {
    /// Identifies a cluster. Messages from other clusters are rejected.
    ClusterId
}
id! {
    /// Identifies a migration job. The proposer chooses it, which makes retries idempotent.
    JobId
}

impl NodeId {
    /// Returns the node's Raft ID: the first 16 hex digits as an integer.
    pub fn raft_id(&self) -> u64 {
        self.0.iter().take(8).fold(0, |value, byte| value << 8 | u64::from(*byte))
    }

    /// Returns the smallest node ID with the given Raft ID.
    pub(crate) fn first_with_raft_id(raft_id: u64) -> Self {
        let mut bytes = [0; 20];
        bytes[..8].copy_from_slice(&raft_id.to_be_bytes());
        Self(bytes)
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    const HEX: &str = "77fa4b83c0ece5b2d262f7dff96db5b5a7d82535";

    #[test]
    fn id_round_trips_through_hex() {
        let id: NodeId = HEX.parse().expect("the ID has 40 hex digits");
        assert_eq!(id.to_string(), HEX);
        assert_eq!(HEX.to_uppercase().parse(), Ok(id));
        assert_eq!(id.raft_id(), 0x77fa_4b83_c0ec_e5b2);
        assert_eq!(NodeId::first_with_raft_id(id.raft_id()).raft_id(), id.raft_id());
    }

    #[test]
    fn parse_rejects_anything_but_40_hex_digits() {
        let with_sign = "+7fa4b83c0ece5b2d262f7dff96db5b5a7d82535";
        let non_ascii = "é7fa4b83c0ece5b2d262f7dff96db5b5a7d8253";
        for text in ["", "77fa", &HEX[1..], &[HEX, "0"].concat(), with_sign, non_ascii] {
            assert_eq!(text.parse::<ShardId>(), Err(ParseIdError), "{text}");
        }
    }
}
