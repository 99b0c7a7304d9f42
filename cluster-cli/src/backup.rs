//! `cluster-cli backup`: the state of all shards as RDB files, without a pause.
//!
//! Every shard takes a snapshot at the same time, on a follower if one is there, and holds at least
//! what its leader had applied when the command began: an acknowledged write of before is in the
//! backup. Each file is the exact state at one index of its shard's log; between shards there is no
//! common moment.

use std::{
    fs::{self, File},
    io::Write,
    path::Path,
    time::Duration,
};

use futures::future::try_join_all;
use quoris_resp::Reply;

use crate::{
    args::Backup,
    endpoint::Endpoint,
    failure::{Failure, Outcome},
    manifest::{CRC64, Manifest, ShardFile, damaged},
    output::say,
    progress::Progress,
    survey::{self, Survey},
    table::{bytes, counted},
    view::{Role, Shard, slot_ranges},
    wire::{Connection, Read},
};

/// How long a shard may take to write its snapshot.
const SNAPSHOT_PATIENCE: Duration = Duration::from_hours(1);

/// How long a node may take for a piece of it.
const PIECE_PATIENCE: Duration = Duration::from_secs(30);

/// A snapshot that waits to be fetched.
pub struct Taken {
    node: Connection,
    cluster: String,
    /// What it is.
    pub file: ShardFile,
}

/// Runs the command.
pub async fn run(args: &Backup) -> Outcome {
    let password = args.access.password.as_deref();
    let survey = survey::take(&args.node, password).await?;
    let gaps = survey.view.uncovered();
    if !gaps.is_empty() {
        let gaps = slot_ranges(&gaps);
        return Err(Failure::refused(format!("nobody owns slots {gaps}; see `cluster-cli check`")));
    }
    prepare(&args.dir)?;
    let mut progress = Progress::new(args.output.json);
    let shards: Vec<&Shard> =
        survey.view.shards.iter().filter(|shard| !shard.slots.is_empty()).collect();
    progress.step(format!("taking snapshots of {}", counted(shards.len() as u64, "shard")));
    let taken = try_join_all(shards.iter().map(|shard| take(&survey, shard, password))).await?;
    let mut files = Vec::new();
    let mut cluster = String::new();
    for (nth, mut taken) in taken.into_iter().enumerate() {
        let label = format!("shard {} of {}", nth + 1, shards.len());
        fetch(&mut taken, &args.dir, &label, &mut progress).await?;
        cluster = taken.cluster;
        files.push(taken.file);
    }
    let manifest = Manifest::new(cluster, files);
    manifest.write(&args.dir).map_err(|error| unwritable(&args.dir, &error))?;
    progress.finish();
    if args.output.json {
        say(serde_json::to_string(&manifest).expect("it has been written once"));
    } else {
        let total = manifest.shards.iter().map(|shard| shard.bytes).sum();
        let shards = counted(manifest.shards.len() as u64, "shard");
        say(format_args!("{shards}, {} in {}", bytes(total), args.dir.display()));
    }
    Ok(())
}

/// The directory must be new or empty: nothing is overwritten.
fn prepare(dir: &Path) -> Outcome {
    let failed = |error| unwritable(dir, &error);
    fs::create_dir_all(dir).map_err(failed)?;
    if fs::read_dir(dir).map_err(failed)?.next().is_some() {
        return Err(Failure::refused(format!(
            "{} is not empty; name a new directory for each backup",
            dir.display()
        )));
    }
    Ok(())
}

fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::unfinished(format!("{}: {error}; the backup is not complete", path.display()))
}

/// Has a follower take a snapshot, or the leader if no follower can.
pub async fn take(survey: &Survey, shard: &Shard, password: Option<&str>) -> Outcome<Taken> {
    let leader = shard.leader().ok_or_else(|| {
        let slots = slot_ranges(&shard.slots);
        Failure::refused(format!("nobody leads slots {slots}; see `cluster-cli check`"))
    })?;
    // Only the leader itself knows exactly how far it is.
    let answer = survey.answer(&leader.id).and_then(|answer| answer.report.as_ref().ok());
    let offset = answer.and_then(|report| report.own_entry()).map(|member| member.offset);
    let offset = offset.ok_or_else(|| {
        Failure::unreachable(format!("{} leads a shard and does not answer", leader.address))
    })?;
    let answers = |id: &str| survey.answer(id).is_some_and(|answer| answer.report.is_ok());
    let followers = shard.members.iter().filter(|it| it.role == Role::Follower && answers(&it.id));
    let mut outcome = None;
    for member in followers.chain([leader]) {
        match take_from(&member.endpoint(), shard, offset, password).await {
            Ok(taken) => return Ok(taken),
            Err(failure) => outcome = Some(failure),
        }
    }
    Err(outcome.expect("at least the leader was asked"))
}

async fn take_from(
    address: &Endpoint,
    shard: &Shard,
    offset: i64,
    password: Option<&str>,
) -> Outcome<Taken> {
    let mut node = Connection::open(address, password).await?;
    let offset = offset.to_string();
    let reply = node.call_patiently(&["CLUSTER", "BACKUP", &offset], SNAPSHOT_PATIENCE).await?;
    let read = |reply: &Reply| {
        let number = |name| reply.field(name)?.text()?.parse::<u64>().ok();
        let text = |name| reply.field(name)?.text();
        let id: String = text("shard")?;
        let file = ShardFile {
            file: format!("slots-{}-index-{}.rdb", shard.slots[0].0, number("index")?),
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
    let (cluster, file) = read(&reply).ok_or_else(|| {
        Failure::refused(format!("{address} gave an answer to CLUSTER BACKUP that cannot be read"))
    })?;
    Ok(Taken { node, cluster, file })
}

/// Fetches a snapshot, and compares its checksum.
async fn fetch(taken: &mut Taken, dir: &Path, label: &str, progress: &mut Progress) -> Outcome {
    let path = dir.join(&taken.file.file);
    let failed = |error| unwritable(&path, &error);
    let mut out = File::options().write(true).create_new(true).open(&path).map_err(failed)?;
    let (mut digest, mut last) = (CRC64.digest(), Vec::new());
    let take = |_, piece: &[u8]| {
        out.write_all(piece).map_err(failed)?;
        // The last eight bytes are the checksum, wherever the pieces end.
        last.extend_from_slice(piece);
        let before = last.len().saturating_sub(8);
        digest.update(&last[..before]);
        last.drain(..before);
        Ok(())
    };
    taken.fetch(take, label, progress).await?;
    out.sync_all().map_err(failed)?;
    let checksum = digest.finalize();
    if last != checksum.to_le_bytes() || taken.file.crc64 != format!("{checksum:016x}") {
        return Err(damaged(&path));
    }
    Ok(())
}

impl Taken {
    /// Hands the bytes of the file to `take`, each piece with its position.
    pub async fn fetch(
        &mut self,
        mut take: impl FnMut(u64, &[u8]) -> Outcome,
        label: &str,
        progress: &mut Progress,
    ) -> Outcome {
        let Taken { node, file, .. } = self;
        let mut position = 0;
        while position < file.bytes {
            let tenths = position * 10 / file.bytes;
            progress.step(format!("{label}: {} % of {}", tenths * 10, bytes(file.bytes)));
            let request = ["CLUSTER", "BACKUPDATA", &position.to_string()];
            let reply = node.call_patiently(&request, PIECE_PATIENCE).await?;
            let piece = reply.as_bytes().filter(|piece| !piece.is_empty());
            let piece = piece.ok_or_else(|| {
                Failure::unfinished(format!("{} has no more of its snapshot", file.node))
            })?;
            take(position, piece)?;
            position += piece.len() as u64;
        }
        Ok(())
    }
}
