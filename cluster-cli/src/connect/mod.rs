//! Connections to one server or to a whole cluster, and the queries that most commands start with.

mod client;
pub mod connection;
mod connector;
pub mod diagnostics;
pub mod discovery;
pub mod naming;
pub mod retry;
mod tls;

pub use self::client::Client;
pub use self::connection::{Connection, ReplyExt};
pub use self::connector::Connector;
