//! `cluster-cli backup pull`: downloads a backup and the log archive that follows it.

use std::{fs, path::Path};

use serde_json::json;

use super::{
    archive::{self, ARCHIVE},
    catalog::{BackupState, StoredBackup, read_catalog},
    store::Store,
};
use crate::{
    args::PullBackup,
    backup::{manifest::MANIFEST_NAME, restore_plan::VerifiedBackup, take::create_empty_dir},
    error::{CliError, CliResult},
    table::{format_bytes, pluralize},
    terminal::{Progress, print_line},
};

pub async fn pull(args: &PullBackup) -> CliResult {
    let store = Store::open(&args.repository)?;
    let backups = read_catalog(&store).await?;
    let stored = select(&store, &backups, args.name.as_deref())?;
    let (name, dir) = (&stored.name, args.dir.as_path());
    create_empty_dir(dir)?;
    let mut progress = Progress::new(args.output.json);
    let backup = download_backup(&store, stored, dir, &mut progress).await.map_err(|error| {
        for object in &stored.objects {
            // The file may not have been created yet.
            let _ = fs::remove_file(dir.join(&object.name));
        }
        CliError::aborted(format!("cannot pull backup {name}: {error}"))
    })?;
    let incomplete = |reason: String| {
        let dir = dir.display();
        CliError::unfinished(format!(
            "the backup in {dir} is usable, but its archive is incomplete: {reason}"
        ))
    };
    let transfer = archive::download(&store, &backup.manifest, dir, &mut progress).await;
    let transfer = transfer.map_err(|error| incomplete(error.to_string()))?;
    if !transfer.damaged.is_empty() {
        return Err(incomplete(format!(
            "damaged files were left out: {}",
            transfer.damaged.join(", ")
        )));
    }
    progress.finish();
    if args.output.json {
        let archive = Some(dir.join(ARCHIVE)).filter(|archive| archive.is_dir());
        print_line(json!({
            "name": name,
            "bytes": stored.bytes(),
            "segments": transfer.segments,
            "archive": archive.as_deref().map(Path::to_string_lossy),
        }));
    } else {
        print_line(format_args!(
            "pulled {name} ({}) and {} into {}",
            format_bytes(stored.bytes()),
            pluralize(transfer.segments, "archive segment"),
            dir.display()
        ));
    }
    Ok(())
}

/// Never falls back to an older backup if the newest is damaged: the operator has to choose that.
fn select<'a>(
    store: &Store,
    backups: &'a [StoredBackup],
    name: Option<&str>,
) -> CliResult<&'a StoredBackup> {
    let found = backups.iter().rfind(|backup| match name {
        Some(name) => backup.name == name,
        None => !matches!(backup.state, BackupState::Incomplete),
    });
    let Some(backup) = found else {
        let wanted =
            name.map_or_else(|| "complete backup".to_owned(), |name| format!("backup {name}"));
        return Err(CliError::aborted(format!("{} has no {wanted}", store.location)));
    };
    let problem = match &backup.state {
        BackupState::Complete(_) => return Ok(backup),
        BackupState::Incomplete => "incomplete".to_owned(),
        BackupState::Damaged(reason) => format!("damaged: {reason}"),
    };
    Err(CliError::aborted(format!(
        "backup {} is {problem}; choose another with --name",
        backup.name
    )))
}

async fn download_backup(
    store: &Store,
    backup: &StoredBackup,
    dir: &Path,
    progress: &mut Progress,
) -> CliResult<VerifiedBackup> {
    let (manifest, files): (Vec<_>, Vec<_>) =
        backup.objects.iter().partition(|object| object.name == MANIFEST_NAME);
    for object in files.into_iter().chain(manifest) {
        progress.step(format!("downloading {}", object.name));
        store.download(object, &dir.join(&object.name)).await?;
    }
    let verified = VerifiedBackup::open(dir, progress)?;
    verified.plan().require_complete()?;
    Ok(verified)
}
