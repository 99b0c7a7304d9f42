//! Integration tests: the documentation and monitoring files that the gateway generates.

mod monitoring;
mod reference;
