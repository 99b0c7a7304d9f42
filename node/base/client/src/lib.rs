//! The RESP client that the node, `cluster-cli`, the simulation and the tests share.
//!
//! - [`Connection`] exchanges commands and replies over any asynchronous stream.
//! - [`BlockingConnection`] does the same over [`std::io::Read`] and [`std::io::Write`].
//! - [`ReplyBuffer`] holds the input of either and splits it into replies. It also exposes the raw
//!   bytes, for the parts of the replication protocol that are not RESP.
//!
//! This crate opens no sockets and reads no clock. Timeouts, TLS, authentication, redirects and
//! retries are left to the caller.
//!
//! # Errors
//!
//! An error reply is a [`Reply`](quoris_resp::Reply), not an error. Besides the errors of the
//! stream, reads fail with `UnexpectedEof` if the server closes the connection, and with
//! `InvalidData` if the input is not valid RESP or exceeds the connection's limit.
//!
//! # Examples
//!
//! ```
//! use quoris_client::Connection;
//! use quoris_resp::Reply;
//!
//! # tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
//! let mut sent = Vec::new();
//! let stream = tokio::io::join(&b"+PONG\r\n"[..], &mut sent);
//! let reply = Connection::new(stream, 1024).query(&["PING"]).await?;
//! assert_eq!(reply, Reply::Simple("PONG".into()));
//! assert_eq!(sent, b"*1\r\n$4\r\nPING\r\n");
//! # std::io::Result::Ok(())
//! # })?;
//! # std::io::Result::Ok(())
//! ```
#![allow(clippy::missing_errors_doc, reason = "the errors are listed once, above")]

mod blocking;
mod buffer;
mod connection;

pub use blocking::BlockingConnection;
pub use buffer::{NO_LIMIT, ReplyBuffer};
pub use connection::Connection;

fn encode(command: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut request = Vec::new();
    quoris_resp::encode_command(&mut request, command.iter().map(AsRef::as_ref));
    request
}
