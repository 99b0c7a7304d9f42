//! Commands on keys of any type, and on whole databases.

mod bless;
mod cluster_scan;
mod delete;
mod delete_migrated;
mod dump;
mod exists;
mod expire;
mod flush;
mod object;
mod rename;
mod scan;
mod sort;
mod ttl;

pub(super) use self::expire::change_expiry;
pub use self::flush::MODE as FLUSH_MODE;
pub use self::sort::{check_sort_pattern_slots, sort_pattern_acl_error};
use crate::command::Command;

pub(super) const FILES: &[&[Command]] = &[
    bless::COMMANDS,
    cluster_scan::COMMANDS,
    delete::COMMANDS,
    delete_migrated::COMMANDS,
    dump::COMMANDS,
    exists::COMMANDS,
    expire::COMMANDS,
    flush::COMMANDS,
    object::COMMANDS,
    rename::COMMANDS,
    scan::COMMANDS,
    sort::COMMANDS,
    ttl::COMMANDS,
];
