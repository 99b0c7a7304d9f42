//! Integration tests of the storage crate, on the simulated and the real disk.

mod archive;
mod disk;
mod event_store;
mod identity;
mod log_basics;
mod log_faults;
mod log_model;
mod meta;
mod snapshots;
