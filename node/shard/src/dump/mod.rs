//! A new node takes in the `dump.rdb` that it finds in its directory: a file of Redis or Valkey, or a
//! backup of one shard. It loads a Redis AOF in the same way; [`files`] decides between the two.
//!
//! What is in it becomes the shard's first snapshot, in the place of its first entry: from there on it
//! is like any other state, and followers that join get it. The file itself is only read. A node that
//! has a state already, or belongs to a cluster of several nodes, leaves it alone.
//!
//! The same two things, a file and writes behind it, may come from a server that runs: [`Intake`].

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

/// Read or written at once.
const PIECE_BYTES: usize = 1 << 20;

/// Between two looks whether memory is free again.
const LOOK: Duration = Duration::from_millis(5);

/// How a file begins that has writes only: with a command, or with the time.
const WRITES: [u8; 2] = *b"*#";

/// The file cannot be taken in.
#[derive(Debug)]
pub struct NotTakenIn {
    /// The file.
    pub path: PathBuf,
    /// What is wrong with it.
    pub problem: String,
}

/// Loads the data that Redis has left, if the node is new. The keys are hashed under `seeds`.
///
/// # Errors
/// See [`NotTakenIn`]; the node then has no state, and the next start tries again.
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
        tracing::info!(
            "{} is left alone: this node has a state already. A node takes it in that starts on a \
             directory with nothing else in it",
            path.display()
        );
        return Ok(());
    }
    let Some(chosen) = files.choose(&found)? else { return Ok(()) };
    let (path, since) = (chosen.path(), Instant::now());
    let failed = |error: std::io::Error| refused(path, error.to_string());
    tracing::info!("taking in {}", path.display());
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
    // Without it, everything would seem to have been idle since 1970.
    engine.begin(stamp(shard), Interests::default()).finish();
    engine.leave_cluster();
    write(&mut engine, options, disk).await.map_err(failed)?;
    let keyspace = engine.keyspace();
    let keys: usize = (0..keyspace.database_count()).map(|db| keyspace.database(db).len()).sum();
    tracing::info!("took in {keys} keys of {} in {:?}", path.display(), since.elapsed());
    // What was written is read next, and there may be no room for both.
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

/// Loads a file with all keys, and returns where they end in it.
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
    loads.map_err(|error| refused(path, format!("a library of functions: {error}")))?;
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
    // Redis may have written the first of them as commands, too, or commands behind the keys.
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

/// Makes the writes again that a file has from a place on.
async fn repeat_writes(
    shard: &Shard,
    engine: &mut Engine,
    (path, from, may_be_truncated): (&Path, u64, bool),
    disk: &dyn Disk,
) -> Result<(), NotTakenIn> {
    let mut source = Source::open(shard, path, disk)?;
    source.at = from;
    let mut cutter = Cutter::at(from, 0);
    // What is not whole is looked at again when there is twice as much.
    while let Some(piece) = source.read(PIECE_BYTES.max(cutter.rest.len()))? {
        let payload = cutter.take(&piece, engine).map_err(|problem| refused(path, problem))?;
        let mut applying = engine.begin(stamp(shard), Interests::default());
        applying.run_payload(&payload).expect("the cutter lets only known commands through");
        if let Some(error) = applying.finish().replay_error {
            return Err(refused(path, format!("before byte {}: {error}", cutter.position)));
        }
        tokio::task::yield_now().await;
    }
    match cutter.rest.len() {
        0 => Ok(()),
        left if may_be_truncated => {
            tracing::warn!(
                "{}: the last {left} bytes are a write that was cut short, and are left out",
                path.display()
            );
            Ok(())
        }
        _ => Err(refused(path, format!("byte {}: it ends in a write", cutter.position))),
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

/// A file that is read from its beginning to its end.
struct Source<'a> {
    path: &'a Path,
    file: Box<dyn DiskFile>,
    at: u64,
    len: u64,
    /// Counts what has been read.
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

    /// The next bytes, if there are any.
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
