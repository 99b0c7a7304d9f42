//! Integration tests: the engine, driven by commands and compared with real servers.

mod boundaries;
mod corrupt_payloads;
mod determinism;
mod expiry;
mod files;
mod garbage;
mod growth;
mod hyperloglog_limit;
mod key_migration;
mod oracle;
mod propagation_size;
mod random_replies;
mod reference;
mod replica_determinism;
mod script_acl;
mod script_determinism;
mod script_limits;
mod scripts;
mod slots;
mod snapshots;
mod stream_dumps;
mod support;
