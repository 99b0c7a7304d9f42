//! The messages and services of the cluster bus, generated from `proto/*.proto`. The `.proto` files
//! document each call, and other crates implement them.
//!
//! Nodes of different releases exchange these messages, so field numbers are never reused and never
//! change their type.

/// Replication: append, vote, snapshot, leader transfer.
pub mod raft {
    #![allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
    tonic::include_proto!("quoris.raft.v1");
}

/// Forwarded proposals, leader announcements, pings and leadership transfer requests.
pub mod admin {
    #![allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
    tonic::include_proto!("quoris.admin.v1");
}

/// Pub/Sub messages and subscriptions.
pub mod pubsub {
    #![allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
    tonic::include_proto!("quoris.pubsub.v1");
}

/// Slot migration between shards.
pub mod migration {
    #![allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated code")]
    tonic::include_proto!("quoris.migration.v1");
}
