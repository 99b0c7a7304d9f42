//! Shared support code for the engine's integration tests.

pub mod allocator;
pub mod frozen_clock;
pub mod generate;
pub mod page;
pub mod payload;
pub mod reply;
pub mod server;
pub mod session;
