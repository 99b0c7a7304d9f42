//! Imports Redis data into a new node: a `dump.rdb` from Redis, Valkey or a shard backup, or a
//! Redis AOF. [`files`] chooses between the two.
//!
//! The data becomes the shard's first snapshot, in place of its first entry, and is replicated to
//! followers like any other state. The source files are never modified. A node that already has
//! state, or belongs to a cluster of several nodes, ignores them.
//!
//! [`ReplicationImporter`] imports the same formats, an RDB file followed by writes, from a running
//! upstream master.

mod files;
pub(crate) mod intake;
mod writes;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quoris_consensus::{GroupOptions, Recovery};
use quoris_engine::snapshot::Loader;
use quoris_engine::{Engine, Interests, Seeds, Settings, Stamp};
use quoris_storage::{Disk, DiskFile, OpenMode, read_file};
use tokio::time::{Instant, sleep};

use self::files::DataSet;
pub use self::files::RedisFiles;
pub use self::intake::Intake;
use self::writes::{Cutter, Files};
use crate::{ENGINE_VERSION, Shard};

/// Size of one read or write.
const PIECE_BYTES: usize = 1 << 20;

/// Poll interval while waiting for the imported data to be freed.
const LOOK: Duration = Duration::from_millis(5);

/// Possible first bytes of a plain AOF: a command or a timestamp annotation.
const WRITES: [u8; 2] = *b"*#";

/// A file could not be imported.
#[derive(Debug)]
pub struct NotTakenIn {
    pub path: PathBuf,
    pub problem: String,
}

/// Imports the Redis RDB file or AOF in the data directory, if the node is new. Keys are hashed
/// with `seeds`.
///
/// # Errors
/// Returns an [`ImportError`] if a file is unreadable or invalid. The node then has no state, and
/// the next start tries again.
pub async fn take_in(
    shard: &Shard,
    (files, seeds): (&RedisFiles, Seeds),
    options: &GroupOptions,
    disk: &Arc<dyn Disk>,
) -> Result<(), NotTakenIn> {
    let found = files.find(&**disk)?;
    let Some(any) = found.aof.as_ref().or(found.rdb.as_ref()) else { return Ok(()) };
    let path = any.path();
    let failed = |error: std::io::Error| refused(path, error.to_string());
    if !shard.cluster().formation().is_alone() || options.has_past(&**disk).map_err(failed)? {
        tracing::info!(path = %path.display(), "ignoring Redis data: only a new standalone node imports it");
        return Ok(());
    }
    let Some(chosen) = files.choose(&found)? else { return Ok(()) };
    let (path, since) = (chosen.path(), Instant::now());
    let failed = |error: std::io::Error| refused(path, error.to_string());
    tracing::info!(path = %path.display(), "importing Redis data");
    for other in [&found.aof, &found.rdb].into_iter().flatten().filter(|other| *other != chosen) {
        let ignored = other.path().display();
        tracing::warn!(%ignored, "found both an AOF and an RDB file; appendonly selects one");
    }
    let mut engine = match chosen {
        DataSet::Rdb(_) => load_rdb(shard, (path, seeds), &**disk).await?,
        DataSet::Aof(_) => {
            let parts = Files { base: Some(path.clone()), writes: Vec::new() };
            load_aof(shard, (parts, seeds), files.load_truncated, &**disk).await?
        }
        DataSet::Manifest(_) => {
            let parts = read_manifest(path, &**disk)?;
            load_aof(shard, (parts, seeds), files.load_truncated, &**disk).await?
        }
    };
    configure(shard, &mut engine).map_err(|problem| refused(path, problem))?;
    // Set the engine's time. Otherwise all keys would appear idle since 1970.
    engine.begin(stamp(shard), Interests::default()).finish();
    engine.leave_cluster();
    write(&mut engine, options, disk).await.map_err(failed)?;
    let keyspace = engine.keyspace();
    let keys: usize = (0..keyspace.database_count()).map(|db| keyspace.database(db).len()).sum();
    tracing::info!(keys, path = %path.display(), elapsed = ?since.elapsed(), "imported Redis data");
    // The snapshot is loaded next, and there may not be enough memory for two copies.
    shard.reclaim.free(vec![engine.into_garbage()]);
    while shard.reclaim.pending() > 0 {
        sleep(LOOK).await;
    }
    shard.loading.turn_to_next();
    Ok(())
}

fn stamp(shard: &Shard) -> Stamp {
    Stamp { now_ms: shard.now_ms(), seed: 0, engine_version: ENGINE_VERSION }
}

/// Applies the node's replicated settings, and checks that clients can select every database with keys.
fn configure(shard: &Shard, engine: &mut Engine) -> Result<(), String> {
    let mut failed = 0;
    if let Some(payload) = shard.pending_settings.payload_for(engine.settings()) {
        let mut applying = engine.begin(stamp(shard), Interests::default());
        failed = applying.run_payload(&payload).expect("the engine knows its settings");
        drop(applying.finish());
    }
    let keyspace = engine.keyspace();
    match (0..keyspace.database_count()).rfind(|db| !keyspace.database(*db).is_empty()) {
        Some(db) if failed > 0 || db >= engine.settings().databases => {
            Err(format!("it has keys in database {db}; set databases to {} or more", db + 1))
        }
        _ => Ok(()),
    }
}

/// Loads an RDB file. Like Redis, it ignores bytes after the checksum, unless they are commands.
async fn load_rdb(
    shard: &Shard,
    (path, seeds): (&Path, Seeds),
    disk: &dyn Disk,
) -> Result<Engine, NotTakenIn> {
    let (engine, end) = load(shard, (path, seeds), disk).await?;
    match byte_at(path, end, disk)? {
        None => {}
        Some(byte) if WRITES.contains(&byte) => {
            let problem =
                format!("byte {end}: commands follow; give an AOF its name, appendfilename");
            return Err(refused(path, problem));
        }
        Some(_) => tracing::warn!(path = %path.display(), end, "skipped bytes after an RDB file"),
    }
    Ok(engine)
}

/// Loads an RDB file or preamble. Returns the engine and the offset at which the RDB data ends.
async fn load(
    shard: &Shard,
    (path, seeds): (&Path, Seeds),
    disk: &dyn Disk,
) -> Result<(Engine, u64), NotTakenIn> {
    let mut source = Source::open(shard, path, disk)?;
    let mut loader = Loader::of_file(seeds);
    while !loader.has_ended()
        && let Some(piece) = source.read(PIECE_BYTES)?
    {
        let taken = loader.take(&piece);
        taken.map_err(|error| refused(path, at_byte(loader.position(), error)))?;
        tokio::task::yield_now().await;
    }
    let caught_up = loader.catch_up();
    let end = loader.position();
    caught_up.map_err(|error| refused(path, at_byte(end, error)))?;
    loader.has_ended();
    if let Some(skipped) = loader.skipped().summary() {
        tracing::warn!(path = %path.display(), skipped, "skipped parts of an RDB file");
    }
    let engine = loader.finish().map_err(|error| refused(path, at_byte(end, error)))?;
    let loads = shard.engine.borrow().check_functions_of(&engine);
    loads.map_err(|error| refused(path, format!("invalid function library: {error}")))?;
    Ok((engine, end))
}

fn read_manifest(manifest: &Path, disk: &dyn Disk) -> Result<Files, NotTakenIn> {
    let dir = manifest.parent().expect("it is in a directory");
    let text = read_file(disk, manifest).map_err(|error| {
        let name = manifest.file_name().unwrap_or_default().display();
        refused(dir, format!("{name}: {error}"))
    })?;
    Files::parse(&text, dir).map_err(|problem| refused(manifest, problem))
}

/// Loads the parts of an AOF. With `load_truncated`, the last one may end in the middle of a write.
async fn load_aof(
    shard: &Shard,
    (Files { base, writes }, seeds): (Files, Seeds),
    load_truncated: bool,
    disk: &dyn Disk,
) -> Result<Engine, NotTakenIn> {
    let (mut engine, mut keys_end) = (Engine::new(Settings::default(), seeds), 0);
    // The base file may be a plain AOF, an RDB file, or an RDB preamble followed by commands.
    if let Some(base) = &base
        && let Some(first) = byte_at(base, 0, disk)?
        && !WRITES.contains(&first)
    {
        (engine, keys_end) = load(shard, (base, seeds), disk).await?;
    }
    // The writes may depend on `databases` and `proto-max-bulk-len`. The caller reports a conflict.
    drop(configure(shard, &mut engine));
    // Functions are compiled when they are loaded.
    engine.inherit_script_host(&mut shard.engine.borrow_mut());
    let mut applied = Ok(());
    let files = base.iter().map(|path| (path, keys_end));
    let mut files = files.chain(writes.iter().map(|path| (path, 0))).peekable();
    while let Some((path, from)) = files.next() {
        let may_be_truncated = load_truncated && files.peek().is_none();
        applied = repeat_writes(shard, &mut engine, (path, from, may_be_truncated), disk).await;
        if applied.is_err() {
            break;
        }
    }
    shard.engine.borrow_mut().inherit_script_host(&mut engine);
    applied.map(|()| engine)
}

/// Replays the commands of an AOF file from offset `from`.
async fn repeat_writes(
    shard: &Shard,
    engine: &mut Engine,
    (path, from, may_be_truncated): (&Path, u64, bool),
    disk: &dyn Disk,
) -> Result<(), NotTakenIn> {
    let mut source = Source::open(shard, path, disk)?;
    source.at = from;
    let mut cutter = Cutter::at(from, 0);
    // Read at least as much as is pending, so that reparsing an incomplete command takes linear
    // time.
    while let Some(piece) = source.read(PIECE_BYTES.max(cutter.rest.len()))? {
        let payload = cutter.take(&piece, engine).map_err(|problem| refused(path, problem))?;
        let mut applying = engine.begin(stamp(shard), Interests::default());
        applying.run_payload(&payload).expect("the splitter passes only known commands");
        if let Some(error) = applying.finish().replay_error {
            return Err(refused(path, format!("before byte {}: {error}", cutter.position)));
        }
        tokio::task::yield_now().await;
    }
    match cutter.rest.len() {
        0 => Ok(()),
        left if may_be_truncated => {
            tracing::warn!(path = %path.display(), bytes = left, "ignored a truncated write at the end of the AOF");
            Ok(())
        }
        _ => Err(refused(path, format!("byte {}: the file ends in the middle of a write", cutter.position))),
    }
}

fn byte_at(path: &Path, offset: u64, disk: &dyn Disk) -> Result<Option<u8>, NotTakenIn> {
    let read = disk.open(path, OpenMode::Read).and_then(|file| {
        if offset >= file.len()? {
            return Ok(None);
        }
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset)?;
        Ok(Some(byte[0]))
    });
    read.map_err(|error| refused(path, error.to_string()))
}

/// Reads a file sequentially.
struct Source<'a> {
    path: &'a Path,
    file: Box<dyn DiskFile>,
    at: u64,
    len: u64,
    recovery: &'a Recovery,
}

impl Source<'_> {
    fn open<'a>(
        shard: &'a Shard,
        path: &'a Path,
        disk: &dyn Disk,
    ) -> Result<Source<'a>, NotTakenIn> {
        let failed = |error: std::io::Error| refused(path, error.to_string());
        let file = disk.open(path, OpenMode::Read).map_err(failed)?;
        let len = file.len().map_err(failed)?;
        Ok(Source { path, file, at: 0, len, recovery: &shard.loading.recovery })
    }

    /// Returns up to `bytes_max` bytes, or `None` at the end of the file.
    fn read(&mut self, bytes_max: usize) -> Result<Option<Vec<u8>>, NotTakenIn> {
        let mut piece = vec![0; (self.len - self.at).min(bytes_max as u64) as usize];
        let read = self.file.read_exact_at(&mut piece, self.at);
        read.map_err(|error| refused(self.path, error.to_string()))?;
        self.at += piece.len() as u64;
        self.recovery.passed(piece.len());
        Ok(Some(piece).filter(|piece| !piece.is_empty()))
    }
}

async fn write(
    engine: &mut Engine,
    options: &GroupOptions,
    disk: &Arc<dyn Disk>,
) -> std::io::Result<()> {
    let mut writer = options.begin_state(disk)?;
    let mut piece = Vec::with_capacity(PIECE_BYTES * 5 / 4);
    engine.begin_snapshot(false);
    let mut goes_on = true;
    while goes_on {
        goes_on = engine.write_snapshot(&mut piece);
        if !goes_on || piece.len() >= PIECE_BYTES {
            writer.write(&piece)?;
            piece.clear();
            tokio::task::yield_now().await;
        }
    }
    writer.finish()?;
    Ok(())
}

fn at_byte(position: u64, error: quoris_engine::RdbError) -> String {
    format!("byte {position}: {error}")
}

fn refused(path: &Path, problem: String) -> NotTakenIn {
    NotTakenIn { path: path.to_owned(), problem }
}
