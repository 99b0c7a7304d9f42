//! The API through which command handlers access the engine.
//!
//! Read handlers get a [`ReadCx`] and write handlers a [`WriteCx`]. Both hide keys that have
//! expired at the log entry's time. A [`WriteCx`] also deletes an expired key before modifying or
//! replacing it.
//!
//! Invariant: every result depends only on the applied entries and the current entry's
//! [`Stamp`](crate::Stamp) (time, random seed and engine version). The exception is a [`ReadCx`]
//! outside the log, which carries the caller's clock and seed. That clock does not hide keys.
//!
//! The contexts offer these times, all in Unix milliseconds:
//!
//! | Purpose | Write | Read |
//! |---|---|---|
//! | Decide what has expired | [`WriteCx::now_ms`] | [`ReadCx::expiry_cutoff_ms`] |
//! | Base of a relative TTL | [`WriteCx::entry_time_ms`] | [`ReadCx::ttl_base_ms`] |
//! | Idle times | [`WriteCx::entry_time_ms`] | [`ReadCx::now_ms`] |

#![allow(clippy::missing_errors_doc, reason = "documented on the types")]

mod fields;
mod keys;
mod read;
mod script;
mod write;

pub use fields::{ChangedElements, HasElementTtls};
pub(crate) use keys::Keys;
pub use read::{LookupStats, ReadCx};
pub use write::WriteCx;

pub use self::script::ScriptCx;
pub(crate) use self::script::ScriptEntry;
pub use crate::keyspace::Expiry;
