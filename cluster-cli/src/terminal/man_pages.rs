//! Generates shell completions and man pages from the clap definition of the command line.

use std::path::Path;

use clap::CommandFactory;
use clap_complete::Shell;
use clap_mangen::Man;

use crate::{
    args::Cli,
    error::{CliError, CliResult},
    terminal::{print_line, print_text},
};

const NAME: &str = "cluster-cli";

/// Prints the completions for a shell.
pub fn print_completions(shell: Shell) {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), NAME, &mut script);
    print_text(String::from_utf8_lossy(&script));
}

/// Prints the main man page or, if `dir` is given, writes one page per subcommand into it.
pub fn generate(dir: Option<&Path>) -> CliResult {
    let Some(dir) = dir else {
        let mut page = Vec::new();
        let result = Man::new(Cli::command()).render(&mut page);
        result.expect("writing to a Vec cannot fail");
        print_text(String::from_utf8_lossy(&page));
        return Ok(());
    };
    clap_mangen::generate_to(Cli::command(), dir).map_err(|error| {
        CliError::aborted(format!("cannot write the man pages to {}: {error}", dir.display()))
    })?;
    print_line(format_args!("wrote the man pages to {}", dir.display()));
    Ok(())
}
