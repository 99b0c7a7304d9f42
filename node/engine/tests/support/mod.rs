//! Shared support code for the engine's integration tests.

#![allow(dead_code, reason = "each test binary uses only part of this module")]

pub mod generate;
pub mod payload;
pub mod reply;
pub mod server;
pub mod session;
