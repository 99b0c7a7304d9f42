//! `cluster-cli backup`: an online backup of all shards as RDB files.
//!
//! Each leader confirms its log offset with a quorum. Then all shards take a snapshot at or after
//! that offset, on a follower if there is one, so the backup has every write acknowledged before it
//! began. Shards have no common log position. If the slot ownership recorded in the snapshots does
//! not cover every slot exactly once, because a migration finished in between, the backup starts
//! over.

use std::{
    fs::{self, DirBuilder},
    io::Write,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
    time::Duration,
};

use futures::future::join_all;
use quoris_resp::Reply;
use quoris_types::CRC64;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::{
    args::{Backup, BackupCommand, VerifyBackup},
    cluster_config::ClusterConfig,
    connection::{Connection, ReplyExt},
    diagnostics::{self, ClusterStatus},
    endpoint::Endpoint,
    error::{CliError, CliResult},
    manifest::{CONFIG_NAME, Manifest, ShardFile, checksum_error, create_private},
    output::{eprint_line, print_line},
    ownership::{SlotSource, resolve_sources},
    pitr,
    progress::Progress,
    restore_plan::{VerifiedBackup, read_slot_history, slots_from},
    table::{format_bytes, pluralize},
    view::{Member, Role, SLOT_COUNT, Shard, Slot, format_slots, to_ranges},
};

/// A backup starts over until this long after its first failure, and at least [`ATTEMPTS_MIN`]
/// times.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const ATTEMPTS_MIN: u32 = 3;

/// How long a shard may take to write its snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_hours(1);

/// How long a node may take to send one chunk of a snapshot.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// A snapshot that a node has written and that is ready to download.
pub struct RemoteSnapshot {
    connection: Connection,
    /// The cluster ID.
    cluster_id: String,
    config: ClusterConfig,
    /// The snapshot's manifest entry.
    pub file: ShardFile,
}

pub async fn run(args: &Backup) -> CliResult {
    let dir = match (&args.command, &args.dir) {
        (Some(BackupCommand::Verify(args)), _) => return verify(args).await,
        (None, dir) => dir.as_deref().expect("the directory is required without a subcommand"),
    };
    let password = args.auth.password.as_deref();
    let mut status = diagnostics::collect(&args.node, password).await?;
    create_empty_dir(dir)?;
    let mut progress = Progress::new(args.output.json);
    let (mut attempts, mut first_failure, mut backoff) = (0, None, crate::retry::backoff());
    let (manifest, config) = loop {
        let mut created = Vec::new();
        let failure = match try_backup(&status, dir, password, &mut created, &mut progress).await {
            Ok(backup) => break backup,
            Err(failure) => failure,
        };
        for name in created {
            fs::remove_file(dir.join(name)).map_err(|error| write_error(dir, &error))?;
        }
        attempts += 1;
        let elapsed = first_failure.get_or_insert_with(Instant::now).elapsed();
        if attempts >= ATTEMPTS_MIN && elapsed >= RETRY_TIMEOUT || failure.is_permission_denied() {
            return Err(failure);
        }
        progress.step(format!("starting over: {failure}"));
        sleep(backoff.next_delay()).await;
        let members: Vec<Endpoint> = status.view.members().map(Member::endpoint).collect();
        for seed in members.iter().cycle().skip(attempts as usize).take(members.len()) {
            if let Ok(newer) = diagnostics::collect(seed, password).await {
                status = newer;
                break;
            }
        }
    };
    let write_metadata = || {
        let mut file = create_private(&dir.join(CONFIG_NAME))?;
        file.write_all(&config)?;
        file.sync_all()?;
        manifest.write(dir)
    };
    write_metadata().map_err(|error| write_error(dir, &error))?;
    progress.finish();
    if args.output.json {
        print_line(serde_json::to_string(&manifest).expect("the manifest was serialized before"));
    } else {
        let total = manifest.shards.iter().map(|shard| shard.bytes).sum();
        let shards = pluralize(manifest.shards.len() as u64, "shard");
        print_line(format_args!("{shards}, {} in {}", format_bytes(total), dir.display()));
    }
    Ok(())
}

/// Fetches one snapshot of every shard. Returns the manifest and the contents of [`CONFIG_NAME`],
/// and appends the names of the files that it creates to `created`.
async fn try_backup(
    status: &ClusterStatus,
    dir: &Path,
    password: Option<&str>,
    created: &mut Vec<String>,
    progress: &mut Progress,
) -> CliResult<(Manifest, Vec<u8>)> {
    let shards = &status.view.shards;
    progress.step(format!("taking snapshots of {}", pluralize(shards.len() as u64, "shard")));
    let results = join_all(shards.iter().map(|shard| take_snapshot(status, shard, password))).await;
    let mut snapshots = Vec::new();
    for (shard, result) in shards.iter().zip(results) {
        match result {
            Ok(snapshot) => snapshots.push(snapshot),
            // If it has received slots by now, the coverage check fails.
            Err(_) if shard.slots.is_empty() => {}
            Err(failure) => return Err(failure),
        }
    }
    let (count, mut histories) = (snapshots.len(), Vec::new());
    for (position, snapshot) in snapshots.iter_mut().enumerate() {
        let path = dir.join(&snapshot.file.file);
        let file = create_private(&path).map_err(|error| write_error(&path, &error))?;
        created.push(snapshot.file.file.clone());
        download_and_verify(
            snapshot,
            file,
            &path,
            &format!("shard {} of {count}", position + 1),
            progress,
        )
        .await?;
        histories.push(read_slot_history(dir, &snapshot.file)?.0);
    }
    let sources = resolve_sources(&histories);
    let owner_count = |slot: Slot| histories.iter().filter(|history| history.serves(slot)).count();
    let unresolved = to_ranges(
        Slot::all().filter(|slot| sources[slot.index()].is_none() || owner_count(*slot) > 1),
    );
    if !unresolved.is_empty() {
        return Err(CliError::unfinished(format!(
            "slots {} are not in exactly one snapshot; see `cluster-cli jobs` and `cluster-cli check`",
            format_slots(&unresolved)
        )));
    }
    let cluster_id = snapshots[0].cluster_id.clone();
    let (mut files, mut configs) = (Vec::new(), Vec::new());
    for (shard, RemoteSnapshot { file, config, .. }) in snapshots.into_iter().enumerate() {
        let slots = slots_from(&sources, SlotSource { shard, index: file.index });
        files.push(ShardFile { slots, ..file });
        configs.push(config);
    }
    let config = ClusterConfig::merge(configs).unwrap_or_default().encode();
    Ok((Manifest::new(cluster_id, files, &config), config))
}

/// Runs `backup verify`: checks the checksums and that the backup covers every slot.
async fn verify(args: &VerifyBackup) -> CliResult {
    let mut progress = Progress::new(args.output.json);
    let backup = VerifiedBackup::open(&args.dir, &mut progress)?;
    backup.plan().require_complete()?;
    let plan = pitr::plan(&backup, &args.point, pitr::local_time_ms(), &mut progress).await?;
    plan.require_complete()?;
    progress.finish();
    let files = backup.manifest.shards.len();
    if plan.config.is_none() {
        eprint_line(OLD_FORMAT_WARNING);
    }
    if args.output.json {
        let config = plan.config.as_ref();
        print_line(json!({
            "files": files,
            "slots": SLOT_COUNT,
            "format": backup.manifest.format,
            "users": config.map(|config| config.users.len()),
            "settings": config.map(|config| config.settings.len()),
        }));
    } else {
        let files = pluralize(files as u64, "file");
        print_line(format_args!(
            "ok: {files} with valid checksums, all {SLOT_COUNT} slots covered"
        ));
    }
    Ok(())
}

/// Printed for a backup of format 1.
pub const OLD_FORMAT_WARNING: &str = "this backup was written by an earlier release: it has no users, roles or \
    settings, and does not prove that it was taken from the current leaders' logs";

/// The directory must be new or empty: nothing is overwritten.
fn create_empty_dir(dir: &Path) -> CliResult {
    let to_error = |error| write_error(dir, &error);
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(to_error)?;
    if fs::read_dir(dir).map_err(to_error)?.next().is_some() {
        return Err(CliError::aborted(format!(
            "{} is not empty; name a new directory for each backup",
            dir.display()
        )));
    }
    Ok(())
}

fn write_error(path: &Path, error: &std::io::Error) -> CliError {
    CliError::unfinished(format!("{}: {error}; the backup is not complete", path.display()))
}

/// Takes a snapshot of a shard on a follower, or on the leader if no follower can.
pub async fn take_snapshot(
    status: &ClusterStatus,
    shard: &Shard,
    password: Option<&str>,
) -> CliResult<RemoteSnapshot> {
    let leader = shard.leader().ok_or_else(|| {
        let slots = format_slots(&shard.slots);
        CliError::aborted(format!(
            "the shard with slots {slots} has no leader; see `cluster-cli check`"
        ))
    })?;
    let mut node = Connection::open(&leader.endpoint(), password).await?;
    let info = node.call(&["CLUSTER", "BACKUPINFO"]).await?;
    let offset = info.field("offset").and_then(Reply::as_integer);
    let config = info.field("config").and_then(Reply::as_bytes).and_then(ClusterConfig::parse);
    let (offset, config) = offset.zip(config).ok_or_else(|| {
        CliError::aborted(format!(
            "{} sent a malformed reply to CLUSTER BACKUPINFO",
            leader.address
        ))
    })?;
    let is_reachable =
        |id: &str| status.node(id).is_some_and(|node_status| node_status.report.is_ok());
    let followers = shard
        .members
        .iter()
        .filter(|member| member.role == Role::Follower && is_reachable(&member.id));
    let mut last_error = None;
    for member in followers.chain([leader]) {
        match take_snapshot_on(&member.endpoint(), shard, offset, password).await {
            Ok(snapshot) => return Ok(RemoteSnapshot { config, ..snapshot }),
            Err(error) => last_error = Some(error),
        }
    }
    Err(last_error.expect("at least the leader was asked"))
}

/// Takes a snapshot on one node, at or after the log offset `offset`.
async fn take_snapshot_on(
    address: &Endpoint,
    shard: &Shard,
    offset: i64,
    password: Option<&str>,
) -> CliResult<RemoteSnapshot> {
    let mut node = Connection::open(address, password).await?;
    let offset = offset.to_string();
    let reply = node.call_with_timeout(&["CLUSTER", "BACKUP", &offset], SNAPSHOT_TIMEOUT).await?;
    let parse = |reply: &Reply| {
        let number = |name| reply.field(name)?.text()?.parse::<u64>().ok();
        let text = |name| reply.field(name)?.text();
        let id: String = text("shard")?;
        let file = ShardFile {
            file: format!("shard-{id:.12}-index-{}.rdb", number("index")?),
            shard: id,
            slots: shard.slots.clone(),
            node: address.to_string(),
            index: number("index")?,
            term: number("term")?,
            taken_ms: number("time-ms")?,
            bytes: number("bytes")?,
            crc64: text("crc64")?,
        };
        Some((text("cluster")?, file))
    };
    let (cluster_id, file) = parse(&reply).ok_or_else(|| {
        CliError::aborted(format!("{address} sent a malformed reply to CLUSTER BACKUP"))
    })?;
    Ok(RemoteSnapshot { connection: node, cluster_id, config: ClusterConfig::default(), file })
}

/// Downloads a snapshot into `out` and verifies its checksum.
async fn download_and_verify(
    snapshot: &mut RemoteSnapshot,
    mut out: fs::File,
    path: &Path,
    label: &str,
    progress: &mut Progress,
) -> CliResult {
    let to_error = |error| write_error(path, &error);
    let (mut digest, mut tail) = (CRC64.digest(), Vec::new());
    let on_chunk = |_, chunk: &[u8]| {
        out.write_all(chunk).map_err(to_error)?;
        // The last eight bytes are the checksum, and may span two chunks.
        tail.extend_from_slice(chunk);
        let data_len = tail.len().saturating_sub(8);
        digest.update(&tail[..data_len]);
        tail.drain(..data_len);
        Ok(())
    };
    snapshot.download(on_chunk, label, progress).await?;
    out.sync_all().map_err(to_error)?;
    let checksum = digest.finalize();
    if tail != checksum.to_le_bytes() || snapshot.file.crc64 != format!("{checksum:016x}") {
        return Err(checksum_error(path));
    }
    Ok(())
}

impl RemoteSnapshot {
    /// Downloads the snapshot, calling `on_chunk` with each chunk and its offset.
    pub async fn download(
        &mut self,
        mut on_chunk: impl FnMut(u64, &[u8]) -> CliResult,
        label: &str,
        progress: &mut Progress,
    ) -> CliResult {
        let RemoteSnapshot { connection: node, file, .. } = self;
        let mut position = 0;
        while position < file.bytes {
            let tenths = position * 10 / file.bytes;
            progress.step(format!("{label}: {} % of {}", tenths * 10, format_bytes(file.bytes)));
            let request = ["CLUSTER", "BACKUPDATA", &position.to_string()];
            let reply = node.call_with_timeout(&request, CHUNK_TIMEOUT).await?;
            let chunk = reply.as_bytes().filter(|chunk| !chunk.is_empty());
            let chunk = chunk.ok_or_else(|| {
                CliError::unfinished(format!("{} sent a truncated snapshot", file.node))
            })?;
            on_chunk(position, chunk)?;
            position += chunk.len() as u64;
        }
        Ok(())
    }
}
