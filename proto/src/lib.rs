//! The messages and services of the cluster bus, generated from `proto/*.proto`. The `.proto` files
//! document each call, and other crates implement them. After changing one, run `make proto`.
//!
//! Nodes of different releases exchange these messages, so field numbers are never reused and never
//! change their type.
//!
//! # Examples
//!
//! A node skips fields that it does not know, so a newer release can add some:
//!
//! ```
//! use prost::Message;
//! use quoris_proto::pubsub::Publication;
//!
//! let sent = Publication { channel: "news".into(), payload: "hi".into(), ..Default::default() };
//! let mut encoded = sent.encode_to_vec();
//! // Fields with their default value are omitted.
//! assert_eq!(encoded, b"\x0a\x04news\x12\x02hi");
//!
//! // Append the unknown field 15, with the integer value 1.
//! encoded.extend_from_slice(&[15 << 3, 1]);
//! assert_eq!(Publication::decode(encoded.as_slice()).unwrap(), sent);
//! ```

/// Replication: append, vote, snapshot, leader transfer.
pub mod raft {
    #![allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
    include!("generated/quoris.raft.v1.rs");
}

/// Forwarded proposals, leader announcements, pings and leadership transfer requests.
pub mod admin {
    #![allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
    include!("generated/quoris.admin.v1.rs");
}

/// Pub/Sub messages and subscriptions.
pub mod pubsub {
    #![allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
    include!("generated/quoris.pubsub.v1.rs");
}

/// Slot migration between shards.
pub mod migration {
    #![allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
    include!("generated/quoris.migration.v1.rs");
}

/// The commands of standalone clients and their replies.
pub mod forwarding {
    #![allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
    include!("generated/quoris.forwarding.v1.rs");
}

/// Calls about the clients and statistics of another node.
pub mod gateway {
    #![allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
    include!("generated/quoris.gateway.v1.rs");
}
