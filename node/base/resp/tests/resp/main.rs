//! Integration tests of the RESP crate: tables, properties, and a real redis-server as the oracle.

mod common;
mod numbers;
mod replies;
mod requests;
