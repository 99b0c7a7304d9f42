//! `backup push --metrics-file`: input for the textfile collector of the Prometheus node exporter.

use std::{
    fs::Permissions,
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use tempfile::NamedTempFile;

use crate::args::Location;

/// The alert `QuorisBackupTooOld` reads this metric.
const METRIC: &str = "quoris_backup_last_success_timestamp_seconds";

/// Replaces the file atomically. It is world-readable, because the exporter runs as another user.
pub fn write(path: &Path, repository: &Location, success_ms: u64) -> io::Result<()> {
    let label =
        repository.to_string().replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let mut file = NamedTempFile::new_in(dir.unwrap_or(Path::new(".")))?;
    writeln!(
        file,
        "# HELP {METRIC} Start of the last successful backup push, or 0 if there was none."
    )?;
    writeln!(file, "# TYPE {METRIC} gauge")?;
    writeln!(file, "{METRIC}{{repository=\"{label}\"}} {}", success_ms / 1000)?;
    file.as_file().set_permissions(Permissions::from_mode(0o644))?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}
