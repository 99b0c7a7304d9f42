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

pub(super) const COMMANDS: &[Command] = &[
    bless::BLESS,
    cluster_scan::CLUSTERSCAN,
    rename::COPY,
    scan::DBSIZE,
    delete::DEL,
    delete_migrated::DELETE_MIGRATED,
    dump::DUMP,
    exists::EXISTS,
    expire::EXPIRE,
    expire::EXPIREAT,
    ttl::EXPIRETIME,
    flush::FLUSHALL,
    flush::FLUSHDB,
    flush::FLUSH_SLOT,
    scan::KEYS,
    rename::MOVE,
    object::OBJECT,
    expire::PERSIST,
    expire::PEXPIRE,
    expire::PEXPIREAT,
    ttl::PEXPIRETIME,
    ttl::PTTL,
    delete::DELETE_EXPIRED,
    delete::EVICT,
    delete::EVICT_VOLATILE,
    scan::RANDOMKEY,
    rename::RENAME,
    rename::RENAMENX,
    dump::RESTORE,
    dump::RESTORE_ASKING,
    dump::RESTORE_CHUNKS,
    scan::SCAN,
    sort::SORT,
    sort::SORT_RO,
    flush::SWAPDB,
    exists::TOUCH,
    ttl::TTL,
    exists::TYPE,
    delete::UNLINK,
];
