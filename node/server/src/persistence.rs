//! Refuses a data directory that was used with another value of `persistence`.

use quoris_commands::settings::redis_files;
use quoris_config::{Config, Persistence};
use quoris_consensus::{has_log_or_snapshot, was_in_memory};
use quoris_shard::ImportError;
use quoris_storage::{Disk, Meta};

use crate::error::StartError;

/// The metadata key that [`record`] writes.
const HAS_LOG_KEY: &[u8] = b"has-log";

/// Compares `persistence` with the contents of the data directory, without changing them. `meta` is
/// the directory's metadata store, if it has one.
///
/// # Errors
/// Fails if the node would ignore stored data, if it was created with another value, or if
/// the directory cannot be read.
pub(crate) fn check(
    config: &Config,
    disk: &dyn Disk,
    meta: Option<&Meta>,
) -> Result<(), StartError> {
    let dir = config.dir().to_owned();
    let read_error = |source| StartError::System { operation: "read the data directory", source };
    if !config.is_in_memory() {
        if meta.is_some_and(was_in_memory) {
            return Err(StartError::OtherPersistence { dir, created_with: Persistence::None });
        }
        return Ok(());
    }
    if has_log_or_snapshot(disk, &dir.join("aof"), &dir.join("snapshots")).map_err(read_error)? {
        return Err(StartError::HoldsData { dir });
    }
    if !meta.is_none_or(is_first_start) {
        return Err(StartError::OtherPersistence { dir, created_with: Persistence::Aof });
    }
    match redis_files(config).first_existing(disk) {
        Ok(None) => Ok(()),
        Ok(Some(path)) => Err(StartError::ImportInMemory { path }),
        Err(ImportError { path, reason }) => Err(StartError::Import { path, reason }),
    }
}

/// Records durably that the node has started its shard with a log, so that [`check`] can tell even
/// if the log is deleted. A shard in memory leaves its own record, which [`was_in_memory`] reads.
/// After a failure, the next start tries again.
pub(crate) fn record(config: &Config, meta: &Meta) {
    if !config.is_in_memory()
        && is_first_start(meta)
        && let Err(error) = meta.put_durable(HAS_LOG_KEY, &[])
    {
        tracing::warn!(%error, "failed to record the value of persistence");
    }
}

/// Whether [`record`] has never succeeded in this data directory.
pub(crate) fn is_first_start(meta: &Meta) -> bool {
    meta.get(HAS_LOG_KEY).is_none()
}
