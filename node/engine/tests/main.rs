//! Integration tests: the engine, driven by commands and compared with real servers.

mod boundaries;
mod corrupt_payloads;
mod determinism;
mod expiry;
mod files;
mod growth_history;
mod hyperloglog_limit;
mod key_migration;
mod large_values;
mod lazy_free;
mod oracle;
mod propagation_size;
mod reference;
mod repeated_replies;
mod replica_determinism;
mod script_acl;
mod script_interruption;
mod script_limits;
mod script_state;
mod scripts;
mod sessions;
mod slots;
mod snapshots;
mod speculation;
mod stream_dumps;
mod support;
