//! Locates the `quoris-node` binary, which some commands run.

use std::path::{Path, PathBuf};

use crate::error::{CliError, CliResult};

/// Returns `explicit` or, by default, the `quoris-node` next to this executable.
pub fn node_binary(explicit: Option<&Path>) -> CliResult<PathBuf> {
    let program = match explicit {
        Some(program) => program.to_owned(),
        None => std::env::current_exe().unwrap_or_default().with_file_name("quoris-node"),
    };
    if program.is_file() {
        return Ok(program);
    }
    Err(CliError::aborted(format!(
        "quoris-node not found at {}; build it or pass --node-binary",
        program.display()
    )))
}
