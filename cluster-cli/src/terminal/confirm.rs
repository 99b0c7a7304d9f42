//! The confirmation prompt for commands that change the cluster.

use std::io::{BufRead, IsTerminal};

use crate::{
    error::{CliError, CliResult},
    terminal::eprint_line,
};

/// Succeeds if `yes` is set or the user types "yes". Fails on any other answer, or if standard
/// input is not a terminal.
pub fn confirm(question: &str, yes: bool) -> CliResult {
    if yes {
        return Ok(());
    }
    if !std::io::stdin().is_terminal() {
        return Err(CliError::aborted("standard input is not a terminal; add --yes to confirm"));
    }
    eprint_line(format_args!("{question} Type yes to confirm."));
    let mut answer = String::new();
    let result = std::io::stdin().lock().read_line(&mut answer);
    if result.is_ok() && answer.trim() == "yes" {
        Ok(())
    } else {
        Err(CliError::aborted("nothing was changed"))
    }
}
