//! Commands that change a setting on every node: `config` and `rotate-secret`.

pub mod config;
pub mod rotate_secret;
