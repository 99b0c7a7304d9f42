//! Shared support code for the engine's integration tests.

pub mod allocator;
#[expect(dead_code, reason = "the server's tests use the rest")]
pub mod cost;
pub mod frozen_clock;
pub mod generate;
pub mod page;
pub mod payload;
pub mod reply;
pub mod server;
pub mod session;
