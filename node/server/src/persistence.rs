//! Refuses a data directory that was used with another value of `persistence`.

use quoris_config::Config;
use quoris_consensus::has_log_or_snapshot;
use quoris_shard::{ImportError, RedisFiles};
use quoris_storage::{Disk, Meta};

use crate::error::StartError;

/// The metadata key that holds the value of `persistence` at the node's first start.
const KEY: &[u8] = b"persistence";

/// Compares `persistence` with the contents of the data directory, without changing them. `meta` is
/// the directory's metadata store, if it has one.
///
/// # Errors
/// Fails if the node would ignore stored data, if it was created with another value, or if
/// the directory cannot be read.
pub(crate) fn check(
    config: &Config,
    disk: &dyn Disk,
    meta: Option<&dyn Meta>,
) -> Result<(), StartError> {
    let dir = config.dir().to_owned();
    let read_error = |source| StartError::System { operation: "read the data directory", source };
    if config.is_in_memory()
        && has_log_or_snapshot(disk, &dir.join("aof"), &dir.join("snapshots"))
            .map_err(read_error)?
    {
        return Err(StartError::HoldsData { dir });
    }
    if let Some(stored) = meta.map_or(Ok(None), |meta| meta.get(KEY))?
        && stored != config.persistence().as_str().as_bytes()
    {
        let stored = String::from_utf8_lossy(&stored).into_owned();
        return Err(StartError::OtherPersistence { dir, stored });
    }
    if !config.is_in_memory() {
        return Ok(());
    }
    match redis_files(config).first_existing(disk) {
        Ok(None) => Ok(()),
        Ok(Some(path)) => Err(StartError::ImportInMemory { path }),
        Err(ImportError { path, reason }) => Err(StartError::Import { path, reason }),
    }
}

/// Stores the value of `persistence` durably, for [`check`] at later starts.
///
/// # Errors
/// Returns the error of the metadata store.
pub(crate) fn record(config: &Config, meta: &dyn Meta) -> Result<(), StartError> {
    if meta.get(KEY)?.is_none() {
        meta.put_durable(KEY, config.persistence().as_str().as_bytes())?;
    }
    Ok(())
}

/// The Redis RDB and AOF files that a new node imports from its data directory.
pub(crate) fn redis_files(config: &Config) -> RedisFiles {
    RedisFiles {
        dir: config.dir().to_owned(),
        rdb_name: config.dbfilename().to_owned(),
        aof_dir_name: config.appenddirname().to_owned(),
        aof_name: config.appendfilename().to_owned(),
        appendonly: config.explicit_value("appendonly").map(|_| config.appendonly()),
        load_truncated: config.aof_load_truncated(),
    }
}
