//! The Redis serialization protocol (RESP2 and RESP3).
//!
//! - [`RequestParser`] finds the arguments of the next command without copying them. A command is a
//!   list of [`Span`]s into the read buffer, so parsing a pipeline does not allocate per command.
//! - [`Writer`] appends replies to a byte vector in the protocol version that the connection chose
//!   with `HELLO`. It encodes maps, sets, nulls and doubles for either version, so one handler
//!   serves both.
//! - [`Reply`] parses replies, for `quoris-client` and the tests.
//! - [`glob`] matches the patterns that requests may contain.
//!
//! Invariants: this crate uses no sockets, clocks or global state. No input makes a parser panic,
//! or allocate for data that has not arrived yet.
//!
//! # Examples
//!
//! ```
//! use quoris_resp::{Protocol, Reply, Writer};
//!
//! let mut out = Vec::new();
//! Writer::new(&mut out, Protocol::Resp2).bulk(b"hi");
//! assert_eq!(out, b"$2\r\nhi\r\n");
//! assert_eq!(Reply::parse(&out), Ok(Some((Reply::Bulk(b"hi".to_vec()), 8))));
//! ```
//!
//! Protocol: <https://redis.io/docs/latest/develop/reference/protocol-spec/>.
#![no_std]

extern crate alloc;

pub mod encoded;
mod excerpt;
pub mod glob;
mod number;
mod reply;
mod request;
mod split_args;
mod writer;

pub use excerpt::excerpt;
pub use number::{format_double, parse_double, parse_i64};
pub use reply::{DEPTH_MAX as REPLY_DEPTH_MAX, Reply, ReplyError, ReplyScanner, split_reply};
pub use request::{Limits, Parsed, ProtocolError, RequestParser, Span, encode_command};
pub use split_args::split as split_words;
pub use writer::{Deferred, Protocol, Writer};
